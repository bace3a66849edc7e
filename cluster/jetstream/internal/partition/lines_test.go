package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	parts "github.com/xmpp-push/push/internal/wire/message"
)

// This file tests a room's lines that several nodes report. Juliet's phone is
// on node b, and her laptop on node a.

const verona = "verona@rooms.example.net"

// A lineReport describes what a node reports of a line.
type lineReport struct {
	client      string // that has joined the room on the node, or ""
	nick        string // of that client
	author      string
	id, payload string
	info        push.ChatInfo // from the server
}

// event returns the line as the log has it.
func (r lineReport) event(t *testing.T) push.RoomMessage {
	ev := push.RoomMessage{Account: julietsPhone.Account}
	ev.Stanza = parsed(t, "groupchat", verona+"/"+r.author, r.id, r.payload)
	r.info.Nick = r.nick
	ev.Stanza.Info = &r.info
	if r.client != "" {
		ev.Joined = []string{r.client}
	}
	return NewLocal().Redact(ev, &push.Policy{}).(push.RoomMessage)
}

// lineOn returns Romeo's text from the node of one of Juliet's clients.
func lineOn(t *testing.T, client, id, text string) push.RoomMessage {
	r := lineReport{client: client, nick: "juliet", author: "romeo", id: id, payload: body(text)}
	return r.event(t)
}

func body(text string) string { return "<body>" + text + "</body>" }

func TestLineWaitsForNodeOfPhone(t *testing.T) {
	const mention = "juliet: lunch?"
	inRoom := lineOn(t, "phone", "m", mention)
	on := func(node Origin, events ...push.Event) func(*story) {
		return func(s *story) { s.happens(node, events...) }
	}
	asHistory := inRoom
	asHistory.Stanza.History = true
	answer := lineReport{client: "laptop", nick: "juliet", author: "juliet", id: "own", payload: body("Yes")}
	otherNick := lineReport{client: "phone", nick: "jule", author: "romeo", id: "m", payload: body(mention)}
	lost := push.HibernationStart{Session: julietsPhone, Stanzas: []push.Stanza{inRoom.Stanza}}
	for name, c := range map[string]struct {
		then          func(*story)
		atOnce, later int
	}{
		"in the room":      {on(nodeB, inRoom), 0, 0},
		"another nickname": {on(nodeB, otherNick.event(t)), 0, 0},
		"outside":          {on(nodeB), 0, 1},
		"another line":     {on(nodeB, lineOn(t, "phone", "n", mention)), 0, 1},
		"as history":       {on(nodeB, asHistory), 0, 1},
		"snapshot":         {(*story).takeOver, 0, 1},
		"snapshot, in the room": {func(s *story) {
			s.takeOver()
			s.happens(nodeB, inRoom)
		}, 0, 0},
		"read":            {on(nodeA, push.Displayed{Account: julietsPhone.Account, Chat: verona}), 0, 0},
		"answered":        {on(nodeA, answer.event(t)), 0, 0},
		"logs out":        {on(nodeB, push.SessionClose{Session: julietsPhone}), 1, 0},
		"connection lost": {on(nodeB, inRoom, lost), 1, 0},
		"in the room, and its node dies": {func(s *story) {
			s.happens(nodeB, inRoom)
			s.Down(nodeB, time.Time{}, s.now, new(Out))
		}, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t)
			s.happens(nodeA, lineOn(t, "laptop", "m", mention))
			require.Equal(t, []push.Reason{push.ReasonAwaitingNode}, s.reasons)
			require.Zero(t, s.alerts(0))
			c.then(s)
			assert.Equal(t, c.atOnce, s.alerts(0), "at once")
			assert.Equal(t, c.later, s.alerts(timing.OtherReport), "later")
			assert.Zero(t, s.alerts(time.Minute))
		})
	}
}

func TestNodeOfPhoneReportsFirst(t *testing.T) {
	correction := body("juliet!") + `<replace xmlns="urn:xmpp:message-correct:0" id="0"/>`
	for _, payload := range []string{body("juliet!"), correction} {
		for _, idPrefix := range []string{"", parts.ChosenIDPrefix} {
			s := newStory(t)
			for i, client := range []string{"phone", "laptop"} {
				r := lineReport{client: client, nick: "juliet", author: "romeo", id: "m", payload: payload}
				ev := r.event(t)
				if idPrefix != "" { // the room adds no stanza-ids
					ev.Stanza.ID = idPrefix + client
				}
				s.happens([]Origin{nodeB, nodeA}[i], ev)
				s.takeOver()
			}
			assert.Equal(t, []push.Reason{push.ReasonLive, push.ReasonOtherSession}, s.reasons)
			assert.Zero(t, s.alerts(time.Minute))
		}
	}
}

// The sleeping phone is "jule" in a channel, and the laptop is "juliet".
func TestMentionOfOtherNickname(t *testing.T) {
	r := lineReport{client: "phone", nick: "jule", author: "romeo", id: "m", payload: body("juliet!")}
	r.info.Public = push.FactYes
	ofPhone := r.event(t)
	r.client = "laptop"
	r.nick = "juliet"
	ofLaptop := r.event(t)
	for _, isLaptopFirst := range []bool{false, true} {
		s := newStory(t)
		s.happens(nodeB, push.HibernationStart{Session: julietsPhone, InRoom: push.FactYes})
		if isLaptopFirst {
			s.happens(nodeA, ofLaptop)
		}
		s.happens(nodeB, ofPhone, queued(ofPhone.Stanza))
		if !isLaptopFirst {
			s.happens(nodeA, ofLaptop)
		}
		assert.Equal(t, 1, s.alerts(time.Minute), isLaptopFirst)
	}
}

// The server lists a further nickname, but only in the Info of the message.
func TestCopyInheritsMention(t *testing.T) {
	r := lineReport{client: "phone", nick: "jule", author: "romeo", id: "m", payload: body("juliet!")}
	sent := r.event(t).Stanza
	r.info = push.ChatInfo{Public: push.FactYes, Nicks: []string{"juliet"}}
	s := newSleepingStory(t)
	s.happens(nodeB, r.event(t), queued(sent))
	assert.Equal(t, 1, s.alerts(0))
}

// The phone has logged out. A node without her clients reports the copy to her
// bare JID, and does not know her nickname.
func TestLineFromNodeWithoutClient(t *testing.T) {
	laptop := push.SessionID{Account: julietsPhone.Account, ID: "laptop"}
	for _, c := range []struct {
		author, text string
		alerts       int
	}{{"juliet", "Hi", 0}, {"romeo", "Hi", 0}, {"romeo", "juliet!", 1}} {
		for _, isBareFirst := range []bool{false, true} {
			s := newStory(t)
			s.happens(nodeB, push.SessionClose{Session: julietsPhone})
			s.happens(nodeA, push.SessionRestored{Session: laptop, InRoom: push.FactYes})
			r := lineReport{author: c.author, id: "m", payload: body(c.text)}
			r.info.Public = push.FactYes
			bare := r.event(t)
			r.client = "laptop"
			r.nick = "juliet"
			if isBareFirst {
				s.happens(nodeB, bare)
			}
			s.happens(nodeA, r.event(t))
			if !isBareFirst {
				s.happens(nodeB, bare)
			}
			assert.Equal(t, c.alerts, s.alerts(0), "%v %v", c, isBareFirst)
			assert.Zero(t, s.alerts(time.Minute))
		}
	}
}

// Juliet writes on her laptop, and a bot answers at once. Each node reports both
// lines together.
func TestOwnLineReadsNoAnswer(t *testing.T) {
	laptop := push.SessionID{Account: julietsPhone.Account, ID: "laptop"}
	lines := func(client, nick string) []push.Event {
		own := lineReport{client: client, nick: nick, author: "juliet", id: "1", payload: body("!time")}
		answer := lineReport{client: client, nick: nick, author: "bot", id: "2", payload: body("juliet: 9")}
		return []push.Event{own.event(t), answer.event(t)}
	}
	for name, c := range map[string]struct {
		isLoggedOut bool
		onNodeB     []push.Event
		alerts      int
	}{
		"copies to the bare JID": {true, lines("", ""), 1},
		"a desktop in the room":  {true, lines("desktop", "juliet"), 1},
		"the phone outside":      {false, lines("", ""), 1},
		"the phone in the room":  {false, lines("phone", "juliet"), 0},
	} {
		for _, isLaptopFirst := range []bool{false, true} {
			s := newStory(t)
			s.happens(nodeA, push.SessionRestored{Session: laptop, InRoom: push.FactYes})
			if c.isLoggedOut {
				s.happens(nodeB, push.SessionClose{Session: julietsPhone})
			}
			if isLaptopFirst {
				s.happens(nodeA, lines("laptop", "juliet")...)
			}
			s.happens(nodeB, c.onNodeB...)
			if !isLaptopFirst {
				s.happens(nodeA, lines("laptop", "juliet")...)
			}
			assert.Equal(t, c.alerts, s.alerts(time.Minute), "%s, %v", name, isLaptopFirst)
		}
	}
}

// Only the laptop's node can know that the line is her own.
func TestOwnLineReadsRoom(t *testing.T) {
	s := newStory(t)
	laptop := push.SessionID{Account: julietsPhone.Account, ID: "laptop"}
	s.happens(nodeB, push.SessionClose{Session: julietsPhone})
	s.happens(nodeA, push.SessionRestored{Session: laptop, InRoom: push.FactYes})
	s.happens(nodeA, lineOn(t, "laptop", "1", "juliet: lunch?"))
	own := lineReport{author: "juliet", id: "2", payload: body("Yes")}
	s.happens(nodeB, own.event(t))
	own.client = "laptop"
	own.nick = "juliet"
	s.happens(nodeA, own.event(t))
	assert.Zero(t, s.alerts(time.Minute))
}

func TestSleepingPhoneOutsideRoomsRingsAtOnce(t *testing.T) {
	s := newSleepingStory(t)
	s.happens(nodeA, lineOn(t, "laptop", "m", "juliet!"))
	assert.Equal(t, 1, s.alerts(0))
}

func TestGroupCallWaitsHalfASecond(t *testing.T) {
	const invitation = `<invite xmlns="urn:xmpp:call-invites:0">` +
		`<external uri="https://meet.example.net/v"/></invite>`
	s := newStory(t)
	r := lineReport{client: "laptop", nick: "juliet", author: "romeo", id: "c", payload: invitation}
	s.happens(nodeA, r.event(t))
	assert.Equal(t, 1, s.alerts(500*time.Millisecond))
}

func TestCorrectedMentionAlertsOnce(t *testing.T) {
	s := newStory(t)
	s.happens(nodeA, lineOn(t, "laptop", "1", "juliet: lnch?"))
	require.Zero(t, s.alerts(time.Second))
	correction := body("juliet: lunch?") + `<replace xmlns="urn:xmpp:message-correct:0" id="1"/>`
	r := lineReport{client: "laptop", nick: "juliet", author: "romeo", id: "2", payload: correction}
	s.happens(nodeA, r.event(t))
	assert.Equal(t, 1, s.alerts(time.Minute))
}
