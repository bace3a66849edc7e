package overlap

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// Her laptop is at the new process already when her first phone enables push at
// the old one. The Store is no Feed, so only the takeover shows the change.
func TestPhoneThatEnablesPushAtTheOldProcessRings(t *testing.T) {
	const rosaline = "rosaline@example.com"
	laptop := push.SessionID{Account: rosaline, ID: "laptop"}
	phone := push.SessionID{Account: rosaline, ID: "phone"}
	offline := func(id string) push.Event {
		return push.Offline{Account: rosaline, Stanza: push.Stanza{
			ID: id, Kind: push.KindMessage, Class: push.ClassImportant, From: romeo, To: rosaline,
		}}
	}
	play(t, func(s *site) {
		old := s.start()
		next := s.start()
		next.raise(push.SessionOpen{Session: laptop, JID: rosaline + "/laptop"}, offline("1"))
		require.Empty(s, s.published(time.Second))
		old.raise(
			push.SessionOpen{Session: phone, JID: rosaline + "/phone"},
			push.PushEnable{Session: phone, Key: phoneKey})
		old.stop()
		s.published(time.Minute)

		next.raise(offline("2"))
		assert.Len(s, s.published(time.Minute), 1)
	})
}
