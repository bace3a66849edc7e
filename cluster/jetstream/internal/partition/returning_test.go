package partition

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the sessions of a node that comes back.

func TestNewestSessionStaysBound(t *testing.T) {
	for name, c := range map[string]struct{ steps, bound string }{
		"login elsewhere":        {"login a1, down a, login b1, back a", "b1"},
		"the new one sleeps":     {"login a1, down a, login b1, sleep b1, back a", "b1"},
		"event before return":    {"login a1, down a, login b1, sleep a1, back a", "b1"},
		"the new one ends":       {"login a1, down a, login b1, back a, close b1", "a1"},
		"a tab has visited":      {"login a1, down a, login b1, close b1, back a", "a1"},
		"the old one resumes":    {"login a1, sleep a1, down a, login b1, back a, resume a1", "a1"},
		"an older one resumes":   {"login b1, sleep b1, login a1, down a, resume b1, back a", "b1"},
		"an older one stood in":  {"login b1, login a1, down a, back a", "a1"},
		"the stand-in resumes":   {"login b1, login a1, down a, sleep b1, resume b1, back a", "b1"},
		"it stood in at night":   {"login b1, login a1, sleep a1, down a, back a", "a1"},
		"its stand-in was lost":  {"login b1, login a1, down a, down b, back a, back b", "a1"},
		"both nodes were lost":   {"login a1, down a, login b1, down b, back b, back a", "b1"},
		"two tabs":               {"login a2, login a1, down a, back a", "a1"},
		"the newer tab ends":     {"login a1, login a2, back a, close a2", "a1"},
		"it ends while lost":     {"login a1, login a2, down a, unlogged close a2, back a", "a1"},
		"it ends meanwhile":      {"login a1, login b1, down a, close b1, back a", "a1"},
		"the older one was lost": {"login a1, login b1, down a, back a, close b1", "a1"},
		"three tabs":             {"login b1, login a1, login b2, down a, back a, close b2", "a1"},
		"older than push":        {"open a1, login b1, busy a1, back a", "b1"},
		"older, and both lost":   {"open a1, login a2, busy a1, down a, back a", "a2"},

		"two logins in an outage": {
			"login b1, down a, unlogged open a2, unlogged open a1, back a", "a1",
		},
		"an ID is used again": {
			"login b1, down a, unlogged open a1, unlogged open a2, unlogged open a1, back a", "a1",
		},
		"the older of them is repaired": {
			"login b1, down a, unlogged open a1, unlogged open a2, repair a1, back a", "a2",
		},
		"it sleeps, and the newest ends": {
			"login a1, login b1, login a2, down b, unlogged sleep b1, close a2, back b", "a1",
		},
		"it ends, and the older one sleeps": {
			"login a1, down a, login b1, back a, down a, close b1, unlogged sleep a1, back a", "a1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newOutageStory(t)
			for _, steps := range []string{c.steps, "down a, back a", "down b, back b"} {
				s.play(steps)
				require.Equal(t, c.bound, s.bound().ID, "after %s", steps)
			}
			s.play("sleep " + c.bound + ", text " + c.bound)
			assert.Len(t, s.notified, 1)
		})
	}
}

// An alert must not end the extension of a session that is in a room.
func TestRoomOutlastsNode(t *testing.T) {
	for steps, isExtended := range map[string]bool{
		"sleep a1, down a, back a":                          false,
		"sleep-in-room a1, down a, back a, down a, back a":  true,
		"sleep a1, line a1, back a":                         true,
		"sleep a1, line a1, down a, back a, down a, back a": true,
		"sleep a1, unlogged sleep-in-room a1, back a":       true,
	} {
		s := newOutageStory(t)
		s.play("login a1, " + steps + ", text a1")
		require.Positive(t, s.publish(), steps)
		assert.Equal(t, isExtended, s.bound().Extended, steps)
	}
}

// A phone's session must be extended, or it soon leaves its rooms. A session
// that the phone has resumed or abandoned must not.
func TestSleepDuringOutage(t *testing.T) {
	for steps, want := range map[string][]string{
		"unlogged sleep a1":                                     {"a1"},
		"down a, unlogged sleep a1":                             {"a1"},
		"down a, unlogged sleep a1, repair a1":                  {"a1"},
		"sleep a1, unlogged resume a1, unlogged sleep a1":       {"a1"},
		"down a, unlogged sleep a1, unlogged resume a1":         nil,
		"down a, unlogged sleep a1, login b1":                   nil,
		"down a, unlogged open a2, unlogged sleep a2, login b1": nil,
	} {
		s := newOutageStory(t)
		s.play("login a1, " + steps + ", back a")
		var extended []string
		for _, session := range s.Inspect(julietsPhone.Account).Sessions {
			if session.Extended {
				extended = append(extended, session.ID)
			}
		}
		assert.Equal(t, want, extended, steps)
		assert.Equal(t, want != nil, s.bound().Hibernated, steps)
	}
}

// A host that sets HibernationStart.Until does not report the session's end.
func TestSessionWithUntilEndsAfterOutage(t *testing.T) {
	s := newOutageStory(t)
	s.play("login a1, down a")
	id := push.SessionID{Account: julietsPhone.Account, ID: "a1"}
	until := s.now.Add(time.Minute)
	s.nodes["a"].local.Events(push.HibernationStart{Session: id, Until: until}, false)
	s.play("back a")
	assert.True(t, s.bound().Hibernated)
	s.Advance(until.Add(time.Second), new(Out))
	assert.Empty(t, s.Inspect(id.Account).Sessions)
}

func TestPresenceOutlastsNode(t *testing.T) {
	for steps, isBusy := range map[string]bool{
		"down a, back a, down a, back a": true,
		"unlogged free a1, back a":       false,
		"sleep a1, move a1, back b":      true, // node b does not know the presence
	} {
		s := newOutageStory(t)
		s.play("login a1, busy a1, " + steps)
		assert.Equal(t, isBusy, s.bound().DoNotDisturb, steps)
	}
}

// The phone has logged in on node b without "do not disturb". Node a still has
// its former session.
func TestOldDoNotDisturb(t *testing.T) {
	for steps, alerts := range map[string]int{
		"down a, login b1, close b1, back a":                 1,
		"down a, login b1, back a, close b1":                 1,
		"login b1, down a, close b1, back a":                 1,
		"down a, login b1, close b1, back a, down a, back a": 1,
		"sleep a1, down a, login b1, close b1, back a":       1,
		"down a, login b1, close b1, hours a, back a":        1,

		"down a, back a": 0,
		"sleep a1, down a, login b1, close b1, back a, resume a1, busy a1": 0,
	} {
		s := newOutageStory(t)
		s.play("login a1, busy a1, " + steps + ", sleep a1, text a1")
		assert.Equal(t, alerts, s.alerts(time.Minute), steps)
	}
}

// Earlier versions store no number for a lost session.
func TestLostSessionOfEarlierVersion(t *testing.T) {
	for steps, bound := range map[string]string{"back a": "a1", "login b1, back a": "b1"} {
		s := newOutageStory(t)
		s.play("login a1, down a")
		s.account(julietsPhone.Account, false).lost[0].Claim = 0
		s.play(steps)
		assert.Equal(t, bound, s.bound().ID, steps)
	}
}

// outageStory is a story of one device's sessions on the nodes a and b. The
// name of a session begins with that of its node.
type outageStory struct {
	*story
	nodes map[string]*storyNode
}

type storyNode struct {
	origin Origin
	local  *Local
}

func newOutageStory(t *testing.T) *outageStory {
	return &outageStory{
		story: &story{State: New(&push.Policy{}, nil), t: t, now: at(0)},
		nodes: map[string]*storyNode{
			"a": {origin: nodeA, local: NewLocal()},
			"b": {origin: nodeB, local: NewLocal()},
		},
	}
}

// play plays steps that are separated by commas. The owner changes after each.
func (s *outageStory) play(steps string) {
	for step := range strings.SplitSeq(steps, ", ") {
		s.now = s.now.Add(time.Second)
		step, unlogged := strings.CutPrefix(step, "unlogged ")
		verb, name, _ := strings.Cut(step, " ")
		n := s.nodes[name[:1]]
		id := push.SessionID{Account: julietsPhone.Account, ID: name}
		switch {
		case verb == "down":
			s.Down(n.origin, s.now, s.now, new(Out))
		case verb == "hours":
			s.skip(2 * time.Hour)
		case verb == "back":
			n.origin.Incarnation++
			for _, ev := range n.local.Restored() {
				s.happens(n.origin, ev)
			}
			s.happens(n.origin, n.local.RestoredPresences()...)
			s.happens(n.origin, n.local.Unadvised()...)
		case verb == "repair": // as package pushhost tries it during an outage
			for _, ev := range n.local.Of(id.Account) {
				if ev.Session == id {
					n.local.Events(ev, false)
				}
			}
		case verb == "login":
			s.raise(n, eventOfStep("open", id))
			s.raise(n, push.PushEnable{Session: id, Service: "push.example.net"})
		case verb == "move":
			s.raise(s.nodes["b"], eventOfStep("resume", id))
		case unlogged:
			n.local.Events(eventOfStep(verb, id), false)
		default:
			s.raise(n, eventOfStep(verb, id))
		}
		s.takeOver()
	}
}

func eventOfStep(verb string, id push.SessionID) push.Event {
	return map[string]push.Event{
		"open":          push.SessionOpen{Session: id, JID: id.Account + "/phone"},
		"close":         push.SessionClose{Session: id},
		"sleep":         push.HibernationStart{Session: id, InRoom: push.FactNo},
		"sleep-in-room": push.HibernationStart{Session: id, InRoom: push.FactYes},
		"resume":        push.HibernationEnd{Session: id},
		"busy":          push.SessionPresence{Session: id, DoNotDisturb: true},
		"free":          push.SessionPresence{Session: id},
		"text":          push.StanzaQueued{Session: id, Stanza: fromRomeo("m1").Stanza},
		"line":          fromRoom("g1", id.ID),
	}[verb]
}

// raise passes an event to a node, and tells the nodes of the results.
func (s *outageStory) raise(n *storyNode, ev push.Event) {
	account := julietsPhone.Account
	s.happens(n.origin, n.local.Events(ev, false)...)
	for _, other := range s.nodes {
		other.local.Update(account, s.Registrations(account), s.Seq)
	}
	if bound := s.bound(); bound.Extended {
		id := push.SessionID{Account: account, ID: bound.ID}
		n.local.Advised(push.Advice{Session: id, Timeout: time.Hour})
	}
}

// bound returns the session that is bound to the registration, if there is one.
func (s *outageStory) bound() push.SessionStatus {
	for _, session := range s.Inspect(julietsPhone.Account).Sessions {
		if session.IsBound {
			return session
		}
	}
	return push.SessionStatus{}
}
