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
			require.Empty(t, l.Overlooked(nextLogin.Account, true), "it knows no registration")

			l.Register(nextLogin.Account, true, 1)
			s.happens(nodeA, l.Overlooked(nextLogin.Account, true)...)
			sessions := s.Inspect(nextLogin.Account).Sessions
			require.Len(t, sessions, 1)
			assert.True(t, sessions[0].IsBound)
			assert.True(t, sessions[0].Extended)
			assert.Empty(t, l.Overlooked(nextLogin.Account, true))
		})
	}
}

// A session is older than a registration, unless its node was behind both when
// the session began and when the registration arrives. An older session must
// not take the registration from its device's new one.
func TestNotOverlooked(t *testing.T) {
	for name, behind := range map[string]struct{ atLogin, later bool }{
		"caught up":   {atLogin: true},
		"fell behind": {later: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := NewLocal()
			l.Events(beginnings["opened"], behind.atLogin)
			l.Events(beginnings["restored"], true) // as pushhost does after a failure
			alert := push.AckDelayed{Session: nextLogin, Stanzas: []push.Stanza{fromRomeo("m1").Stanza}}
			require.Empty(t, l.Events(alert, behind.later))

			s := newStory(t)
			l.Register(nextLogin.Account, true, 1)
			require.Empty(t, l.Overlooked(nextLogin.Account, behind.later))
			require.Empty(t, l.Overlooked(nextLogin.Account, true), "at a further change")
			s.happens(nodeA, l.Events(alert, behind.later)...)
			sessions := s.Inspect(nextLogin.Account).Sessions
			assert.True(t, findSession(sessions, julietsPhone.ID).IsBound)
		})
	}
}

// Each node is behind while its clients come back after a restart. Their
// sessions stay out of the log if they have neither push nor an alert.
func TestQuietSessionStaysLocalWhileBehind(t *testing.T) {
	presence := []push.Stanza{{ID: "p1", Kind: push.KindPresence}}
	for how, login := range beginnings {
		l := NewLocal()
		for _, ev := range []push.Event{
			login,
			push.SessionPresence{Session: nextLogin, Away: true},
			push.AckDelayed{Session: nextLogin, Stanzas: presence},
			push.HibernationStart{Session: nextLogin, Stanzas: presence},
			push.StanzaQueued{Session: nextLogin, Stanza: presence[0]},
			push.HibernationEnd{Session: nextLogin},
		} {
			assert.Empty(t, l.Events(ev, true), "%s, %s", how, ev.Name())
		}
	}
}
