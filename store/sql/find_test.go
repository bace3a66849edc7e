package sqlstore_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhttp"
)

func TestFindNodes(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		for i, node := range []string{"7c1d0f-9e21", "7C1D0F-9E21", "7c1d0f-0000", "Ä%_", "21"} {
			mustEnable(t, s, registration(account(i), node, 0), 5)
		}
		find := func(prefix, suffix string, limit int) (accounts []string) {
			rs, err := s.FindNodes(ctx, prefix, suffix, limit)
			require.NoError(t, err)
			for _, r := range rs {
				accounts = append(accounts, r.Account)
			}
			return accounts
		}
		both := []string{account(0), account(1)}
		assert.ElementsMatch(t, both, find("7c1d0f", "9E21", 9))
		assert.ElementsMatch(t, both, find("7c1d0f-9e21", "7c1d0f-9e21", 9))
		assert.ElementsMatch(t, both, find("", "9e21", 9))
		assert.Len(t, find("7c1d0f", "", 9), 3)
		assert.Len(t, find("7c1d0f", "", 2), 2)
		assert.Equal(t, []string{account(3)}, find("Ä", "%_", 9))
		assert.Empty(t, find("%", "", 9))
		assert.Empty(t, find("a\x00", "\xff", 9))
	})
}

// The History of a new process is empty, and the Store has no option.
func TestInspectorFindsStoredToken(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		const node = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"
		for i := range 2 {
			mustEnable(t, d.open(t, nil), registration(account(i), node, 0), 5)
		}
		e, err := push.New(push.Config{
			Host: "example.com", Store: d.open(t, nil), Publisher: new(double.Publisher),
		})
		require.NoError(t, err)
		defer e.Close(ctx)
		pages, err := pushhttp.New(pushhttp.Config{
			Engine: e, Authorize: func(*http.Request) (string, bool) { return "operator", true },
		})
		require.NoError(t, err)
		w := httptest.NewRecorder()
		pages.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/find?q=7c1d0f...9e21", nil))
		assert.Contains(t, w.Body.String(), "2 users")
	})
}
