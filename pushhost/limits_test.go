package pushhost_test

import (
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests input that exceeds a limit.

// withLog is like withoutStrict, but the world has a log.
func withLog(t *testing.T, test func(w *world)) {
	withoutStrict(t, func(w *world) {
		require.NoError(w, w.Close(w.Context()))
		w.cfg.Logger = w.log.logger()
		w.start()
		defer w.Close(w.Context())
		test(w)
	})
}

// wantCheap checks that f allocates at most some copies of its input, and
// writes a short warning to the log.
func (w *world) wantCheap(size int, warning string, f func()) {
	w.Helper()
	logged := len(w.log.String())
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	log := w.log.String()[logged:]
	runtime.ReadMemStats(&after)
	require.Less(w, after.TotalAlloc-before.TotalAlloc, uint64(20*size+1<<20))
	require.Contains(w, log, warning)
	require.Less(w, len(log), 20<<10)
}

func TestLargeEnableIsRefused(t *testing.T) {
	testenv.Slow(t)
	huge := strings.Repeat("x", 2*push.MaxStanzaBytes)
	deep := strings.Repeat("<a>", 100) + strings.Repeat("</a>", 100)
	for _, payload := range []string{
		`<enable node="` + huge + `" jid="push.example.net" xmlns="urn:xmpp:push:0"/>`,
		`<enable xmlns="urn:xmpp:push:0" jid="push.example.net"><x>` + huge + `</x></enable>`,
		`<enable xmlns="urn:xmpp:push2:0">` + deep + `</enable>`,
		`<disable xmlns="urn:xmpp:push:0" jid="push.example.net" node="` + huge + `"/>`,
	} {
		iq := el(`<iq type="set" id="big">%s</iq>`, payload)
		for _, e := range []pushhost.Element{iq, tokens(iq)} {
			withLog(t, func(w *world) {
				s := w.login("phone")
				w.wantCheap(len(iq), "refused", func() {
					answer := s.FromClient(e)
					require.NotNil(w, answer)
					require.Equal(w, stanza.NotAcceptable, answer.Refusal.Condition)
					require.Contains(w, string(answer.AppendXML(nil)), `id="big"`)
				})
			})
		}
	}
}

func TestLargeIQOfOtherKindIsLeftToServer(t *testing.T) {
	withLog(t, func(w *world) {
		huge := strings.Repeat("x", push.MaxStanzaBytes)
		iq := el(`<iq type="set" id="big"><vCard xmlns="vcard-temp">%s</vCard></iq>`, huge)
		require.Nil(w, w.login("phone").FromClient(iq))
	})
}

func TestLongNamesAreRefused(t *testing.T) {
	huge := strings.Repeat("x", 2<<20)
	session := push.SessionID{Account: juliet, ID: "s"}
	key := push.Key{Service: "push.example.net", Node: "n"}
	for _, ev := range []push.Event{
		push.PushEnable{Session: push.SessionID{Account: huge + "@example.com"}, Key: key},
		push.PushEnable{Session: session, Service: key.Service, Node: huge},
		push.PushEnable{Session: session, Service: huge},
		push.PushEnable{Session: push.SessionID{Account: juliet}, Key: key, Client: huge},
		push.SessionOpen{Session: push.SessionID{Account: juliet, ID: huge}},
		push.SessionOpen{Session: session, JID: juliet + "/" + huge},
		push.SessionRestored{Session: session, Client: huge},
		push.Offline{Account: huge + "@example.com"},
		push.AccountRemoved{Account: huge + "@example.com"},
	} {
		withLog(t, func(w *world) {
			_, err := w.engine.Handle(w.Context(), ev)
			require.ErrorIs(w, err, push.ErrEvent, ev.Name())
			require.Less(w, len(err.Error()), 200)
			w.wantCheap(len(huge), "unusable", func() { w.Raise(ev) })
		})
	}
}

func TestUnusableStateIsLogged(t *testing.T) {
	for _, state := range []string{"garbage", "{}", strings.Repeat("[", 2<<20)} {
		withLog(t, func(w *world) {
			w.wantCheap(len(state), "Client.State", func() { w.continuePhone([]byte(state), 0) })
		})
	}
}
