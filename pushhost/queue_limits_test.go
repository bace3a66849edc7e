package pushhost_test

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests how long a queue can get, and when it frees its memory.

// longestQueue is the number of stanzas that the package keeps for a session.
const longestQueue = 1 << 14

// sendReplies sends n stanzas that are cheap, and can never notify.
func sendReplies(s *pushhost.Session, n int) {
	var reply pushhost.Element = el(`<iq type="result"/>`)
	for range n {
		s.ToClient(reply)
	}
}

// The queue is longer than the package keeps. After the resumption, the count
// must be exact.
func TestLongQueueIsCounted(t *testing.T) {
	const queued = longestQueue + 6
	for name, c := range map[string]struct {
		mode          pushhost.Resending
		acks, resends bool // the client repeats its number; the server then calls ToClient
	}{
		"unknown, sent again":      {pushhost.ResendUnknown, false, true},
		"unknown, acknowledged":    {pushhost.ResendUnknown, true, false},
		"unknown, message follows": {pushhost.ResendUnknown, false, false},
		"with ToClient":            {pushhost.ResendWithToClient, true, true},
		"without ToClient":         {pushhost.ResendWithoutToClient, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			withoutStrict(t, func(w *world) {
				w.Resending = c.mode
				s := w.phone("phone")
				sendReplies(s, queued)
				require.Equal(w, longestQueue, w.Sizes()["entries"])
				s.Resumed(0)
				if c.acks {
					s.FromClient(ack(0))
				}
				if c.resends {
					sendReplies(s, queued)
				}
				h := uint32(queued)
				if c.acks || c.resends || c.mode != pushhost.ResendUnknown {
					s.ToClient(el(`<presence/>`))
					h++
				}
				// All stanzas but this message are acknowledged.
				w.chat("1", s)
				s.FromClient(ack(h))
				require.Equal(w, 1, w.Sizes()["entries"])
				w.wantExactCount(s, h+1)
			})
		})
	}
}

// A stanza that can alert the user is reported before a full queue drops it.
func TestFullQueueReportsWhatItDrops(t *testing.T) {
	send := func(text string) func(*world, *pushhost.Session) {
		return func(_ *world, s *pushhost.Session) { s.ToClient(pushhost.XML(text)) }
	}
	for name, c := range map[string]struct {
		first    func(*world, *pushhost.Session)
		reported int
	}{
		"request":      {send(`<iq type="get" id="1"/>`), 1},
		"subscription": {send(`<presence type="subscribe" from="paris@example.net"/>`), 1},
		"presence":     {send(`<presence/>`), 0},
		"missed message": {func(w *world, s *pushhost.Session) {
			s.ToClient(result("", "1", w.chat("1")))
		}, 1},
		"already reported": {func(w *world, s *pushhost.Session) {
			w.chat("1", s)
			sendReplies(s, longestQueue-1)
			s.Disconnected()
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				s := w.login("phone")
				c.first(w, s)
				sendReplies(s, longestQueue+1-w.Sizes()["entries"])
				require.Len(w, w.delayedIDs(), c.reported)
			})
		})
	}
}

// Without stream management, the package keeps 1,024 messages, and no other
// stanzas. A message that has to make room notifies.
func TestUnconfirmedMessagesAreLimited(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone"})
		w.chat("first", s)
		sendReplies(s, 1)
		require.Equal(w, 1, w.Sizes()["entries"])
		for i := range 1024 {
			s.ToClient(said("romeo", fmt.Sprint(i), "Hi"))
		}
		require.Equal(w, []string{"first"}, w.delayedIDs())
		require.Equal(w, 1024, w.Sizes()["entries"])
	})
}

// Without stream management, each message has arrived after 16 minutes.
func TestUnconfirmedMessagesExpire(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone"})
		w.chat("1", s)
		time.Sleep(time.Minute)
		s.ToClient(result("", "2", w.chat("2")))
		time.Sleep(15 * time.Minute)
		w.chat("3", s)
		require.Equal(w, 2, w.Sizes()["entries"])
		time.Sleep(16 * time.Minute)
		synctest.Wait()
		require.Zero(w, s.QueueRoom())

		time.Sleep(time.Hour)
		s.ToClient(result("", "4", said("romeo", "4", "Hi")))
		time.Sleep(17 * time.Minute)
		require.Zero(w, s.QueueRoom())
	})
}

// With stream management, only an acknowledgement shows that a message has
// arrived.
func TestUnacknowledgedMessageDoesNotExpire(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		w.chat("1", s)
		time.Sleep(time.Hour)
		require.Empty(w, raised[push.Acknowledged](w))
	})
}

// The package does not keep an element that the client has acknowledged.
func TestAcknowledgedElementIsFreed(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		e := new(pushhost.XML)
		*e = el(`<presence/>`)
		kept := weak.Make(e)
		s.ToClient(e)
		sendReplies(s, 1)
		s.ToClient(el(`<presence/>`))
		s.FromClient(ack(1))
		runtime.GC()
		require.Nil(w, kept.Value())
	})
}

// An empty queue keeps a little memory for the next stanzas, for a short time.
func TestEmptyQueueFreesItsMemory(t *testing.T) {
	for name, c := range map[string]struct {
		stanzas   int
		requested bool
		keeps     bool
	}{
		"short":         {2, true, true},
		"long":          {40, true, false},
		"without timer": {2, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				s := w.login("phone")
				sendReplies(s, c.stanzas)
				if c.requested {
					s.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))
				}
				s.FromClient(ack(uint32(c.stanzas)))
				require.Equal(w, c.keeps, s.QueueRoom() > 0)
				time.Sleep(time.Minute)
				require.Zero(w, s.QueueRoom())
			})
		})
	}
}
