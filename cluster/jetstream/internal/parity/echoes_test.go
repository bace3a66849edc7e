package parity_test

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// A stanza that each login provokes notifies three times, even if the server
// restarts in between. Another text of the same sender still alerts, although
// the log of a cluster has no texts.
func TestEchoesEnd(t *testing.T) {
	const text = `<message from="example.com" type="%s" id="ID"><body>%s</body></message>`
	for _, c := range []struct{ name, echo, news string }{
		{"greeting", fmt.Sprintf(text, "normal", "Hi"), fmt.Sprintf(text, "normal", "Ho")},
		{"headline", fmt.Sprintf(text, "headline", "Hi"), fmt.Sprintf(text, "headline", "Ho")},
		{
			"request",
			`<presence from="paris@example.net" type="subscribe"/>`,
			`<presence from="mira@example.net" type="subscribe"/>`,
		},
		{
			"query",
			`<iq from="example.com" type="get" id="ID"><query xmlns="jabber:iq:version"/></iq>`,
			fmt.Sprintf(text, "normal", "Ho"),
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			bothForHours(t, func(w *world) {
				host := w.startHost(push.Config{})
				w.logIn()
				w.raise(push.SessionClose{Session: phoneSession})
				visit := func(stanza string) (published int) {
					stanza = strings.Replace(stanza, "ID", rand.Text(), 1)
					w.pass(30 * time.Second)
					s := host.Open(pushhost.Client{JID: juliet + "/phone"})
					s.Disconnected()
					if strings.HasPrefix(stanza, "<message") {
						host.Message(juliet, "", pushhost.XML(stanza))
					}
					s.ToClient(pushhost.XML(stanza))
					require.NoError(w, host.Wait(w.limited(), juliet))
					return len(w.settle())
				}
				require.Equal(w, 1, visit(c.echo))
				require.Equal(w, 2, visit(c.echo))
				require.NoError(w, host.Close(w.limited()))
				host = w.startHost(push.Config{})
				require.Equal(w, 3, visit(c.echo))
				require.Equal(w, 3, visit(c.echo))
				require.Equal(w, 4, visit(c.news))
			})
		})
	}
}
