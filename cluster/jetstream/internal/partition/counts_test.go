package partition

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file compares random stories with and without the unread counts of a
// logged-out phone.

// A countsStory is a story whose phone has logged out.
type countsStory struct {
	*story
	laptopIsOn, serviceIsDown bool
	stanzas                   int
	lastText, lastCall        string // the IDs of Romeo's latest ones
	ownLine                   string // the ID of the user's latest line, or empty
	hasCounts                 bool
	unread                    int // the sum of all badges
}

// send archives a message from Romeo, and returns its ID.
func (s *countsStory) send(format string, args ...any) string {
	s.stanzas++
	id := fmt.Sprint("m", s.stanzas)
	st := parsed(s.t, "chat", "romeo@example.net/a", id, fmt.Sprintf(format, args...))
	s.happens(nodeA, push.ArchiveAdded{Account: julietsPhone.Account, Stanza: st})
	return id
}

// say sends a line of a room that alerts only for mentions, and returns the
// room's ID for it.
func (s *countsStory) say(nick, children string, mentioned push.Fact) string {
	const room = "town@rooms.example.net"
	s.stanzas++
	id := fmt.Sprint("m", s.stanzas)
	children += fmt.Sprintf(`<stanza-id xmlns="urn:xmpp:sid:0" by=%q id=%q/>`, room, id)
	st := parsed(s.t, "groupchat", room+"/"+nick, id, children)
	st.Info = &push.ChatInfo{Nick: "Jule", Public: push.FactYes, Mentioned: mentioned}
	s.happens(nodeA, push.RoomMessage{Account: julietsPhone.Account, Stanza: st})
	return id
}

// answer lets somebody answer the user's line, or else an unknown one. An
// account without counts forgets her line, so its host says that the answer is
// for her.
func (s *countsStory) answer(format string) {
	mentioned := push.FactUnknown
	if s.ownLine != "" && !s.hasCounts {
		mentioned = push.FactYes
	}
	nick := fmt.Sprint("guest", s.stanzas) // a changed reaction would not alert again
	s.say(nick, fmt.Sprintf(format, cmp.Or(s.ownLine, "unknown")), mentioned)
}

// observe lets time pass, and returns the publishes and the final state. If the
// push service is down, nothing is published.
func (s *countsStory) observe(d time.Duration) (seen []string) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(30 * time.Second) {
		s.Advance(s.now, new(Out))
		if s.serviceIsDown {
			continue
		}
		for _, ref := range s.Waiting() {
			if n, ok := s.Begin(ref, s.now, new(Out)); ok {
				s.unread += n.Unread
				seen = append(seen, fmt.Sprint(n.Key, n.Class, n.Count, n.CallEnd))
				s.End(ref, push.Reply{}, s.now, new(Out))
			}
		}
	}
	for _, r := range s.Inspect(julietsPhone.Account).Registrations {
		seen = append(seen, fmt.Sprint(r.Key, " waits for ", r.Waiting))
	}
	_, active := s.Size()
	return append(seen, fmt.Sprint(active, " unpacked"))
}

// countsSteps contains the steps of the stories. No step reports a message
// again, because a counted one would not alert a second time.
var countsSteps = []struct {
	name string
	do   func(s *countsStory)
}{
	{"text", func(s *countsStory) { s.lastText = s.send(`<body>Hi</body>`) }},
	{"text", func(s *countsStory) { s.lastText = s.send(`<body>Hi</body>`) }},
	{"typo", func(s *countsStory) {
		s.send(`<body>Ho</body><replace xmlns="urn:xmpp:message-correct:0" id=%q/>`, s.lastText)
	}},
	{"retraction", func(s *countsStory) {
		s.send(`<retract xmlns="urn:xmpp:message-retract:1" id=%q/>`, s.lastText)
	}},
	{"receipt", func(s *countsStory) { s.send(`<received xmlns="urn:xmpp:receipts" id="x"/>`) }},
	{"her line", func(s *countsStory) {
		s.ownLine = s.say("Jule", `<body>Who has the key?</body>`, push.FactUnknown)
	}},
	{"reply", func(s *countsStory) {
		s.answer(`<body>I have</body><reply xmlns="urn:xmpp:reply:0" id=%q/>`)
	}},
	{"reaction", func(s *countsStory) {
		s.answer(`<reactions xmlns="urn:xmpp:reactions:0" id=%q>` +
			`<reaction>👍</reaction></reactions>`)
	}},
	{"call", func(s *countsStory) {
		s.lastCall = fmt.Sprint("c", s.stanzas)
		s.send(`<propose xmlns="urn:xmpp:jingle-message:0" id=%q/>`, s.lastCall)
	}},
	{"hang-up", func(s *countsStory) {
		s.send(`<retract xmlns="urn:xmpp:jingle-message:0" id=%q/>`, s.lastCall)
	}},
	{"read", func(s *countsStory) {
		s.happens(nodeA, push.Displayed{Account: julietsPhone.Account, Chat: "romeo@example.net"})
	}},
	{"ping", func(s *countsStory) { s.happens(nodeA, push.Ping{Account: julietsPhone.Account}) }},
	{"laptop on or off", func(s *countsStory) {
		id := push.SessionID{Account: julietsPhone.Account, ID: "laptop"}
		if s.laptopIsOn {
			s.happens(nodeA, push.SessionClose{Session: id})
		} else {
			s.happens(nodeA, push.SessionOpen{Session: id, JID: id.Account + "/laptop"})
		}
		s.laptopIsOn = !s.laptopIsOn
	}},
	{"delete the phone", func(s *countsStory) {
		id := push.SessionID{Account: julietsPhone.Account}
		s.happens(nodeA, push.PushDisable{Session: id, Key: phoneRef.Key})
	}},
	{"new owner", func(s *countsStory) { s.takeOver() }},
	{"service down or up", func(s *countsStory) { s.serviceIsDown = !s.serviceIsDown }},
}

// playCounts plays the story of a seed, which begins at the given time after the
// logout. It returns the steps, what was observed after each, and the sum of the
// badges. The story ends within three days.
func playCounts(t *testing.T, seed uint64, after time.Duration) ([]string, [][]string, int) {
	// No sum of these pauses is close to the time at which an account is packed.
	pauses := []time.Duration{4 * time.Minute, 32 * time.Minute, 3 * time.Hour}
	r := rand.New(rand.NewPCG(seed, 0))
	s := &countsStory{story: newStory(t), hasCounts: after < 3*24*time.Hour}
	s.settings.AlertReactions = true
	s.happens(nodeB, push.SessionClose{Session: julietsPhone})
	s.skip(after)
	var steps []string
	var seen [][]string
	for range 18 {
		step := countsSteps[r.IntN(len(countsSteps))]
		pause := pauses[r.IntN(len(pauses))]
		step.do(s)
		steps = append(steps, fmt.Sprint(step.name, ", ", pause))
		seen = append(seen, s.observe(pause))
	}
	return steps, seen, s.unread
}

func TestCountsChangeOnlyTheBadge(t *testing.T) {
	var kept, notKept int
	for seed := range uint64(200) {
		steps, want, low := playCounts(t, seed, 4*24*time.Hour) // the counts have expired
		_, got, high := playCounts(t, seed, time.Hour)
		for i := range steps {
			require.Equal(t, want[i], got[i], "seed %d: %q", seed, steps[:i+1])
		}
		notKept += low
		kept += high
	}
	assert.Greater(t, kept, notKept, "the sums of all badges")
}
