package pushhost_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

func TestStrictAcceptsCorrectServers(t *testing.T) {
	for name, play := range map[string]func(w *world){
		"copy of an own message": func(w *world) {
			s := w.phone("phone")
			s.Disconnected()
			const sent = `<message xmlns="jabber:client" from="` + juliet + `/laptop" to="romeo@example.net" id="1"><body>Hi</body></message>`
			w.Message(juliet, "", pushhost.XML(sent))
			s.ToClient(el(`<message from="%s"><sent xmlns="urn:xmpp:carbons:2">`+
				`<forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></sent></message>`, juliet, sent))
		},
		"queue of an expired session": func(w *world) {
			phone, laptop := w.phone("phone"), w.login("laptop")
			m := w.chat("1", phone, laptop)
			phone.Close()
			laptop.ToClient(m)
			laptop.FromClient(ack(2))
		},
		"sessions at the end": func(w *world) {
			for i := range 6 {
				w.login(fmt.Sprint(i))
			}
		},
		"nobody logs in": func(w *world) { w.chat("1") },
		"room has dropped the phone": func(w *world) {
			phone, laptop := w.phone("phone"), w.login("laptop")
			phone.FromClient(el(`<presence/>`))
			join(phone, "juliet")
			phone.Disconnected()
			m := said("romeo", "1", "Hi")
			w.Message(juliet, "", m)
			laptop.ToClient(m)
			w.want("phone")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				play(w)
				time.Sleep(time.Minute)
				require.NoError(w, w.Close(w.Context()))
			})
		})
	}
}

// requireAccounts checks that each mistake names an account.
func requireAccounts(t *testing.T, h *pushhost.Host) {
	for _, m := range h.Misuses() {
		require.True(t, strings.HasPrefix(m.Last, `account "`) && !strings.HasPrefix(m.Last, `account ""`), m)
	}
}
