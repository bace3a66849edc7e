package pushhost_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests what follows if the Store or a cluster fails.

var errNoMajority = errors.New("no majority")

func TestWhichErrorsAreRepaired(t *testing.T) {
	for err, want := range map[error]struct{ sessions, messages int }{
		context.DeadlineExceeded: {1, 1},
		push.ErrStore:            {1, 1},
		errNoMajority:            {1, 0},
		push.ErrClosed:           {0, 0},
		push.ErrEvent:            {0, 0},
		push.ErrMisuse:           {0, 0},
	} {
		inCluster(t, func(w *world) {
			w.failWith(fmt.Errorf("node 2: %w", err))
			w.login("laptop")
			w.chatFrom("romeo", "Hi")
			time.Sleep(time.Minute)
			require.Len(w, w.comeBack(), want.messages, err)
			require.Len(w, raised[push.SessionRestored](w), want.sessions, err)
		})
	}
}

// The cluster is not burdened with sessions that it already knows.
func TestLostMessageLeavesSessionsAlone(t *testing.T) {
	inCluster(t, func(w *world) {
		w.login("laptop")
		w.failWith(push.ErrStore)
		w.chatFrom("romeo", "Hi")
		require.Contains(w, w.log.String(), `the Engine returned an error" event=`)
		require.Equal(w, []string{"Hi"}, w.comeBack())
		require.Empty(w, raised[push.SessionRestored](w))
	})
}

// A local Engine that refuses a queued stanza still knows the session.
func TestRefusedStanzaLeavesSessionsAlone(t *testing.T) {
	var down atomic.Bool
	store := double.NewStore(double.Failing(&down, "List"))
	inWorld(t, push.Config{Store: store, MaxDeferred: 1}, func(w *world) {
		down.Store(true)
		s := w.login("phone")
		s.Disconnected()
		s.ToClient(said("romeo", "1", "Hi"))
		require.ErrorIs(w, w.Wait(w.Context(), juliet), push.ErrStore)
		down.Store(false)
		time.Sleep(time.Minute)
		require.Len(w, raised[push.Offline](w), 1)
		require.Empty(w, raised[push.SessionRestored](w))
	})
}

// A message is raised again whichever event has carried it, but only if it can
// alert the user, and the device can fetch it.
func TestWhichLostMessagesNotify(t *testing.T) {
	hi := el(`<message type="chat" from="romeo@example.net/a"><body>Hi</body></message>`)
	type calls func(*world, *pushhost.Session)
	for name, tc := range map[string]struct {
		calls calls
		want  []string
	}{
		"archived": {func(w *world, _ *pushhost.Session) {
			w.chat("1")
		}, []string{"Hi"}},
		"a bot's answer": {func(w *world, _ *pushhost.Session) {
			const format = `<message from="bot@example.net/a"><body>%s</body>` +
				`<replace xmlns="urn:xmpp:message-correct:0" id="p"/>%s</message>`
			w.Message(juliet, "", el(format, "At", `<no-store xmlns="urn:xmpp:hints"/>`))
			w.Message(juliet, "1", el(format, "At six", ""))
			w.Message(juliet, "2", el(format, "At six.", "")) // it only mends a typo
		}, []string{"At six"}},
		"not archived": {func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "", hi)
		}, nil},
		"stored offline": {func(w *world, _ *pushhost.Session) {
			w.Offline(juliet, hi)
		}, []string{"Hi"}},
		"queued": {func(_ *world, s *pushhost.Session) {
			s.Disconnected()
			s.ToClient(hi)
		}, []string{"Hi"}},
		"not acknowledged": {func(_ *world, s *pushhost.Session) {
			s.ToClient(hi)
			time.Sleep(31 * time.Second)
		}, []string{"Hi"}},
		"sent before the connection was lost": {func(_ *world, s *pushhost.Session) {
			s.ToClient(hi)
			s.Disconnected()
		}, []string{"Hi"}},
		"held back": {func(_ *world, s *pushhost.Session) {
			s.Disconnected()
			s.ToClient(parsed{tokens(hi), func(st *push.Stanza) { st.Held = true }})
		}, nil},
		"history": {func(w *world, _ *pushhost.Session) {
			old := tokens(said("romeo", "1", "Hi"))
			w.Message(juliet, "", parsed{old, func(st *push.Stanza) { st.History = true }})
		}, nil},
		"without a text": {func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "1", el(`<message from="romeo@example.net/a"/>`))
		}, nil},
		"the user's own": {func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "1", el(`<message to="romeo@example.net"><body>Hi</body></message>`))
		}, nil},
	} {
		inCluster(t, func(w *world) {
			s := w.login("phone")
			w.failWith(push.ErrStore)
			tc.calls(w, s)
			require.Equal(w, tc.want, w.comeBack(), name)
		})
	}
}

// A call that was lost does not ring later, and its XML is not kept for a day.
func TestLostCallIsAMissedCall(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(push.ErrStore)
		w.Message(juliet, "", call())
		w.comeBack()
		st := raised[push.Offline](w)[0].Stanza
		require.Equal(w, push.ClassImportant, st.Class)
		require.Empty(w, st.XML)
	})
}

// The latest message of a room is kept, unless only an earlier one can mention
// the user.
func TestWhichMessageOfARoomIsKept(t *testing.T) {
	const (
		plain   = `<body>Hi</body>`
		nick    = `<body>Hi JUL</body>`
		accent  = "<body>Hi Zoe\u0308</body>"
		withID  = plain + `<stanza-id xmlns="urn:xmpp:sid:0" by="` + room + `" id="s"/>`
		reply   = plain + `<reply xmlns="urn:xmpp:reply:0" to="` + room + `/Jul" id="r"/>`
		mention = plain + `<reference xmlns="urn:xmpp:reference:0" type="mention" ` +
			`uri="xmpp:` + juliet + `"/>`
	)
	for _, tc := range []struct{ first, second, want string }{
		{plain, plain, "second"},
		{withID, plain, "second"},
		{plain, nick, "second"},
		{nick, nick, "second"},
		{nick, plain, "first"},
		{accent, plain, "first"},
		{reply, plain, "first"},
		{mention, plain, "first"},
	} {
		inCluster(t, func(w *world) {
			join(w.login("laptop"), "Jul")
			join(w.login("tablet"), "Zo\u00eb")
			w.failWith(push.ErrStore)
			const format = `<message type="groupchat" from="%s/romeo" id="%s">%s</message>`
			w.Message(juliet, "", el(format, room, "first", tc.first))
			w.Message(juliet, "", el(format, room, "second", tc.second))
			require.Len(w, w.comeBack(), 1, tc)
			require.Equal(w, tc.want, raised[push.Offline](w)[0].Stanza.MessageID, tc)
		})
	}
}

func TestLostMessagesOfAnAccountAreLimited(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(push.ErrStore)
		w.Message(juliet, "", said("romeo", "1", "mentions nobody"))
		var want []string
		for i := range 63 {
			w.chatFrom(fmt.Sprint(i), "old")
			want = append(want, "old")
		}
		require.NotContains(w, w.log.String(), "notify nobody")
		w.chatFrom("romeo", "replaces the room")
		require.Contains(w, w.log.String(), "a message will notify nobody")
		w.chatFrom("paris", "is not kept")
		w.chatFrom("0", "new")
		require.Equal(w, append(want[1:], "replaces the room", "new"), w.comeBack())
		require.NoError(w, w.Close(w.Context()))
	})
}

func TestLostMessagesOfAllAccountsAreLimited(t *testing.T) {
	inCluster(t, func(w *world) {
		w.AddLost(1<<16 - 1)
		w.failWith(push.ErrStore)
		w.chatFrom("romeo", "kept")
		for i := range 10 {
			w.chatFrom("paris", fmt.Sprint(i))
		}
		require.Equal(w, []string{"kept"}, w.comeBack())
		require.Equal(w, 3, strings.Count(w.log.String(), `a message will notify nobody"`))
	})
}

// There is a try every five seconds, which ends at the first failure.
func TestRepairEndsAfterADay(t *testing.T) {
	inCluster(t, func(w *world) {
		w.login("laptop")
		w.failWith(push.ErrStore)
		w.Offline(juliet, said("romeo", "1", "Hi"))
		w.Message(juliet, "", call())
		w.takeTried()
		time.Sleep(24*time.Hour + time.Minute)
		require.Equal(w, 24*60*12, len(w.takeTried()))
		require.Contains(w, w.log.String(), "has not worked for a day")

		w.login("phone")
		require.Empty(w, w.comeBack())
		require.Len(w, raised[push.SessionRestored](w), 2)
		require.NoError(w, w.Close(w.Context()))
	})
}

// Each try gets its own 30 seconds, and the tries do not pile up.
func TestRepairWhileTheClusterHangs(t *testing.T) {
	inCluster(t, func(w *world) {
		w.hang()
		w.chatFrom("romeo", "Hi")
		time.Sleep(90 * time.Second)
		require.Len(w, w.takeTried(), 3)
		require.Zero(w, w.Sizes()["steps"])
		require.Equal(w, []string{"Hi"}, w.comeBack())
		require.Empty(w, w.Sizes())
	})
}

// An event whose time is over does not try to repair the sessions first.
func TestExpiredEventRepairsNothing(t *testing.T) {
	inCluster(t, func(w *world) {
		w.hang()
		w.login("phone")
		w.login("laptop")
		time.Sleep(30 * time.Second)
		require.Len(w, w.takeTried(), 2)
		w.comeBack()
		require.Len(w, raised[push.SessionRestored](w), 2)
	})
}

// A lost message must not notify before the cluster knows of do not disturb.
func TestSessionsAreRepairedBeforeMessages(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("laptop")
		w.failWith(push.ErrStore)
		s.FromClient(el(`<presence><show>dnd</show></presence>`))
		w.Offline(juliet, said("romeo", "1", "Hi"))
		w.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.SessionPresence); ok {
				return push.ErrStore
			}
			return nil
		})
		time.Sleep(time.Minute)
		require.Empty(w, raised[push.Offline](w))
		require.Equal(w, []string{"Hi"}, w.comeBack())
		require.Equal(w, []push.SessionPresence{{Session: s.ID(), DoNotDisturb: true}},
			raised[push.SessionPresence](w))
	})
}

// A logout is lost while two others are pending. The repair stops at any event
// that fails, and begins again before the next logout.
func TestInterruptedRepair(t *testing.T) {
	repair := []string{
		"close lost", "restore a", "presence a", "restore b", "presence b",
		"restore open", "presence open",
	}
	for fails := range len(repair) + 1 {
		inCluster(t, func(w *world) {
			lost, a, b, open := w.login("lost"), w.login("a"), w.login("b"), w.login("open")
			names := map[push.SessionID]string{
				lost.ID(): "lost", a.ID(): "a", b.ID(): "b", open.ID(): "open",
			}
			w.takeTried()
			n := 0
			w.answerWith(func(context.Context, push.Event) error {
				time.Sleep(time.Millisecond)
				n++
				if n == 1 || n == 1+fails {
					return errNoMajority
				}
				return nil
			})
			lost.Close()
			a.Close()
			b.Close()
			time.Sleep(time.Minute)

			var got []string
			for _, ev := range w.takeTried()[1:] {
				switch ev := ev.(type) {
				case push.SessionClose:
					got = append(got, "close "+names[ev.Session])
				case push.SessionRestored:
					got = append(got, "restore "+names[ev.Session])
				case push.SessionPresence:
					got = append(got, "presence "+names[ev.Session])
				}
			}
			want := slices.Concat(repair, []string{"close a", "close b"})
			if fails > 0 {
				want = slices.Concat(repair[:fails], []string{"close a", "close lost"}, repair[3:],
					[]string{"close b"})
			}
			require.Equal(w, want, got)
		})
	}
}

// The cluster can know at most 256 of the sessions that have ended. Each is
// closed once, even if another outage follows at once.
func TestLostLogoutsAreLimited(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(errNoMajority)
		for range 260 {
			w.login("phone").Close()
		}
		w.answerWith(nil)
		w.login("laptop")
		w.failWith(errNoMajority)
		w.login("tablet")
		w.comeBack()
		require.Equal(w, 256, len(raised[push.SessionClose](w)))
	})
}

// After an error of Wait, the server reports a room's message again. It does
// not count as a copy, although the Host still remembers the message.
func TestRefusedMessageIsReportedAgainLater(t *testing.T) {
	inCluster(t, func(w *world) {
		w.Message(juliet, "", said("romeo", "earlier", "Hi"))
		time.Sleep(time.Second)
		w.failWith(errNoMajority)
		m := el(`<message type="groupchat" from="%s/romeo"><body>Hi</body>`+
			`<stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="1"/></message>`, room)
		w.Message(juliet, "", m)
		time.Sleep(time.Second)
		require.Equal(w, errNoMajority, w.Wait(w.Context(), juliet))
		w.answerWith(nil)
		time.Sleep(7 * time.Second)
		w.Message(juliet, "", m)
		require.Len(w, raised[push.RoomMessage](w), 2)
		time.Sleep(3 * time.Second)
		require.Empty(w, w.Sizes())
	})
}

// A message that fails during Close gets a last try. The sessions get none,
// because the cluster ends those of a node that leaves.
func TestLastTryOfClose(t *testing.T) {
	inCluster(t, func(w *world) {
		w.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.Offline); ok {
				return nil
			}
			time.Sleep(time.Second)
			return push.ErrStore
		})
		w.login("laptop")
		w.Message(juliet, "", said("romeo", "1", "Hi"))
		require.NoError(w, w.Close(w.Context()))
		require.Len(w, w.takeTried(), 4) // the login, the message, the logout and the last try
		require.Equal(w, []string{"Hi"}, w.comeBack())
	})
}

// When Close has given up, the Host leaves the Engine alone.
func TestNoTryAfterClose(t *testing.T) {
	for _, failsBeforeClose := range []bool{true, false} {
		inCluster(t, func(w *world) {
			w.hang()
			w.chatFrom("romeo", "Hi")
			if failsBeforeClose {
				time.Sleep(31 * time.Second)
			}
			ctx, cancel := context.WithCancel(w.Context())
			cancel()
			require.Error(w, w.Close(ctx))
			w.chatFrom("romeo", "too late")
			time.Sleep(time.Hour)
			require.Len(w, w.takeTried(), 1)
			require.Empty(w, w.Sizes())
		})
	}
}

// A slow hook holds up so many events that the oldest one is dropped.
func TestDroppedEventIsRepaired(t *testing.T) {
	// dropAfter calls f, and lets the Host drop the one event that f causes.
	dropAfter := func(w *world, f func()) {
		w.Message(juliet, "", said("romeo", "1", "Hi"))
		synctest.Wait()
		f()
		ctx, cancel := context.WithCancel(w.Context())
		cancel()
		for range 1<<15 - 1 { // each call leaves a step behind
			_ = w.Wait(ctx, juliet)
		}
		w.Raise(push.Ping{Account: juliet})
		require.Equal(w, 1<<15, w.Sizes()["steps"])
		time.Sleep(2 * time.Minute)
	}
	cfg := push.Config{Chats: slowChats(40 * time.Second), HookTimeout: time.Minute}
	inWorld(t, cfg, func(w *world) {
		w.phone("phone").Close()
		dropAfter(w, func() { w.chat("dropped") })
		require.Equal(w, "dropped", raised[push.Offline](w)[0].Stanza.ID)
	})
	inWorld(t, cfg, func(w *world) {
		w.phone("phone").Close()
		dropAfter(w, w.login("laptop").Disconnected)
		events := raised[push.Event](w)
		last := events[len(events)-3:]
		require.True(w, last[0].(push.SessionRestored).Hibernated)
		require.IsType(w, push.Ping{}, last[2])
	})
	inWorld(t, cfg, func(w *world) {
		w.phone("phone").Close()
		dropAfter(w, func() { w.Raise(push.AccountRemoved{Account: juliet}) })
		require.Len(w, raised[push.AccountRemoved](w), 1)
	})
}

// The phone reads a busy room while the database is down, and logs out.
func TestLogoutDuringStoreOutage(t *testing.T) {
	var down atomic.Bool
	store := double.NewStore(double.Failing(&down, "List"))
	inWorld(t, push.Config{Store: store}, func(w *world) {
		w.phone("phone").Close()
		time.Sleep(73 * time.Hour) // the account leaves memory
		down.Store(true)
		s := w.login("phone")
		join(s, "juliet")
		for i := range uint32(300) {
			m := said("romeo", fmt.Sprint(i), "Hi")
			w.Message(juliet, "", m)
			s.ToClient(m)
			s.FromClient(ack(i + 2))
			time.Sleep(time.Second)
		}
		s.Close()
		w.chat("refused")
		require.ErrorIs(w, w.Wait(w.Context(), juliet), push.ErrStore)
		time.Sleep(time.Hour)
		down.Store(false)
		time.Sleep(time.Minute)
		w.forget()
		require.Contains(w, w.notified, "refused")
		w.chat("1")
		w.want("phone")
	})
}

// withFullQueue returns a crowd whose Engine refuses messages, because its
// Store fails.
func withFullQueue(t *testing.T) (c *crowd, over *atomic.Bool) {
	over = new(atomic.Bool)
	c = newCrowd(t, push.Config{MaxDeferred: 1}, func(context.Context) error {
		if !over.Load() {
			return double.ErrDown
		}
		return nil
	})
	c.write("nurse@example.com", "romeo@example.net/a", "1")
	synctest.Wait()
	return c, over
}

func TestOutageIsSummarized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, over := withFullQueue(t)
		c.announce(500)
		time.Sleep(150 * time.Second)
		over.Store(true)
		time.Sleep(time.Minute)
		require.Equal(t, 501, c.rang())
		require.NoError(t, c.Close(t.Context()))
		log := c.log.String()
		require.Less(t, strings.Count(log, "\n"), 15, log)
		require.Contains(t, log, `the Engine returned an error (summary)" times=497 `)
		require.Contains(t, log, `store failed (summary)`)
	})
}

func TestCloseAfterOutage(t *testing.T) {
	for _, recovered := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, over := withFullQueue(t)
			c.announce(2)
			synctest.Wait()
			if !recovered {
				require.ErrorContains(t, c.Close(t.Context()), "closed with 2 messages")
				return
			}
			over.Store(true)
			time.Sleep(2 * time.Second) // the next repair is not due yet
			require.NoError(t, c.Close(t.Context()))
			require.Equal(t, 3, c.rang())
		})
	}
}

// The list of lost messages is full of rooms' messages that mention nobody.
func TestPersonalMessagesAreNotPushedOut(t *testing.T) {
	inCluster(t, func(w *world) {
		join(w.openPlain("laptop"), "Jul")
		w.failWith(context.DeadlineExceeded)
		w.Message(juliet, "", said("romeo", "1", "Hi jul"))
		w.Message(juliet, "", said("romeo", "2", "Anybody?"))
		for i := range 100 {
			const other = `<message type="groupchat" from="%d@rooms.example.net/a">` +
				`<body>Hi</body></message>`
			w.Message(juliet, "", el(other, i))
		}
		w.Message(juliet, "a1", pushhost.XML(benchMessage))
		require.Subset(w, w.comeBack(), []string{"Hi jul", "Wherefore art thou?"})
		require.NoError(w, w.Close(w.Context()))
	})
}

// While a cluster fails, many sessions begin and end. Each of their steps tries
// to repair the sessions.
func TestRepairIsLinear(t *testing.T) {
	bytesPerSession := func(n uint64) (allocated uint64) {
		synctest.Test(t, func(t *testing.T) {
			posted := make(chan struct{})
			h := hostOf(t, func(context.Context, push.Event) error {
				<-posted
				return errors.New("unreachable")
			})
			for range n {
				h.Open(pushhost.Client{JID: juliet + "/phone"}).Close()
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			close(posted)
			synctest.Wait()
			runtime.ReadMemStats(&after)
			allocated = (after.TotalAlloc - before.TotalAlloc) / n
			require.NoError(t, h.Close(t.Context()))
		})
		return allocated
	}
	require.Less(t, bytesPerSession(3000), 2*bytesPerSession(500))
}

// A cluster refuses a removal for more than a day. The removal of an account
// holds all later events back. That of a device must not silence the others.
func TestRemovalIsRepeatedInACluster(t *testing.T) {
	owner := push.SessionID{Account: juliet}
	key := push.Key{Service: "push.example.net", Node: "phone"}
	for removal, holdsMessages := range map[push.Event]bool{
		push.AccountRemoved{Account: juliet}:            true,
		push.PushDisable{Session: owner, Key: key}:      false,
		push.AffiliationNone{Account: juliet, Key: key}: false,
	} {
		inCluster(t, func(w *world) {
			w.answerWith(func(_ context.Context, ev push.Event) error {
				if ev == removal {
					return errNoMajority
				}
				return nil
			})
			w.Raise(removal)
			w.Raise(removal)
			w.chat("1")
			_, err := w.Handle(w.Context(), push.PushEnable{Session: owner, Key: key})
			require.ErrorIs(w, err, push.ErrStore)
			_, err = w.Handle(w.Context(), push.Ping{Account: juliet})
			require.Equal(w, holdsMessages, err != nil)
			time.Sleep(25 * time.Hour)
			require.Equal(w, holdsMessages, len(w.takeIDs()) == 0)

			missed := w.comeBack()
			require.Equal(w, holdsMessages, len(missed) == 1)
			events := w.takeEvents()
			require.Len(w, events, 1+len(missed))
			require.Equal(w, removal, events[0])
			require.NoError(w, w.Close(w.Context()))
		})
	}
}

// Strangers can send notices without end. They must not displace a removal that
// the server has raised.
func TestLostRemovalsAreLimited(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(errNoMajority)
		for i := range 1100 {
			key := push.Key{Service: "push.example.net", Node: fmt.Sprint(i)}
			if i < 100 {
				w.Raise(push.AffiliationNone{Account: juliet, Key: key})
			} else {
				w.Raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: key})
			}
		}
		w.answerWith(nil)
		require.NoError(w, w.Close(w.Context()))
		require.Len(w, raised[push.AffiliationNone](w), 64)
		require.Len(w, raised[push.PushDisable](w), 1024-64)
	})
}

// A removal that the cluster can never accept must not hold other events back.
func TestUnusableRemovalIsGivenUp(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(errNoMajority)
		w.Raise(push.AccountRemoved{Account: juliet})
		w.failWith(push.ErrEvent)
		time.Sleep(time.Minute)
		require.Empty(w, w.Sizes())
	})
}

// An unusable session or message is tried once, and holds no message back.
func TestUnusableEventsAreGivenUp(t *testing.T) {
	inCluster(t, func(w *world) {
		w.failWith(context.DeadlineExceeded)
		w.login("laptop")
		w.chatFrom("paris", "unusable")
		w.chatFrom("romeo", "Hi")
		w.takeTried()
		w.answerWith(func(_ context.Context, ev push.Event) error {
			if m, ok := ev.(push.Offline); ok && m.Stanza.Body == "Hi" {
				return nil
			}
			return push.ErrEvent
		})
		time.Sleep(20 * time.Second)
		require.Len(w, w.takeTried(), 4) // the session, its presence and both messages
		require.Equal(w, []string{"Hi"}, w.comeBack())
		require.Contains(w, w.log.String(), "a message will notify nobody")
	})
}

// leftError is the error of a node that has left its cluster.
type leftError struct{ error }

func (leftError) Final() {}

// During an outage, the Engine returns a final error. The package does not try
// again after that, but Close still reports the lost messages.
func TestNoTryAfterFinalError(t *testing.T) {
	for _, final := range []error{push.ErrClosed, leftError{errors.New("same name")}} {
		inCluster(t, func(w *world) {
			w.failWith(context.DeadlineExceeded)
			w.login("laptop")
			w.chatFrom("romeo", "Hi")
			w.Raise(push.AccountRemoved{Account: juliet})
			w.takeTried()
			w.failWith(fmt.Errorf("node 2: %w", final))
			time.Sleep(time.Hour)
			err := w.Close(w.Context())
			require.Len(w, w.takeTried(), 1)
			require.ErrorContains(w, err, "removals that have not been made")
			require.ErrorContains(w, err, "closed with 1 messages")
		})
	}
}

func TestCloseReportsLostRemoval(t *testing.T) {
	for _, failsAsCloseBegins := range []bool{false, true} {
		inCluster(t, func(w *world) {
			w.answerWith(func(context.Context, push.Event) error {
				time.Sleep(time.Second)
				return errNoMajority
			})
			w.Raise(push.AccountRemoved{Account: juliet})
			if failsAsCloseBegins {
				w.BeginClose()
				time.Sleep(2 * time.Second)
			}
			require.ErrorContains(w, w.Close(w.Context()), "removals that have not been made")
		})
	}
}

// An event that waits for a hook must not use up the time of the Engine.
func TestCloseLeavesTimeForEngine(t *testing.T) {
	cfg := push.Config{Chats: slowChats(time.Minute), Store: double.NewStore(nil).Full()}
	inWorld(t, cfg, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1", s)
		ctx, cancel := context.WithTimeout(w.Context(), 4*time.Second)
		defer cancel()
		closed := make(chan error)
		go func() { closed <- w.Close(ctx) }()
		time.Sleep(2*time.Second + time.Millisecond)
		_, err := w.engine.Handle(ctx, push.Ping{Account: juliet})
		require.ErrorIs(w, err, push.ErrClosed)
		require.ErrorContains(w, <-closed, "pending events")
		time.Sleep(time.Minute)
	})
}

// A cluster loses the events of a login, a logout and do not disturb.
func TestSessionsAreRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t}
		var down atomic.Bool
		var err error
		w.Host, _, err = pushhost.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(), Publisher: &w.service,
			Policy: push.Policy{DoNotDisturbAllDevices: true},
		}, func(cfg push.Config) (engineFunc, error) {
			w.engine, err = push.New(cfg)
			return func(ctx context.Context, ev push.Event) error {
				if down.Load() {
					return errors.New("no majority")
				}
				_, err := w.engine.Handle(ctx, ev)
				return err
			}, err
		})
		require.NoError(t, err)
		defer w.engine.Close(t.Context())
		defer w.Close(t.Context())
		w.phone("tablet").Close()
		phone, laptop := w.phone("phone"), w.login("laptop")
		laptop.FromClient(el(`<presence><show>dnd</show></presence>`))
		synctest.Wait()

		down.Store(true)
		phone.Close()
		tablet := w.login("tablet")
		laptop.FromClient(el(`<presence/>`))
		time.Sleep(time.Hour + time.Second)
		down.Store(false)
		w.chat("1", tablet, laptop) // before the next try of the timer
		w.want("phone")
	})
}
