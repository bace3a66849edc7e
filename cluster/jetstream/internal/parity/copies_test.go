package parity_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The copy of Juliet's question reaches a laptop's queue after Romeo's answer
// has alerted her phone. The answer stays unread.
func TestOldCopyReadsNoAnswer(t *testing.T) {
	inStory(t, push.Config{}, func(s story) {
		laptop := s.host.Open(pushhost.Client{JID: juliet + "/laptop"})
		laptop.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		laptop.Disconnected()
		question := chat(juliet+"/desk", romeo, `<body>Where?</body>`)
		s.host.Message(juliet, "1", question)
		s.host.Message(juliet, "2", chat(romeo, juliet, `<body>Here</body>`))
		require.Equal(s, 1, s.next().Unread)
		laptop.ToClient(pushhost.XML(pushhost.AddStanzaID(question, juliet, "1")))
		s.host.Message(juliet, "3", chat(romeo, juliet, `<body>Come</body>`))
		require.Equal(s, 2, s.next().Unread)
	})
}

// Juliet's question waits on a node that hangs, and Romeo's answer overtakes
// it. The answer stays unread.
func TestWaitingQuestionReadsNoAnswer(t *testing.T) {
	t.Parallel()
	inChat := func(id string, isOwn bool) push.Event {
		if !isOwn {
			return message(juliet, id)
		}
		ev := archived(juliet+"/desk", romeo, id, "<body>Where?</body>")
		ev.Account = juliet
		return ev
	}
	inRoom := func(id string, isOwn bool) push.Event {
		from := "verona@rooms.example.net/romeo"
		if isOwn {
			from = "verona@rooms.example.net/juliet"
		}
		st := archived(from, juliet, id, "<body>juliet is late</body>").Stanza
		st.Type = push.MessageGroupchat
		st.Info = &push.ChatInfo{Nick: "juliet"}
		return push.RoomMessage{Account: juliet, Stanza: st}
	}
	t.Run("plain", func(t *testing.T) {
		both(t, func(w *world) { overtakeQuestion(w, nil, inChat) })
	})
	t.Run("veto", func(t *testing.T) {
		both(t, func(w *world) { overtakeQuestion(w, stanzaVeto(blockSpammer), inChat) })
	})
	t.Run("room", func(t *testing.T) {
		both(t, func(w *world) { overtakeQuestion(w, nil, inRoom) })
	})
}

func overtakeQuestion(w *world, veto push.Vetoer, event func(id string, isOwn bool) push.Event) {
	cfg := push.Config{Veto: veto, Policy: push.Policy{MinInterval: -1}}
	w.start(cfg)
	n := newThirdNode(w, cfg)
	w.enable(juliet)
	question := func(id string) push.Event { return event(id, true) }
	answer := func(id string) push.Event { return event(id, false) }
	w.raise(answer("1"))
	w.awaitSent(1)
	n.raise(question("2"))
	accepted := make(chan error, 1)
	n.hang(func() {
		go func() {
			_, err := n.Handle(w.limited(), question("3"))
			accepted <- err
		}()
		w.until("the Engine has the question", func() bool {
			return w.isCluster() || len(accepted) == 1
		})
		w.raise(answer("4"))
		require.Equal(w, 1, w.awaitSent(2)[1].Unread, "a timely question reads the chat")
		if w.isCluster() {
			w.pass(10 * time.Second)
		}
	})
	require.NoError(w, <-accepted)
	w.raise(answer("5"))
	require.Equal(w, 2, w.awaitSent(3)[2].Unread)
}
