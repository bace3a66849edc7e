package pushhost_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// flakyCluster is a world whose Engine is a cluster that can fail. The field
// events contains the events that the cluster has accepted.
type flakyCluster struct {
	*world
	// world.mu guards these fields.
	answer engineFunc // if nil, the cluster accepts all events
	tried  []push.Event
	log    strings.Builder
}

func inFlakyCluster(t *testing.T, test func(c *flakyCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &flakyCluster{world: &world{T: t}}
		cfg := push.Config{Logger: slog.New(slog.NewTextHandler(c, nil))}
		var err error
		c.Host, _, err = pushhost.New(cfg, func(push.Config) (engineFunc, error) {
			return c.receive, nil
		})
		require.NoError(t, err)
		defer c.Close(t.Context())
		test(c)
	})
}

func (c *flakyCluster) receive(ctx context.Context, ev push.Event) error {
	c.mu.Lock()
	c.tried = append(c.tried, ev)
	answer := c.answer
	c.mu.Unlock()
	if answer != nil {
		if err := answer(ctx, ev); err != nil {
			return err
		}
	}
	return c.record(ctx, ev)
}

func (c *flakyCluster) Write(line []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(line)
}

func (c *flakyCluster) logged() string {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.String()
}

// answerWith lets f answer the events of later calls.
func (c *flakyCluster) answerWith(f engineFunc) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answer = f
}

func (c *flakyCluster) failWith(err error) {
	c.answerWith(func(context.Context, push.Event) error { return err })
}

// hang lets each later event wait until its context ends.
func (c *flakyCluster) hang() {
	c.answerWith(func(ctx context.Context, _ push.Event) error {
		<-ctx.Done()
		return ctx.Err()
	})
}

// comeBack ends an outage, and waits for the repair. It returns the texts of
// all offline messages that the cluster has accepted.
func (c *flakyCluster) comeBack() (texts []string) {
	c.answerWith(nil)
	time.Sleep(time.Minute)
	for _, ev := range raised[push.Offline](c.world) {
		texts = append(texts, ev.Stanza.Body)
	}
	return texts
}

// takeTried returns the events since the last call, including the failed ones.
func (c *flakyCluster) takeTried() []push.Event {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	tried := c.tried
	c.tried = nil
	return tried
}

// chatFrom archives a message for Juliet.
func (c *flakyCluster) chatFrom(name, text string) {
	const format = `<message type="chat" from="%s@example.net/a"><body>%s</body></message>`
	c.Message(juliet, name+text, el(format, name, text))
}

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
