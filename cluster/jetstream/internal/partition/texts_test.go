package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// The log of an earlier run has whole stanzas. A snapshot drops their texts,
// and the next owner still knows which of them mention the user.
func TestSnapshotDropsEarlierTexts(t *testing.T) {
	for _, includeBody := range []bool{false, true} {
		s := newStory(t)
		s.policy.IncludeBody = includeBody
		room := wishes.Room{
			Room: "verona@rooms.example.net", Allow: wishes.RoomMentioned, Nick: "Jule",
		}
		s.happens(nodeB, push.PushEnable{
			Session: julietsPhone, Service: "push.example.net",
			Wishes: &wishes.Wishes{Groupchat: true, Rooms: []wishes.Room{room}},
		})
		for _, name := range []string{"Jule", "Nurse"} {
			ev := fromRoom(name, "phone")
			ev.Stanza.Body = "the hint"
			ev.Stanza.XML = "<private/>"
			ev.Stanza.Details.Hidden = "this is private, " + name
			s.happens(nodeA, ev)
		}
		assert.NotContains(t, string(s.snapshot()), "private")
		if includeBody {
			assert.Contains(t, string(s.snapshot()), "the hint")
		}
		s.takeOver() // without IncludeBody
		assert.NotContains(t, string(s.snapshot()), "the hint")
		s.takeOver()
		var out Out
		s.Down(nodeB, time.Time{}, s.now, &out)
		s.collect(&out)
		assert.Equal(t, []string{"Jule"}, s.notified)
	}
}

// A user switches push off, and then deletes her account. The log knows her
// session, so it needs the removal although she has no registration.
func TestRemovalEndsAnnouncedSessions(t *testing.T) {
	account := julietsPhone.Account
	removed := push.AccountRemoved{Account: account}
	l := NewLocal()
	l.Register(account, true, 1)
	l.Events(push.SessionOpen{Session: julietsPhone}, false)
	l.Register(account, false, 2)
	assert.Equal(t, []push.Event{removed}, l.Events(removed, false))

	l.Events(push.SessionOpen{Session: julietsPhone}, false)
	assert.Empty(t, l.Events(removed, false), "the log does not know this session")
}
