package pushhttp

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/token"
)

const appleToken = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"

func TestDownloadHasNoWholeToken(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		c := s.login("phone", appleToken)
		manageStream(c)
		c.Disconnected()
		s.write(c)
		file := s.get("trace?jid=" + juliet).Body.String()
		assert.Contains(s.t, file, token.Masked(appleToken))
		assert.NotContains(s.t, file, appleToken[6:20])
		assertReplays(t, file)
	})
}

func TestSearchFindsEachFormOfToken(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", appleToken).Close()
		s.write()
		for _, q := range []string{appleToken, token.Short(appleToken), token.Masked(appleToken)} {
			assert.Contains(s.t, s.get(pageURL("find", "q", q)).Header().Get("Location"), appleToken)
		}
	})
}
