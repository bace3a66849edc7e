package pushhost_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file continues a stored session after its app has logged in anew.

// A lateWorld has restarted, and has not continued the phone's session yet.
type lateWorld struct {
	*world
	state        []byte
	wasConnected bool            // when the state was stored
	app          pushhost.Client // of the next login
}

// inLateWorld runs a test for both ways in which two sessions show one device,
// and for both states in which the older one can have been stored.
func inLateWorld(t *testing.T, test func(w lateWorld)) {
	for resource, id := range map[string]string{"phone": "", "new": "app"} {
		for _, connected := range []bool{false, true} {
			t.Run(fmt.Sprintf("id=%s,connected=%v", id, connected), func(t *testing.T) {
				inWorld(t, push.Config{}, func(base *world) {
					w := lateWorld{world: base, wasConnected: connected}
					w.app = pushhost.Client{JID: juliet + "/phone", ID: id}
					old := w.openApp()
					if !connected {
						old.Disconnected()
					}
					w.state = old.State()
					require.NoError(w, w.Close(w.Context()))
					w.start()
					w.app.JID = juliet + "/" + resource
					test(w)
				})
			})
		}
	}
}

// openApp opens a session with stream management, and enables push.
func (w lateWorld) openApp() *pushhost.Session {
	s := w.Open(w.app)
	s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	require.Nil(w, s.FromClient(enable("phone")).Refusal)
	return s
}

// continueStored continues the session from before the restart.
func (w lateWorld) continueStored(queue ...pushhost.Element) *pushhost.Session {
	return w.continuePhone(w.state, 0, append([]pushhost.Element{}, queue...)...)
}

// line lets the room send a line to the app's new session.
func (w lateWorld) line(id string, s *pushhost.Session) {
	m := el(`<message type="groupchat" from="%s/romeo" to="%s" id="%s"><body>Hi</body></message>`,
		room, w.app.JID, id)
	w.Message(juliet, "", m)
	s.ToClient(m)
}

func TestLateSessionLeavesOpenAppQuiet(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		live := w.openApp()
		join(live, "juliet")
		stored := w.continueStored()
		require.Empty(w, raised[push.SessionClose](w.world))
		w.chat("1", live, stored)
		w.line("2", live)
		live.FromClient(ack(3))
		time.Sleep(time.Minute)
		w.want()

		stored.Close()
		w.chat("3", live)
		live.FromClient(ack(4))
		time.Sleep(time.Minute)
		w.want()
		live.Disconnected()
		w.chat("4", live)
		w.want("phone")
	})
}

// For the remaining case, see TestLateSleeperWithOtherResourceIsQuiet.
func TestLateSessionRingsForItsQueue(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		live := w.openApp()
		stored := w.continueStored(alertOfBot("Door open"))
		if w.wasConnected || w.app.JID == juliet+"/phone" {
			w.want("phone")
		}
		w.chat("1", live, stored)
		live.FromClient(ack(1))
		time.Sleep(time.Minute)
		w.want()
	})
}

// The phone has rung, and its app has fetched the message with another
// resource. The new process knows nothing of the ring, as after a kill.
func TestLateSleeperWithOtherResourceIsQuiet(t *testing.T) {
	inWorld(t, push.Config{Store: double.WithoutKeeper()}, func(base *world) {
		w := lateWorld{world: base, app: pushhost.Client{JID: juliet + "/phone", ID: "app"}}
		old := w.openApp()
		old.Disconnected()
		m := w.chat("1", old)
		w.want("phone")
		w.state = old.State()
		require.NoError(w, w.Close(w.Context()))
		w.start()

		w.app.JID = juliet + "/new"
		live := w.openApp()
		live.ToClient(result("", "1", m))
		live.FromClient(ack(1))
		w.continueStored(m)
		time.Sleep(time.Minute)
		w.want()
	})
}

func TestLateSessionSilencesNoRoom(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		asleep := w.openApp()
		join(asleep, "juliet")
		asleep.Disconnected()
		stored := w.continueStored()
		w.line("1", asleep)
		w.want("phone")
		stored.Close()
		w.line("2", asleep)
		w.want("phone")
	})
}

// The new login has stopped answering, so it is no open app.
func TestLateSessionPrefersNoDeadConnection(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		dead := w.openApp()
		w.chat("1", dead)
		time.Sleep(time.Minute)
		w.want("phone")
		w.continueStored()
		require.Empty(w, raised[push.HibernationEnd](w.world))
		w.chat("2", dead)
		w.want("phone")
	})
}

func TestLateSessionIsResumed(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		other := w.openApp()
		stored := w.continueStored()
		stored.Resumed(0)
		other.Close()
		w.wantExactCount(stored, 0)
	})
}

// A third login inherits what the second lacks, and ends all with its JID.
func TestLateSessionHidesNoQueue(t *testing.T) {
	inLateWorld(t, func(w lateWorld) {
		second := w.openApp()
		w.chat("1", second)
		stored := w.continueStored()
		third := w.openApp()
		require.Nil(w, second.State())
		require.Equal(w, w.app.JID == juliet+"/phone", stored.State() == nil)
		second.Close()
		stored.Close()
		w.want()
		third.Disconnected()
		w.want("phone")
	})
}

func TestMovedSleeperLeavesOpenAppQuiet(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		old := w.phone("phone")
		old.Disconnected()
		state := old.Move()
		live := w.phone("phone")
		w.chat("1", live, w.continuePhone(state, 0))
		live.FromClient(ack(1))
		time.Sleep(time.Minute)
		w.want()
	})
}

func TestLateSessionMakesRoomAtTheLimit(t *testing.T) {
	inCluster(t, func(w *world) {
		state := w.login("phone").Move()
		oldest := w.login("laptop")
		w.login("phone")
		for i := range 126 {
			w.login(fmt.Sprint(i))
		}
		w.takeEvents()
		w.continuePhone(state, 0)
		closed := raised[push.SessionClose](w)
		require.Len(w, closed, 1)
		require.Equal(w, oldest.ID(), closed[0].Session)
	})
}

// The server has stored both sessions with the phone's JID, and continues them
// in either order.
func TestLateSessionHidesNoGreeting(t *testing.T) {
	for resumed := range 2 {
		inWorld(t, push.Config{}, func(w *world) {
			w.phone("tablet").Close()
			states := [][]byte{w.login("phone").State(), w.login("phone").State()}
			require.NoError(w, w.Close(w.Context()))
			w.start()
			var both []*pushhost.Session
			for _, state := range states {
				both = append(both, w.continuePhone(state, 0))
			}
			phone := both[resumed]
			phone.Resumed(0)
			join(phone, "juliet")
			m := el(`<message type="groupchat" from=%q to="%s/phone"><body>Hi</body></message>`,
				room, juliet)
			w.Message(juliet, "", m)
			phone.ToClient(m)
			w.want()
		})
	}
}

// The app logs in, and its stored session continues, before the registrations
// can be read.
func TestLateSessionWhileStoreIsDown(t *testing.T) {
	var isDown atomic.Bool
	store := double.NewStore(func(context.Context, string, string) error {
		if isDown.Load() {
			return errors.New("the database is down")
		}
		return nil
	})
	inWorld(t, push.Config{Store: store}, func(w *world) {
		state := w.phone("phone").State()
		require.NoError(w, w.Close(w.Context()))
		isDown.Store(true)
		w.start()
		live := w.login("phone")
		stored := w.continuePhone(state, 0)
		time.Sleep(time.Minute)
		isDown.Store(false)
		time.Sleep(time.Minute)
		w.chat("1", live, stored)
		live.FromClient(ack(1))
		time.Sleep(time.Minute)
		w.want()
		live.Disconnected()
		w.chat("2", live, stored)
		w.want("phone")
	})
}
