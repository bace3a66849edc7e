package parity_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The app logs in anew while the server of its session restarts. That server
// then continues the session, which it has stored as connected.
func TestLateSessionLeavesOpenAppQuiet(t *testing.T) {
	t.Parallel()
	t.Run("on one node", func(t *testing.T) {
		both(t, func(w *world) { continueLate(w, true) })
	})
	t.Run("on two nodes", func(t *testing.T) {
		both(t, func(w *world) { continueLate(w, false) })
	})
}

func continueLate(w *world, onSameNode bool) {
	cfg := push.Config{Policy: push.Policy{MinInterval: -1}}
	other := w.startHost(cfg)
	n := newThirdNode(w, cfg)
	startHost := func() *pushhost.Host {
		if !w.isCluster() {
			return other
		}
		h, _, err := pushhost.New(w.complete(cfg), func(push.Config) (subject, error) {
			return n.subject, nil
		})
		require.NoError(w, err)
		w.Cleanup(func() { _ = h.Close(w.Context()) })
		return h
	}
	logIn := func(h *pushhost.Host) *pushhost.Session {
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		answer := s.FromClient(pushhost.XML(`<iq type="set" id="e">` +
			`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`))
		require.NoError(w, answer.Err)
		s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		return s
	}
	restarted := startHost()
	state := logIn(restarted).State()
	if w.isCluster() {
		require.NoError(w, restarted.Close(w.limited()))
		n.join()
		restarted = startHost()
	}
	home := other
	if onSameNode {
		home = restarted
	}
	live := logIn(home)
	stored := restarted.Open(pushhost.Client{JID: juliet + "/phone", State: state})

	send := func(id string) []push.Notification {
		require.NoError(w, restarted.Wait(w.limited(), juliet))
		m := pushhost.AddStanzaID(chat(romeo, juliet, "<body>Hi</body>"), juliet, id)
		home.Message(juliet, id, pushhost.XML(m))
		live.ToClient(pushhost.XML(m))
		stored.ToClient(pushhost.XML(m))
		require.NoError(w, home.Wait(w.limited(), juliet))
		require.NoError(w, restarted.Wait(w.limited(), juliet))
		return w.settle()
	}
	require.Empty(w, send("1"))
	live.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="1"/>`))
	live.Disconnected()
	send("2")
	require.Equal(w, 1, w.awaitSent(1)[0].Count)
}
