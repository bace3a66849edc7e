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
		inFlakyCluster(t, func(c *flakyCluster) {
			c.failWith(fmt.Errorf("node 2: %w", err))
			c.login("laptop")
			c.chatFrom("romeo", "Hi")
			time.Sleep(time.Minute)
			require.Len(c, c.comeBack(), want.messages, err)
			require.Len(c, raised[push.SessionRestored](c.world), want.sessions, err)
		})
	}
}

// The cluster is not burdened with sessions that it already knows.
func TestLostMessageLeavesSessionsAlone(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.login("laptop")
		c.failWith(push.ErrStore)
		c.chatFrom("romeo", "Hi")
		require.Contains(c, c.logged(), `the Engine returned an error" event=`)
		require.Equal(c, []string{"Hi"}, c.comeBack())
		require.Empty(c, raised[push.SessionRestored](c.world))
	})
}

// A local Engine that refuses a queued stanza still knows the session.
func TestRefusedStanzaLeavesSessionsAlone(t *testing.T) {
	store := &downStore{Store: push.NewMemoryStore()}
	inWorld(t, push.Config{Store: store, MaxDeferred: 1}, func(w *world) {
		store.down.Store(true)
		s := w.login("phone")
		s.Disconnected()
		s.ToClient(said("romeo", "1", "Hi"))
		require.ErrorIs(w, w.Wait(w.Context(), juliet), push.ErrStore)
		store.down.Store(false)
		time.Sleep(time.Minute)
		require.Len(w, raised[push.Offline](w), 1)
		require.Empty(w, raised[push.SessionRestored](w))
	})
}

// A message is raised again whichever event has carried it, but only if it can
// alert the user, and the device can fetch it.
func TestWhichLostMessagesNotify(t *testing.T) {
	hi := el(`<message type="chat" from="romeo@example.net/a"><body>Hi</body></message>`)
	type calls func(*flakyCluster, *pushhost.Session)
	for name, tc := range map[string]struct {
		calls calls
		want  []string
	}{
		"archived": {func(c *flakyCluster, _ *pushhost.Session) {
			c.chat("1")
		}, []string{"Hi"}},
		"not archived": {func(c *flakyCluster, _ *pushhost.Session) {
			c.Message(juliet, "", hi)
		}, nil},
		"stored offline": {func(c *flakyCluster, _ *pushhost.Session) {
			c.Offline(juliet, hi)
		}, []string{"Hi"}},
		"queued": {func(_ *flakyCluster, s *pushhost.Session) {
			s.Disconnected()
			s.ToClient(hi)
		}, []string{"Hi"}},
		"not acknowledged": {func(_ *flakyCluster, s *pushhost.Session) {
			s.ToClient(hi)
			time.Sleep(31 * time.Second)
		}, []string{"Hi"}},
		"sent before the connection was lost": {func(_ *flakyCluster, s *pushhost.Session) {
			s.ToClient(hi)
			s.Disconnected()
		}, []string{"Hi"}},
		"held back": {func(_ *flakyCluster, s *pushhost.Session) {
			s.Disconnected()
			s.ToClient(parsed{tokens(hi), func(st *push.Stanza) { st.Held = true }})
		}, nil},
		"history": {func(c *flakyCluster, _ *pushhost.Session) {
			old := tokens(said("romeo", "1", "Hi"))
			c.Message(juliet, "", parsed{old, func(st *push.Stanza) { st.History = true }})
		}, nil},
		"without a text": {func(c *flakyCluster, _ *pushhost.Session) {
			c.Message(juliet, "1", el(`<message from="romeo@example.net/a"/>`))
		}, nil},
		"the user's own": {func(c *flakyCluster, _ *pushhost.Session) {
			c.Message(juliet, "1", el(`<message to="romeo@example.net"><body>Hi</body></message>`))
		}, nil},
	} {
		inFlakyCluster(t, func(c *flakyCluster) {
			s := c.login("phone")
			c.failWith(push.ErrStore)
			tc.calls(c, s)
			require.Equal(c, tc.want, c.comeBack(), name)
		})
	}
}

// A call that was lost does not ring later, and its XML is not kept for a day.
func TestLostCallIsAMissedCall(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.failWith(push.ErrStore)
		c.Message(juliet, "", call())
		c.comeBack()
		st := raised[push.Offline](c.world)[0].Stanza
		require.Equal(c, push.ClassImportant, st.Class)
		require.Empty(c, st.XML)
	})
}

// The latest message of a room is kept, unless only an earlier one can mention
// the user.
func TestWhichMessageOfARoomIsKept(t *testing.T) {
	const (
		plain   = `<body>Hi</body>`
		nick    = `<body>Hi JUL</body>`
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
		{reply, plain, "first"},
		{mention, plain, "first"},
	} {
		inFlakyCluster(t, func(c *flakyCluster) {
			join(c.login("laptop"), "Jul")
			c.failWith(push.ErrStore)
			const format = `<message type="groupchat" from="%s/romeo" id="%s">%s</message>`
			c.Message(juliet, "", el(format, room, "first", tc.first))
			c.Message(juliet, "", el(format, room, "second", tc.second))
			require.Len(c, c.comeBack(), 1, tc)
			require.Equal(c, tc.want, raised[push.Offline](c.world)[0].Stanza.MessageID, tc)
		})
	}
}

func TestLostMessagesOfAnAccountAreLimited(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.failWith(push.ErrStore)
		c.Message(juliet, "", said("romeo", "1", "mentions nobody"))
		var want []string
		for i := range 63 {
			c.chatFrom(fmt.Sprint(i), "old")
			want = append(want, "old")
		}
		require.NotContains(c, c.logged(), "notify nobody")
		c.chatFrom("romeo", "replaces the room")
		require.Contains(c, c.logged(), "a message will notify nobody")
		c.chatFrom("paris", "is not kept")
		c.chatFrom("0", "new")
		require.Equal(c, append(want[1:], "replaces the room", "new"), c.comeBack())
		require.NoError(c, c.Close(c.Context()))
	})
}

func TestLostMessagesOfAllAccountsAreLimited(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.AddLost(1<<16 - 1)
		c.failWith(push.ErrStore)
		c.chatFrom("romeo", "kept")
		for i := range 10 {
			c.chatFrom("paris", fmt.Sprint(i))
		}
		require.Equal(c, []string{"kept"}, c.comeBack())
		require.Equal(c, 3, strings.Count(c.logged(), `a message will notify nobody"`))
	})
}

// There is a try every five seconds, which ends at the first failure.
func TestRepairEndsAfterADay(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.login("laptop")
		c.failWith(push.ErrStore)
		c.Offline(juliet, said("romeo", "1", "Hi"))
		c.Message(juliet, "", call())
		c.takeTried()
		time.Sleep(24*time.Hour + time.Minute)
		require.Equal(c, 24*60*12, len(c.takeTried()))
		require.Contains(c, c.logged(), "has not worked for a day")

		c.login("phone")
		require.Empty(c, c.comeBack())
		require.Len(c, raised[push.SessionRestored](c.world), 2)
		require.NoError(c, c.Close(c.Context()))
	})
}

func TestSecondOutageIsRepaired(t *testing.T) {
	for _, first := range []error{push.ErrStore, errNoMajority} {
		inFlakyCluster(t, func(c *flakyCluster) {
			c.login("laptop")
			c.failWith(first)
			c.Offline(juliet, said("romeo", "1", "Hi"))
			c.comeBack()
			c.failWith(errNoMajority)
			c.login("phone")
			c.comeBack()
			require.Len(c, raised[push.SessionRestored](c.world), 2, first)
		})
	}
}

// Each try gets its own 30 seconds, and the tries do not pile up.
func TestRepairWhileTheClusterHangs(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.hang()
		c.chatFrom("romeo", "Hi")
		time.Sleep(90 * time.Second)
		require.Len(c, c.takeTried(), 3)
		require.Zero(c, c.Sizes()["steps"])
		require.Equal(c, []string{"Hi"}, c.comeBack())
		require.Empty(c, c.Sizes())
	})
}

// An event whose time is over does not try to repair the sessions first.
func TestExpiredEventRepairsNothing(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.hang()
		c.login("phone")
		c.login("laptop")
		time.Sleep(30 * time.Second)
		require.Len(c, c.takeTried(), 2)
		c.comeBack()
		require.Len(c, raised[push.SessionRestored](c.world), 2)
	})
}

// A lost message must not notify before the cluster knows of do not disturb.
func TestSessionsAreRepairedBeforeMessages(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		s := c.login("laptop")
		c.failWith(push.ErrStore)
		s.FromClient(el(`<presence><show>dnd</show></presence>`))
		c.Offline(juliet, said("romeo", "1", "Hi"))
		c.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.SessionPresence); ok {
				return push.ErrStore
			}
			return nil
		})
		time.Sleep(time.Minute)
		require.Empty(c, raised[push.Offline](c.world))
		require.Equal(c, []string{"Hi"}, c.comeBack())
		require.Equal(c, []push.SessionPresence{{Session: s.ID(), DoNotDisturb: true}},
			raised[push.SessionPresence](c.world))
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
		inFlakyCluster(t, func(c *flakyCluster) {
			lost, a, b, open := c.login("lost"), c.login("a"), c.login("b"), c.login("open")
			names := map[push.SessionID]string{
				lost.ID(): "lost", a.ID(): "a", b.ID(): "b", open.ID(): "open",
			}
			c.takeTried()
			n := 0
			c.answerWith(func(context.Context, push.Event) error {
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
			for _, ev := range c.takeTried()[1:] {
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
			require.Equal(c, want, got)
		})
	}
}

// The cluster can know at most 256 of the sessions that have ended. Each is
// closed once, even if another outage follows at once.
func TestLostLogoutsAreLimited(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.failWith(errNoMajority)
		for range 260 {
			c.login("phone").Close()
		}
		c.answerWith(nil)
		c.login("laptop")
		c.failWith(errNoMajority)
		c.login("tablet")
		c.comeBack()
		require.Equal(c, 256, len(raised[push.SessionClose](c.world)))
	})
}

// After an error of Wait, the server reports a room's message again. It does
// not count as a copy, although the Host still remembers the message.
func TestRefusedMessageIsReportedAgainLater(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.Message(juliet, "", said("romeo", "earlier", "Hi"))
		time.Sleep(time.Second)
		c.failWith(errNoMajority)
		m := el(`<message type="groupchat" from="%s/romeo"><body>Hi</body>`+
			`<stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="1"/></message>`, room)
		c.Message(juliet, "", m)
		time.Sleep(time.Second)
		require.Equal(c, errNoMajority, c.Wait(c.Context(), juliet))
		c.answerWith(nil)
		time.Sleep(7 * time.Second)
		c.Message(juliet, "", m)
		require.Len(c, raised[push.RoomMessage](c.world), 2)
		time.Sleep(3 * time.Second)
		require.Empty(c, c.Sizes())
	})
}

// A message that fails during Close gets a last try. The sessions get none,
// because the cluster ends those of a node that leaves.
func TestLastTryOfClose(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.Offline); ok {
				return nil
			}
			time.Sleep(time.Second)
			return push.ErrStore
		})
		c.login("laptop")
		c.Message(juliet, "", said("romeo", "1", "Hi"))
		require.NoError(c, c.Close(c.Context()))
		require.Len(c, c.takeTried(), 4) // the login, the message, the logout and the last try
		require.Equal(c, []string{"Hi"}, c.comeBack())
	})
}

// When Close has given up, the Host leaves the Engine alone.
func TestNoTryAfterClose(t *testing.T) {
	for _, failsBeforeClose := range []bool{true, false} {
		inFlakyCluster(t, func(c *flakyCluster) {
			c.hang()
			c.chatFrom("romeo", "Hi")
			if failsBeforeClose {
				time.Sleep(31 * time.Second)
			}
			ctx, cancel := context.WithCancel(c.Context())
			cancel()
			require.Error(c, c.Close(ctx))
			c.chatFrom("romeo", "too late")
			time.Sleep(time.Hour)
			require.Len(c, c.takeTried(), 1)
			require.Empty(c, c.Sizes())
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
}

// downStore is a Store whose database can be down.
type downStore struct {
	push.Store
	down atomic.Bool
}

func (s *downStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	if s.down.Load() {
		return nil, errors.New("connection refused")
	}
	return s.Store.List(ctx, account)
}

// The phone reads a busy room while the database is down, and logs out.
func TestLogoutDuringStoreOutage(t *testing.T) {
	store := &downStore{Store: push.NewMemoryStore()}
	inWorld(t, push.Config{Store: store}, func(w *world) {
		w.phone("phone").Close()
		time.Sleep(time.Hour) // the account leaves memory
		store.down.Store(true)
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
		store.down.Store(false)
		time.Sleep(time.Minute)
		w.forget()
		require.Contains(w, w.notified, "refused")
		w.chat("1")
		w.want("phone")
	})
}

// A cluster loses the events of a login, a logout and do not disturb.
func TestSessionsAreRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t}
		var down atomic.Bool
		var err error
		w.Host, _, err = pushhost.New(push.Config{
			Host: "example.com", Publisher: w,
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

func TestCallDuringStoreOutage(t *testing.T) {
	store := &downStore{Store: push.NewMemoryStore()}
	inWorld(t, push.Config{Store: store}, func(w *world) {
		w.phone("phone").Close()
		time.Sleep(time.Hour)
		store.down.Store(true)
		w.Message(juliet, "", call())
		time.Sleep(20 * time.Minute)
		store.down.Store(false)
		time.Sleep(time.Minute)
		require.False(w, w.rangForCall())
		w.want("phone") // a missed call
	})
}

// outage returns a function for newCrowd that fails until *over is set.
func outage() (beforeList func(context.Context) error, over *atomic.Bool) {
	over = new(atomic.Bool)
	return func(context.Context) error {
		if !over.Load() {
			return errors.New("connection refused")
		}
		return nil
	}, over
}

// withFullQueue returns a crowd whose Engine refuses messages, because its
// Store fails.
func withFullQueue(t *testing.T) (c *crowd, over *atomic.Bool) {
	beforeList, over := outage()
	c = newCrowd(t, push.Config{MaxDeferred: 1}, beforeList)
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
		require.EqualValues(t, 501, c.rang.Load())
		require.NoError(t, c.Close(t.Context()))
		log := c.logged()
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
			require.EqualValues(t, 3, c.rang.Load())
		})
	}
}

// The list of lost messages is full of rooms' messages that mention nobody.
func TestPersonalMessagesAreNotPushedOut(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		join(c.openPlain("laptop"), "Jul")
		c.failWith(context.DeadlineExceeded)
		c.Message(juliet, "", said("romeo", "1", "Hi jul"))
		c.Message(juliet, "", said("romeo", "2", "Anybody?"))
		for i := range 100 {
			const other = `<message type="groupchat" from="%d@rooms.example.net/a">` +
				`<body>Hi</body></message>`
			c.Message(juliet, "", el(other, i))
		}
		c.Message(juliet, "a1", pushhost.XML(benchMessage))
		require.Subset(c, c.comeBack(), []string{"Hi jul", "Wherefore art thou?"})
		require.NoError(c, c.Close(c.Context()))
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

// removalStore fails or hangs in Remove while down is set.
type removalStore struct {
	push.Store
	down  atomic.Bool
	takes time.Duration
}

func (s *removalStore) Remove(ctx context.Context, account string, k push.Key) ([]push.Key, error) {
	if s.down.Load() {
		time.Sleep(s.takes)
		return nil, errors.New("connection refused")
	}
	return s.Store.Remove(ctx, account, k)
}

func TestRemovalOutlastsOutage(t *testing.T) {
	for _, takes := range []time.Duration{0, 10 * time.Minute} {
		store := &removalStore{Store: push.NewMemoryStore(), takes: takes}
		inWorld(t, push.Config{Store: store}, func(w *world) {
			w.phone("phone").Close()
			store.down.Store(true)
			w.Raise(push.AccountRemoved{Account: juliet})
			for i := range 10 {
				w.chat(fmt.Sprint(i))
				time.Sleep(20 * time.Minute)
			}
			w.want()

			// The next owner of the name has to wait for the removal.
			enable := push.PushEnable{
				Session: push.SessionID{Account: juliet},
				Key:     push.Key{Service: "push.example.net", Node: "next"},
			}
			_, err := w.Handle(w.Context(), enable)
			require.ErrorIs(w, err, push.ErrStore)
			store.down.Store(false)
			time.Sleep(time.Hour)
			left, err := store.List(w.Context(), juliet)
			require.NoError(w, err)
			require.Empty(w, left)
			w.phone("next").Close()
			w.chat("hello")
			w.want("next")
		})
	}
}

func TestRemovalIsRepeatedInACluster(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.failWith(context.DeadlineExceeded)
		c.Raise(push.AccountRemoved{Account: juliet})
		time.Sleep(48 * time.Hour)
		var removals atomic.Int64
		c.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.AccountRemoved); ok {
				removals.Add(1)
			}
			return nil
		})
		enable := push.PushEnable{
			Session: push.SessionID{Account: juliet},
			Key:     push.Key{Service: "push.example.net"},
		}
		_, err := c.Handle(c.Context(), enable)
		if removals.Load() == 0 {
			require.ErrorIs(c, err, push.ErrStore)
		}
		time.Sleep(time.Minute)
		require.EqualValues(c, 1, removals.Load())
	})
}

func TestDeletedDeviceFallsSilent(t *testing.T) {
	store := &downStore{Store: push.NewMemoryStore()}
	inWorld(t, push.Config{Store: store}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1", s)
		w.want("phone")

		time.Sleep(time.Hour)
		store.down.Store(true)
		w.chat("2", s)
		w.want("phone") // a failing Store silences nobody
		store.down.Store(false)

		time.Sleep(time.Hour)
		_, err := store.Remove(w.Context(), juliet, push.Key{})
		require.NoError(w, err)
		w.chat("3", s)
		w.want()
	})
}
