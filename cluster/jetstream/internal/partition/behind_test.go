package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the sessions of a node that is behind.

// nextLogin is the session of Juliet's phone on node a.
var nextLogin = push.SessionID{Account: julietsPhone.Account, ID: "next"}

// beginnings contains the ways in which nextLogin can begin.
var beginnings = map[string]push.Event{
	"opened":   push.SessionOpen{Session: nextLogin, JID: nextLogin.Account + "/phone"},
	"restored": push.SessionRestored{Session: nextLogin, JID: nextLogin.Account + "/phone"},
}

// Node a has missed the phone's registration. Yet the alerts of its session
// notify the phone.
func TestAlertWhileBehind(t *testing.T) {
	alert := []push.Stanza{fromRoom("m1").Stanza}
	lost := push.HibernationStart{Session: nextLogin}
	for name, events := range map[string][]push.Event{
		"queued":  {lost, push.StanzaQueued{Session: nextLogin, Stanza: alert[0]}},
		"delayed": {push.AckDelayed{Session: nextLogin, Stanzas: alert}},
		"lost":    {push.HibernationStart{Session: nextLogin, Stanzas: alert}},
	} {
		for how, login := range beginnings {
			t.Run(name+"/"+how, func(t *testing.T) {
				s, l := newStory(t), NewLocal()
				s.happens(nodeB, push.SessionClose{Session: julietsPhone})
				s.happens(nodeA, l.Events(login, true)...)
				for _, ev := range events {
					s.happens(nodeA, l.Events(ev, true)...)
				}
				assert.Equal(t, 1, s.alerts(time.Minute))

				// The log follows the session, even if pushhost has restored it.
				l.CaughtUp()
				s.happens(nodeA, l.Events(beginnings["restored"], false)...)
				s.happens(nodeA, l.Events(push.SessionClose{Session: nextLogin}, false)...)
				assert.Empty(t, s.Inspect(nextLogin.Account).Sessions)
			})
		}
	}
}

// When node a learns of the registration, its session gets it, and is extended.
func TestOverlooked(t *testing.T) {
	for how, login := range beginnings {
		t.Run(how, func(t *testing.T) {
			s, l := newStory(t), NewLocal()
			s.happens(nodeB, push.SessionClose{Session: julietsPhone})
			l.Events(login, true)
			l.Events(push.HibernationStart{Session: nextLogin}, true)
			require.Empty(t, l.Overlooked(nextLogin.Account), "it knows no registration")

			l.Register(nextLogin.Account, true, 1)
			s.happens(nodeA, l.Overlooked(nextLogin.Account)...)
			sessions := s.Inspect(nextLogin.Account).Sessions
			require.Len(t, sessions, 1)
			assert.True(t, sessions[0].IsBound)
			assert.True(t, sessions[0].Extended)
			assert.Empty(t, l.Overlooked(nextLogin.Account))
		})
	}
}

// An alert does not keep a session in a room from being extended.
func TestOverlookedIsExtendedAfterAlert(t *testing.T) {
	s, l := newStory(t), NewLocal()
	s.happens(nodeB, push.SessionClose{Session: julietsPhone})
	l.Events(beginnings["opened"], true)
	l.Events(push.HibernationStart{Session: nextLogin, InRoom: push.FactYes}, true)
	line := push.StanzaQueued{Session: nextLogin, Stanza: fromRoom("m1").Stanza}
	s.happens(nodeA, l.Events(line, true)...)
	require.Equal(t, 1, s.alerts(time.Minute))
	assert.True(t, s.Inspect(nextLogin.Account).Sessions[0].Extended)
}

// A session that is known to be older than the registration must not take it
// from its device's new session.
func TestNotOverlooked(t *testing.T) {
	login := beginnings["opened"]
	for name, before := range map[string]func(l *Local){
		"the node fell behind later": func(l *Local) { l.Events(login, false) },
		"the node has caught up": func(l *Local) {
			l.Events(login, true)
			l.CaughtUp()
		},
		"another session has enabled push": func(l *Local) {
			l.Events(login, true)
			l.Events(push.PushEnable{Session: julietsPhone}, true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := NewLocal()
			before(l)
			l.Events(beginnings["restored"], true) // as pushhost does after a failure
			alert := push.AckDelayed{Session: nextLogin, Stanzas: []push.Stanza{fromRomeo("m1").Stanza}}
			require.Empty(t, l.Events(alert, true))

			s := newStory(t)
			l.Register(nextLogin.Account, true, 1)
			require.Empty(t, l.Overlooked(nextLogin.Account))
			s.happens(nodeA, l.Events(alert, true)...)
			sessions := s.Inspect(nextLogin.Account).Sessions
			assert.True(t, findSession(sessions, julietsPhone.ID).IsBound)
		})
	}
}

// Each node is behind while its clients come back after a restart. Their
// sessions stay out of the log if they have neither push nor a new alert.
func TestQuietSessionStaysLocalWhileBehind(t *testing.T) {
	presence := []push.Stanza{{ID: "p1", Kind: push.KindPresence}}
	old := []push.Stanza{fromRomeo("m1").Stanza}
	for how, login := range beginnings {
		l := NewLocal()
		for _, ev := range []push.Event{
			login,
			push.SessionPresence{Session: nextLogin, Away: true},
			push.AckDelayed{Session: nextLogin, Stanzas: presence},
			push.HibernationStart{Session: nextLogin, Stanzas: presence},
			push.StanzaQueued{Session: nextLogin, Stanza: presence[0]},
			push.StanzaQueued{Session: nextLogin, Stanza: old[0], Restored: true},
			push.HibernationEnd{Session: nextLogin},
			push.HibernationStart{Session: nextLogin, Stanzas: old, Restored: true},
		} {
			assert.Empty(t, l.Events(ev, true), "%s, %s", how, ev.Name())
		}
	}
}
