package pushhost_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhost"
)

// Two Hosts share a Router, and the first has two domains. The push service
// refuses one domain, and replies in another order than it was asked.
func TestRouterOfSeveralHosts(t *testing.T) {
	const refused = "example.org"
	delays := map[string]time.Duration{
		"example.com": 300 * time.Millisecond,
		refused:       200 * time.Millisecond,
		"bücher.test": 100 * time.Millisecond,
	}
	// A ping follows each message of Push 2.0.
	for enable, want := range map[string][]string{
		asPlainApp: {"iq"}, asPush2App: {"message", "iq"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			sent := make(map[string][]string) // the names of the stanzas, by sender
			router := new(push.Router)
			router.Send = func(_ context.Context, _ string, stanza []byte) error {
				e, err := element.Parse(stanza)
				if !assert.NoError(t, err) {
					return err
				}
				from := e.Get("from")
				mu.Lock()
				defer mu.Unlock()
				sent[from] = append(sent[from], e.Name.Local)
				reply := element.Result(e)
				if from == refused {
					reply = element.Refusal(e, "cancel", "item-not-found")
				}
				time.AfterFunc(delays[from], func() { router.HandleReply(reply.Append(nil)) })
				return nil
			}
			start := func(domain string) (*pushhost.Host, *push.Engine) {
				cfg := push.Config{Host: domain, Store: push.NewMemoryStore(), Publisher: router}
				host, engine, err := pushhost.New(cfg, push.New)
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, host.Close(context.Background())) })
				return host, engine
			}
			write := func(host *pushhost.Host, account string) {
				phone := host.Open(pushhost.Client{JID: account + "/phone"})
				phone.ToClient(phone.FromClient(el(`<iq type="set" id="e">%s</iq>`, enable)))
				phone.Close()
				host.Message(account, "a", el(`<message type="chat" from="romeo@example.net/a" `+
					`to=%q><body>Hi</body></message>`, account))
			}
			first, firstEngine := start("example.com")
			second, secondEngine := start("bücher.test")
			write(first, "juliet@example.com")
			write(first, "juliet@"+refused)
			write(second, "juliet@xn--bcher-kva.test")
			synctest.Sleep(5 * time.Second)

			mu.Lock()
			defer mu.Unlock()
			for domain, engine := range map[string]*push.Engine{
				"example.com": firstEngine, refused: firstEngine, "bücher.test": secondEngine,
			} {
				require.GreaterOrEqual(t, len(sent[domain]), len(want), domain)
				assert.Equal(t, want, sent[domain][:len(want)], domain)
				status, err := engine.Inspect(t.Context(), "juliet@"+domain)
				require.NoError(t, err)
				health := status.Registrations[0].Health
				assert.Equal(t, domain == refused, health.Succeeded.IsZero(), domain)
			}
		})
	}
}
