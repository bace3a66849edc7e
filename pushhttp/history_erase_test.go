package pushhttp

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// No event follows the removal.
func TestErasedAccountLeavesHistory(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		const nurse = "nurse@example.com"
		s.login("phone", "token").Close()
		s.write()
		s.enable(nurse, phone)
		require.NoError(s.t, s.host.SignOut(s.t.Context(), juliet))
		time.Sleep(2 * time.Hour)
		require.NoError(s.t, s.host.SignOut(s.t.Context(), nurse))

		time.Sleep(23 * time.Hour)
		assert.NotContains(s.t, s.get("account?jid="+juliet).Body.String(), "romeo")
		s.lacks("accounts", juliet)
		assert.Equal(s.t, http.StatusNotFound, s.get("trace?jid="+juliet).Code)
		assert.Equal(s.t, http.StatusOK, s.get("trace?jid="+nurse).Code)

		time.Sleep(2 * time.Hour)
		assert.Equal(s.t, http.StatusNotFound, s.get("trace?jid="+nurse).Code)
	})
}

// Juliet's phone was stolen, so she gets a new password. The operator then
// wants to see what the phone has got.
func TestNewPasswordKeepsHistory(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		page := s.write()
		require.NoError(s.t, s.host.SignOut(s.t.Context(), juliet))
		time.Sleep(time.Hour)
		s.shows(page, "romeo@example.net")

		s.login("new", "other").Close()
		time.Sleep(72 * time.Hour)
		s.shows(page, "romeo@example.net")
	})
}
