package pushhttp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the filter of a user's page.

// Without the script, the form sends no zone.
func TestFilterOfAnotherZoneIsShownInUTC(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		s.write()
		page := s.get(pageURL("account", "jid", juliet, "tz", "330",
			"from", "2000-01-01T05:30", "to", "2000-01-01T05:40")).Body.String()
		assert.Contains(s.t, page, "stanza=m1")
		assert.Contains(s.t, page, `name="from" value="2000-01-01T00:00:00"`)
		assert.Contains(s.t, page, `name="to" value="2000-01-01T00:10:00"`)
		assert.NotContains(s.t, page, "tz=")
	})
}

// The tablet misses a typing notice, and the phone needs a second try.
func TestRowsWithProblemsAreMarked(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "tablet", errLost)
		typing := push.Stanza{ID: "typing", Kind: push.KindMessage}
		s.raise(push.Offline{Account: juliet, Stanza: typing})
		s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Service: appServer})
		s.enable(juliet, phone)
		s.replies.set(phone.Node, errOverloaded)
		s.storeOffline("retried", juliet, time.Millisecond)
		s.replies.set(phone.Node, nil)
		time.Sleep(time.Minute)
		s.write()

		var marked []bool
		page := s.get(userPage + "&only=silent").Body.String()
		for _, row := range strings.Split(page, `class="message `)[1:] {
			marked = append(marked, strings.Contains(row, `class="mark bad`))
		}
		assert.Equal(s.t, []bool{false, true, false, true}, marked)
		s.shows(userPage, "alert accepted, a try failed")
	})
}

// The user's latest problem only follows from the one that the operator seeks.
func TestSearchOfUsersFindsEarlierProblem(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: phone})
		s.write()
		s.shows("accounts?only=trouble&q=item-not-found", juliet, "no device")
		s.lacks("accounts?only=trouble&q=forbidden", juliet)
	})
}

// Juliet answers on her laptop. The copy wakes her phone, which can then remove
// its alert. She also writes in a room.
func TestFilterNotNotifiedOmitsOwnMessages(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		c := s.sleepInRoom()
		s.login("laptop", "")
		c.ToClient(pushhost.XML(`<message type="chat" from="romeo@example.net/orchard">
			<body>Hi</body></message>`))
		time.Sleep(time.Minute)
		reply := pushhost.AddStanzaID(fmt.Appendf(nil, `<message xmlns="jabber:client"
			type="chat" from="%s/laptop" to="romeo@example.net"><body>Hi</body></message>`,
			juliet), juliet, "own")
		s.host.Message(juliet, "own", pushhost.XML(reply))
		c.ToClient(pushhost.XML(fmt.Sprintf(`<message type="chat" from="%s" to="%[1]s/phone">
			<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">%s</forwarded>
			</sent></message>`, juliet, reply)))
		time.Sleep(5 * time.Minute)
		s.shows(pageURL("story", "jid", juliet, "stanza", "own"), "wake-up")
		c.ToClient(pushhost.XML(`<message type="groupchat" from="ball@rooms.example.net/Juliet">
			<body>Hi</body></message>`))
		time.Sleep(time.Minute)
		s.shows(userPage, "from ball@rooms.example.net/Juliet")

		var list struct {
			Messages []struct{ ID string }
			Events   []struct{ Stanzas []struct{ ID, From string } }
		}
		s.data(userPage+"&only=untold", &list)
		assert.Empty(s.t, list.Messages)
		s.data(userPage+"&only=untold&view=events", &list)
		assert.NotRegexp(s.t, "own|/Juliet", fmt.Sprint(list.Events))
	})
}

// The phone's connection dies unnoticed. The server waits for its
// acknowledgement on purpose, and then notifies it at once.
func TestWaitForAcknowledgementIsNoProblem(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		c := s.login("phone", "token")
		manageStream(c)
		s.write(c)
		s.shows(userPage, "30 s late")
		s.lacks(userPage, "was with the", "problem is with the")
		s.lacks("accounts?only=trouble", juliet)
	})
}

// The server has no timeout for acknowledgements, and only notices after a
// quarter of an hour that the phone's connection is dead.
func TestLongWaitForConnectionIsProblem(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.host.AckTimeout = -1
		c := s.login("phone", "token")
		manageStream(c)
		s.write(c)
		time.Sleep(14 * time.Minute)
		c.Disconnected()
		time.Sleep(time.Minute)
		s.shows(userPage, "15 min late")
		s.shows("accounts?only=trouble", juliet)
	})
}

// The list only looks for the problems of the users that it shows.
func TestSecondPageOfUsersHasProblems(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.write()
		for i := range listRows {
			s.enable(fmt.Sprint("user", i, "@example.com"), phone)
		}
		s.shows(fmt.Sprint("accounts?from=", listRows), juliet, "no device")
		s.shows("accounts?only=trouble", juliet)
		s.shows("accounts?q=missed", juliet)
	})
}

func TestUnknownSessionIsNotCalledNoDevice(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.enable(juliet, phone)
		id := push.SessionID{Account: juliet, ID: "never opened"}
		s.raise(push.StanzaQueued{Session: id, Stanza: chat("m1", juliet)})
		s.shows("accounts", "missed: "+MarkUndecided.Label())
	})
}
