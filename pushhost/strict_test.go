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
			const sent = `<message xmlns="jabber:client" from="` + juliet +
				`/laptop" to="romeo@example.net" id="1"><body>Hi</body></message>`
			w.Message(juliet, "", pushhost.XML(sent))
			s.ToClient(el(`<message from="%s"><sent xmlns="urn:xmpp:carbons:2">`+
				`<forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></sent></message>`,
				juliet, sent))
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

// mistakesOf returns the error of Close after a story.
func mistakesOf(t *testing.T, play func(w *world)) (err error) {
	inWorld(t, push.Config{}, func(w *world) {
		play(w)
		err = w.Close(w.Context())
		requireAccounts(t, w.Host)
		w.start()
	})
	return err
}

// A server without stream management passes only its replies to ToClient.
func TestStrictFindsMessagesPastToClient(t *testing.T) {
	play := func(presence string, passed int) error {
		return mistakesOf(t, func(w *world) {
			s := w.Open(pushhost.Client{JID: juliet + "/phone"})
			s.ToClient(s.FromClient(enable("phone")))
			s.FromClient(pushhost.XML(presence))
			for i := range 3 {
				if m := w.chat(fmt.Sprint(i)); i < passed {
					s.ToClient(m)
				}
			}
		})
	}
	err := play(`<presence/>`, 0)
	require.ErrorContains(t, err, "ToClient-missing")
	require.ErrorContains(t, err, "Stream.Send")
	require.NoError(t, play(`<presence/>`, 1))
	require.NoError(t, play(`<presence><priority>-1</priority></presence>`, 0))
}

func TestStrictFindsReusedArchiveID(t *testing.T) {
	play := func(account, id string) error {
		return mistakesOf(t, func(w *world) {
			w.chat("1")
			time.Sleep(time.Minute)
			w.Message(account, "1", el(`<message type="chat" from="romeo@example.net/a" id="%s">`+
				`<body>Hi</body></message>`, id))
		})
	}
	require.ErrorContains(t, play(juliet, "r2"), "Message-archiveID")
	require.NoError(t, play(juliet, "r1"), "the server sends a message again on purpose")
	require.NoError(t, play("nurse@example.com", "r2"), "each account has its own archive")
}

func TestStrictFindsMissingOpen(t *testing.T) {
	play := func(from string, n int) error {
		return mistakesOf(t, func(w *world) {
			for range n {
				w.Message(juliet, "", el(`<message from="%s" to="romeo@example.net"/>`, from))
			}
		})
	}
	require.ErrorContains(t, play(juliet+"/phone", 3), "Open-missing")
	require.NoError(t, play(juliet+"/phone", 2))
	require.NoError(t, play(juliet, 3), "the server itself writes in the user's name")
}

func TestStrictFindsWrongJID(t *testing.T) {
	for _, jid := range []string{juliet, "jul iet@example.com/phone"} {
		err := mistakesOf(t, func(w *world) { w.Open(pushhost.Client{JID: jid}).Close() })
		require.ErrorContains(t, err, "Open-jid", jid)
	}
}

// requireAccounts checks that each mistake names an account.
func requireAccounts(t *testing.T, h *pushhost.Host) {
	for _, m := range h.Misuses() {
		require.True(t, strings.HasPrefix(m.Last, `account "`) &&
			!strings.HasPrefix(m.Last, `account ""`), m)
	}
}
