package test

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file tests which of the archived stanzas become overdue.

// sleepingPhone is an account whose phone sleeps, with the current time.
type sleepingPhone struct {
	t       *testing.T
	account *Account
	now     time.Time
}

func newSleepingPhone(t *testing.T) *sleepingPhone {
	p := &sleepingPhone{t: t, account: NewAccount(juliet, nil, nil), now: newYear}
	for _, ev := range asleep {
		p.handle(ev)
	}
	return p
}

// handle handles an event, and returns Decision.Reason.
func (p *sleepingPhone) handle(ev Event) Reason {
	var d Decision
	p.account.Handle(ev, Facts{Now: p.now}, &d)
	return d.Reason
}

func (p *sleepingPhone) archive(stanzas ...Stanza) {
	for _, st := range stanzas {
		p.handle(ArchiveAdded{Account: juliet, Stanza: st})
	}
}

func (p *sleepingPhone) queue(stanzas ...Stanza) {
	for _, st := range stanzas {
		p.handle(StanzaQueued{Session: phoneSession, Stanza: st})
	}
}

func (p *sleepingPhone) wait(d time.Duration) { p.now = p.now.Add(d) }

// overdue waits for two seconds, handles the events that are overdue then, and
// returns their stanzas.
func (p *sleepingPhone) overdue() (stanzas []Stanza) {
	p.wait(2 * time.Second)
	for {
		ev, _ := p.account.Overdue(p.now)
		switch e := ev.(type) {
		case StanzaQueued:
			stanzas = append(stanzas, e.Stanza)
		case ArchiveAdded:
			stanzas = append(stanzas, e.Stanza)
		default:
			return stanzas
		}
		require.Less(p.t, len(stanzas), 10, "an event is overdue without end")
		p.handle(ev)
	}
}

// chatLine returns a text message from a user of example.net. The argument id
// is the host's ID for it, and messageID is the sender's.
func chatLine(user, id, messageID string) Stanza {
	return Stanza{
		ID: id, MessageID: messageID, From: user + "@example.net/home", To: juliet,
		Kind: KindMessage, Type: MessageChat, Class: ClassImportant, Content: ContentText,
	}
}

// TestOverdueSameStanza archives a stanza and queues one, in both orders. The
// archived stanza is overdue unless both can be the same.
func TestOverdueSameStanza(t *testing.T) {
	file := chatLine("romeo", "q", "")
	file.Content = ContentFile
	for _, c := range []struct {
		name             string
		archived, queued Stanza
		same             bool
	}{
		{"same ID of the host", chatLine("romeo", "a", "m1"), chatLine("romeo", "a", "m2"), true},
		{"same ID of the sender", chatLine("romeo", "a", "m1"), chatLine("romeo", "q", "m1"), true},
		{"no ID in the queue", chatLine("romeo", "a", "m1"), chatLine("romeo", "", ""), true},
		{"no ID in the archive", chatLine("romeo", "", ""), chatLine("romeo", "q", "m1"), true},
		{"other IDs", chatLine("romeo", "a", "m1"), chatLine("romeo", "q", "m2"), false},
		{"other sender", chatLine("romeo", "", ""), chatLine("nurse", "", ""), false},
		{"other content", chatLine("romeo", "a", ""), file, false},
		{"no sender", Stanza{ID: "a", Class: ClassImportant}, chatLine("romeo", "q", ""), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var want []Stanza
			if !c.same {
				want = []Stanza{c.archived}
			}
			p := newSleepingPhone(t)
			p.archive(c.archived)
			p.queue(c.queued)
			assert.Equal(t, want, p.overdue(), "archived first")

			p = newSleepingPhone(t)
			p.queue(c.queued)
			p.archive(c.archived)
			assert.Equal(t, want, p.overdue(), "queued first")
		})
	}
}

// TestOverdueAmongSeveral checks that each event of the host stands for one
// stanza, and for the right one.
func TestOverdueAmongSeveral(t *testing.T) {
	first := chatLine("romeo", "a1", "")
	second := chatLine("romeo", "a2", "")
	withoutID := chatLine("romeo", "", "")
	nurse := chatLine("nurse", "", "")

	t.Run("the second is queued", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first, second)
		p.queue(second)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("one is archived twice", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first, first)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("two have no ID", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(withoutID, withoutID)
		assert.Len(t, p.overdue(), 2)
	})
	t.Run("one of two is queued first", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID)
		p.archive(first, second)
		assert.Equal(t, []Stanza{second}, p.overdue())
	})
	t.Run("both are queued first", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID, nurse)
		p.archive(first, nurse)
		assert.Empty(t, p.overdue())
	})
	t.Run("another passes between the queue and the archive", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID)
		p.archive(nurse)
		p.queue(nurse)
		p.archive(first)
		assert.Empty(t, p.overdue())
	})
	t.Run("another is queued when the time is up", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first)
		p.wait(2 * time.Second)
		p.queue(nurse)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("another event does not reach the phone", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first)
		p.handle(ArchiveAdded{Account: juliet, Stanza: first, NotArchived: true})
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
}

// TestOverdueQueuedEarlier queues a stanza without an ID. For two seconds, it
// can be the one that is archived next. A later stanza is another one.
func TestOverdueQueuedEarlier(t *testing.T) {
	queued := chatLine("romeo", "", "")
	archived := chatLine("romeo", "a1", "")
	for pause, want := range map[time.Duration][]Stanza{
		2*time.Second - 1: nil,
		2 * time.Second:   {archived},
	} {
		p := newSleepingPhone(t)
		p.queue(queued)
		p.wait(pause)
		p.archive(archived)
		assert.Equal(t, want, p.overdue(), "after %v", pause)
	}

	// Other messages in between, queued in time or not, change nothing.
	for _, inTime := range []bool{true, false} {
		p := newSleepingPhone(t)
		p.queue(queued)
		p.wait(time.Minute)
		p.archive(chatLine("nurse", "n1", ""))
		if inTime {
			p.queue(chatLine("nurse", "n1", ""))
		}
		p.overdue()
		p.queue(chatLine("paris", "p1", ""))
		p.archive(archived)
		assert.Equal(t, []Stanza{archived}, p.overdue(), "queued in time: %t", inTime)
	}
}

// TestOverdueRead reads a chat while its messages wait to be queued. Only the
// unread ones become overdue.
func TestOverdueRead(t *testing.T) {
	const romeo = "romeo@example.net"
	nurse := chatLine("nurse", "n1", "m2") // senders can choose the same ID
	first := chatLine("romeo", "a1", "m1")
	second := chatLine("romeo", "a2", "m2")
	third := chatLine("romeo", "a3", "m3")
	for _, c := range []struct {
		chat, upTo string
		want       []Stanza
	}{
		{romeo, "m2", []Stanza{nurse, third}},
		{romeo, "a2", []Stanza{nurse, third}},
		{romeo, "unknown", []Stanza{nurse, first, second, third}},
		{romeo + "/home", "", []Stanza{nurse}},
	} {
		p := newSleepingPhone(t)
		p.archive(nurse, first, second, third)
		p.handle(Displayed{Account: juliet, Chat: c.chat, UpTo: c.upTo})
		assert.Equal(t, c.want, p.overdue(), "%s up to %q", c.chat, c.upTo)
	}
}

// TestOverdueReadReason checks that Displayed has an effect if any device waits
// for a message of the chat, even for one without an ID.
func TestOverdueReadReason(t *testing.T) {
	p := newSleepingPhone(t)
	p.archive(chatLine("romeo", "", ""))
	// The laptop falls asleep too late for Romeo's message.
	p.handle(PushEnable{Session: laptopSession, Key: Key{Service: phone.Service, Node: "z"}})
	p.handle(HibernationStart{Session: laptopSession})
	p.archive(chatLine("nurse", "", ""))

	read := Displayed{Account: juliet, Chat: "romeo@example.net"}
	assert.Equal(t, ReasonNone, p.handle(read))
	assert.Equal(t, ReasonUnknownStanza, p.handle(read), "nothing is left to read")
}

// TestOverdueRetractedInRoom retracts a room's message while it waits to be
// queued. Only its author and the room's moderation can do that.
func TestOverdueRetractedInRoom(t *testing.T) {
	const room = "verona@rooms.example.net"
	said := saidInVerona("hi")
	said.Details = &Details{RoomID: "r1"}
	for _, c := range []struct {
		name, from string
		typ        MessageType
		content    Content
		target     string
		retracted  bool
	}{
		{"by the author", room + "/romeo", MessageGroupchat, ContentRetraction, "r1", true},
		{"by moderation", room, MessageGroupchat, ContentModeration, "r1", true},
		{"another message", room, MessageGroupchat, ContentModeration, "r2", false},
		{"by an occupant", room + "/tybalt", MessageGroupchat, ContentModeration, "r1", false},
		{"another room", "padua@example.net", MessageGroupchat, ContentModeration, "r1", false},
		{"without moderation", room, MessageGroupchat, ContentRetraction, "r1", false},
		{"in a chat message", room, MessageChat, ContentModeration, "r1", false},
	} {
		var want []Stanza
		if !c.retracted {
			want = []Stanza{said}
		}
		p := newSleepingPhone(t)
		p.archive(said)
		p.archive(Stanza{
			ID: "m2", From: c.from, To: juliet, Kind: KindMessage, Type: c.typ,
			Content: c.content, Details: &Details{Target: c.target},
		})
		assert.Equal(t, want, p.overdue(), c.name)
	}
}

// TestOverdueReleasesStanza checks that a message does not stay in memory when
// the phone is back.
func TestOverdueReleasesStanza(t *testing.T) {
	p := newSleepingPhone(t)
	details := func() weak.Pointer[Details] {
		st := chatLine("romeo", "a1", "")
		st.Details = &Details{Hidden: "a secret"}
		p.archive(st)
		return weak.Make(st.Details)
	}()
	p.handle(HibernationEnd{Session: phoneSession})
	runtime.GC()
	assert.Nil(t, details.Value())
	runtime.KeepAlive(p)
}
