package sizes_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/pushhost"
)

// One call signs out the stolen phone, although another node has its session.
func TestSignOut(t *testing.T) {
	compare(t, story{mayWarn: true, play: func(s *site) {
		stolen := s.phone()
		require.NoError(s, s.front.SignOut(s.limited(), juliet))
		require.NotNil(s, enable(stolen, "").Refusal)
		require.Nil(s, stolen.Move())
		s.receive(romeo, "1")
		s.wantForGood(0)

		s.phone().Close() // with the new password
		s.receive(romeo, "2")
		s.want(1)
	}})
}

// The log knows no session of an account without a registration.
func TestSignOutBeforeFirstEnable(t *testing.T) {
	compare(t, story{mayWarn: true, play: func(s *site) {
		stolen := s.back.Open(pushhost.Client{JID: juliet + "/phone"})
		require.NoError(s, s.front.SignOut(s.limited(), juliet))
		require.NotNil(s, enable(stolen, "").Refusal)
		s.receive(romeo, "1")
		s.want(0)
	}})
}
