package sqlstore_test

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// TestSeveralDomains uses two Engines for different domains with one database.
// Notifications that wait when the server stops must be sent by the Engine of
// the right domain.
func TestSeveralDomains(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "push.db"))
	require.NoError(t, err)
	defer db.Close()
	for _, life := range []string{"first", "second"} {
		sent := map[string]chan string{
			"a.example": make(chan string, 8), "b.example": make(chan string, 8),
		}
		var engines []*push.Engine
		for domain, to := range sent {
			store, err := sqlstore.Open(t.Context(), db, sqlstore.SQLite,
				&sqlstore.Options{Owner: domain})
			require.NoError(t, err)
			publish := func(_ context.Context, n *push.Notification) error {
				select {
				case to <- n.Account:
				default:
				}
				if life == "first" {
					// After this reply, Close does not wait for another try.
					return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
				}
				return nil
			}
			e, err := push.New(push.Config{
				Host: domain, Store: store, Publisher: push.PublisherFunc(publish),
				Policy: push.Policy{RetryMin: 10 * time.Millisecond},
			})
			require.NoError(t, err)
			engines = append(engines, e)
			if life == "first" {
				account := "juliet@" + domain
				_, err = e.Handle(t.Context(), push.PushEnable{
					Session: push.SessionID{Account: account},
					Key:     push.Key{Service: "push.example.net", Node: domain},
				})
				require.NoError(t, err)
				_, err = e.Handle(t.Context(), push.Offline{
					Account: account, Stanza: push.Stanza{
						ID: "m1", To: account, Body: "Hi", Class: push.ClassImportant,
					},
				})
				require.NoError(t, err)
			}
		}
		for domain, to := range sent {
			select {
			case account := <-to:
				assert.True(t, strings.HasSuffix(account, "@"+domain),
					"the notification for %s was sent by the Engine of %s", account, domain)
			case <-time.After(20 * time.Second):
				t.Errorf("%s run: no notification from the Engine of %s", life, domain)
			}
		}
		for _, e := range engines {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			assert.NoError(t, e.Close(ctx)) // stores the notifications that could not be sent
			cancel()
		}
	}
}
