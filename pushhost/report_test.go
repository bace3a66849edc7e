package pushhost_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// takeEvents returns the events so far, and forgets them.
func (w *world) takeEvents() []push.Event {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	events := w.events
	w.events = nil
	return events
}

// idsIn returns the IDs of an event's stanzas. It marks held stanzas.
func idsIn(ev push.Event) (ids []string) {
	var stanzas []push.Stanza
	switch ev := ev.(type) {
	case push.Acknowledged:
		return ev.IDs
	case push.ArchiveAdded:
		return []string{ev.Stanza.ID}
	case push.RoomMessage:
		return []string{ev.Stanza.ID}
	case push.Offline:
		return []string{ev.Stanza.ID}
	case push.StanzaQueued:
		return []string{ev.Stanza.ID}
	case push.AckDelayed:
		stanzas = ev.Stanzas
	case push.HibernationStart:
		stanzas = ev.Stanzas
	}
	for _, st := range stanzas {
		if st.Held {
			st.ID += "(held)"
		}
		ids = append(ids, st.ID)
	}
	return ids
}

// takeIDs returns the IDs of the stanzas in the events so far, and forgets the
// events.
func (w *world) takeIDs() (ids []string) {
	for _, ev := range w.takeEvents() {
		ids = append(ids, idsIn(ev)...)
	}
	return ids
}

// wantReports checks the events about the stanzas of sessions since the last
// call. Each is written as its type and its IDs, such as "AckDelayed 1 2". The
// room's address is left out of the IDs.
func (w *world) wantReports(want ...string) {
	w.Helper()
	var got []string
	for _, ev := range w.takeEvents() {
		if ids := idsIn(ev); len(ids) > 0 && ev.Subject().ID != "" {
			name := strings.TrimPrefix(fmt.Sprintf("%T", ev), "push.")
			list := strings.ReplaceAll(strings.Join(ids, " "), room+"#", "")
			got = append(got, name+" "+list)
		}
	}
	require.Equal(w, want, got)
}

// withChild returns a message with one more child.
func withChild(m pushhost.XML, child string) pushhost.XML {
	return el("%s%s</message>", strings.TrimSuffix(string(m), "</message>"), child)
}

const (
	serverDelay  = `<delay xmlns="urn:xmpp:delay" stamp="1999-01-01T00:00:00Z"/>`
	parisRequest = `<presence type="subscribe" from="paris@example.net"/>`
)

// An acknowledgement withdraws a pending notification only if both events have
// the same ID. That also holds for a stanza without an ID of its own.
func TestUnreachableClientsStanzasAreReportedOnce(t *testing.T) {
	for event, lose := range map[string]func(*pushhost.Session){
		"StanzaQueued": (*pushhost.Session).Disconnected,
		"AckDelayed":   func(*pushhost.Session) { time.Sleep(time.Minute) },
	} {
		inCluster(t, func(w *world) {
			s := w.login("phone")
			w.chat("1", s)
			lose(s)
			w.takeEvents()
			s.ToClient(el(parisRequest))
			events := w.takeEvents()
			require.Len(w, events, 1)
			require.Equal(w, "push."+event, fmt.Sprintf("%T", events[0]))
			id := idsIn(events[0])[0]
			require.NotEmpty(w, id)
			w.chat("2", s)
			w.wantReports(event + " 2")
			s.Resumed(3)
			w.wantReports("Acknowledged 1 " + id + " 2")
		})
	}
}

// The Engine learns of an acknowledgement if the message may already have a
// pending notification. Other acknowledgements cost no event.
func TestAcknowledgementsThatReachTheEngine(t *testing.T) {
	archived := pushhost.XML(pushhost.AddStanzaID(alertOfBot("Hi"), juliet, "1"))
	composing := el(`<message from="romeo@example.net/a">` +
		`<composing xmlns="http://jabber.org/protocol/chatstates"/></message>`)
	for name, c := range map[string]struct {
		before, missed func(*world, *pushhost.Session) // before and after the login
		sent           pushhost.XML
		want           []string
	}{
		"ordinary": {sent: archived},
		"delayed":  {sent: withChild(archived, serverDelay), want: []string{"Acknowledged 1"}},
		"unknown":  {sent: withChild(alertOfBot("Hi"), serverDelay)},
		"harmless": {sent: pushhost.AddStanzaID(withChild(composing, serverDelay), juliet, "1")},
		"from an ended session": {
			before: func(_ *world, laptop *pushhost.Session) {
				laptop.ToClient(archived)
				laptop.Close()
			},
			sent: archived, want: []string{"Acknowledged 1"},
		},
		"from offline storage": {
			before: func(w *world, _ *pushhost.Session) { w.Offline(juliet, w.chat("1")) },
			sent:   archived, want: []string{"Acknowledged 1"},
		},
		"stored instead of delivered": {
			missed: func(w *world, _ *pushhost.Session) {
				w.Offline(juliet, w.chat("1"))
				time.Sleep(time.Hour)
			},
			sent: archived, want: []string{"Acknowledged 1"},
		},
		"missed before a resumption": {
			missed: func(w *world, s *pushhost.Session) {
				w.chat("1")
				s.Disconnected()
				s.Resumed(0)
			},
			sent: archived, want: []string{"Acknowledged 1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				if c.before != nil {
					c.before(w, w.login("laptop"))
				}
				s := w.login("phone")
				if c.missed != nil {
					c.missed(w, s)
				}
				w.takeEvents()
				s.ToClient(c.sent)
				s.FromClient(ack(1))
				w.wantReports(c.want...)
			})
		})
	}
}

// A room's history notifies nobody, whenever the connection is lost.
func TestHistoryInTheQueue(t *testing.T) {
	for _, delayedBy := range []string{room, "romeo@example.net/a"} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			join(s, "juliet")
			send := func(id string) {
				m := el(`<message type="groupchat" from="%s/romeo" to="%s/phone" id="%s">`+
					`<body>Hi</body><delay xmlns="urn:xmpp:delay" from="%s" `+
					`stamp="1999-01-01T00:00:00Z"/></message>`, room, juliet, id, delayedBy)
				w.Message(juliet, "", m)
				s.ToClient(m)
			}
			send("1")
			s.Disconnected()
			send("2")
			w.want()
		})
	}
}

// The connection is lost while the server answers an archive query. A result
// matters only if the session has missed its message.
func TestResultsForADisconnectedClient(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		s.ToClient(result("", "old", alertOfBot("Hi")))
		w.wantReports()
		s.ToClient(result("", "1", w.chat("1")))
		queued := raised[push.StanzaQueued](w)
		require.Len(w, queued, 1)
		require.False(w, queued[0].Stanza.History)
		w.want("phone")
	})
}
