package pushhttp

// This file adds intended delays to the random stories. It also checks what the
// pages conclude: the causes of delays, the hints, and "seen last".

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// firstQuietSeed is the first seed whose story has quiet times.
const firstQuietSeed = 100_000

// quiet is zero for a story without quiet times.
type quiet struct {
	hasQuietTimes bool
	firstDND      time.Time // when a client first had the status "do not disturb"
}

// quietMinutes is a Vetoer that postpones notifications in every third minute.
type quietMinutes struct{ push.Vetoer }

func (q quietMinutes) VetoPublish(ctx context.Context, n *push.Notification) string {
	if now := time.Now(); now.Minute()%3 == 2 {
		n.NotBefore = now.Truncate(time.Minute).Add(time.Minute)
	}
	return q.Vetoer.VetoPublish(ctx, n)
}

// addQuietTimes lets the host and the policy of a troubled story delay alerts.
func (s *randomStory) addQuietTimes(cfg *push.Config) {
	s.hasQuietTimes = true
	cfg.Veto = quietMinutes{cfg.Veto}
	cfg.Policy.MinInterval = time.Duration(s.rand.IntN(2)) * 30 * time.Second
	cfg.Policy.DoNotDisturbAllDevices = s.rand.IntN(2) == 0
}

// useApp lets the user of a connected client type, or change her status.
func (s *randomStory) useApp(c *client) {
	if c.session.ID == "" || c.hibernated {
		return
	}
	n := s.rand.IntN(3)
	if n == 0 {
		s.raise(push.SessionActive{Session: c.session})
		return
	}
	presence := push.SessionPresence{Session: c.session, DoNotDisturb: n == 1}
	if presence.DoNotDisturb && s.firstDND.IsZero() {
		s.firstDND = time.Now()
	}
	s.raise(presence)
}

// restore reports a session and its presence after a restart.
func (s *randomStory) restore(c *client) {
	c.hibernated = true
	c.unacked = nil
	s.raise(
		push.SessionRestored{Session: c.session, JID: juliet + "/" + c.resource, Hibernated: true},
		push.SessionPresence{Session: c.session})
}

// compareExplanations checks the causes, the hints and the advice on the pages.
func (s *randomStory) compareExplanations(rows []shownRow) {
	s.advisesOnce(userPage)
	for _, row := range rows {
		if row.Trouble {
			s.advisesOnce(row.Story)
		}
		if row.ID == "" {
			continue
		}
		s.compareHints(row, rows)
		for _, a := range row.Devices {
			if a.Late > 0 {
				s.compareCauses(row, a)
			}
		}
	}
}

var anyAdvice = regexp.MustCompile(`(Ask the|Check th|See the|Tell the|If [a-z]+ [^u])[^.]*\.`)

// advisesOnce checks that a page repeats no sentence of advice.
func (s *scene) advisesOnce(path string) {
	s.t.Helper()
	all := anyAdvice.FindAllString(s.says(path), -1)
	for i, advice := range all {
		assert.NotContains(s.t, all[:i], advice, path)
	}
}

// compareCauses checks that a late answer names each cause that the witness is
// certain of, and no cause that the witness can rule out.
func (s *randomStory) compareCauses(row shownRow, a shownAnswer) {
	const long = 5 * time.Second
	arrived := cmp.Or(s.arrivals[row.ID].at, row.At)
	assert.WithinDuration(s.t, arrived, row.At, time.Second, row.ID)
	firstDecided := row.At
	hasMessage := func(e seenEvent) bool { return slices.Contains(e.ids, row.ID) }
	if i := slices.IndexFunc(s.events, hasMessage); i >= 0 && !row.Earlier {
		firstDecided = s.events[i].at
	}
	decided := s.lastDecision(a.key(), row.ID, a.At.Add(-replyTime))
	// previous is the last publish before the decision, and next follows it.
	var previous, next *seenPublish
	for _, p := range s.publishes {
		if p.Key == a.key() && p.at.Before(decided) {
			previous = p
		} else if p.Key == a.key() && next == nil {
			next = p
		}
	}
	failed := func(p *seenPublish) bool { return !isAccepted(p) && p.at.Before(a.At) }
	failedHere := func(p *seenPublish) bool { return p.Key == a.key() && failed(p) }
	certain, possible := s.tries(a.key(), row.ID)
	waited := next != nil && slices.Contains(certain, next) && next.at.Sub(decided) >= long
	follows := waited && previous != nil && !slices.Contains(possible, previous)
	policy := s.Policy()
	endsPause := follows && next.at.Sub(previous.at) == policy.MinInterval
	quietEnd := a.At.Truncate(3 * time.Minute) // the latest end of a quiet minute

	assert.NotEmpty(s.t, a.WhyLate, row.ID)
	for _, cause := range []struct {
		words     string
		must, may bool
	}{
		{words: "not show|busy|slow|started again"},
		{words: "waited for the database", must: firstDecided.After(arrived)},
		{"decided (only|again)", decided.Sub(firstDecided) >= long, decided.After(firstDecided)},
		{
			words: `\d tr(y|ies) failed`,
			must:  slices.ContainsFunc(certain, failed),
			may:   slices.ContainsFunc(possible, failed),
		},
		{
			words: "had failed",
			must:  follows && failed(previous) && next.Try > 1 && !s.hasQuietTimes,
			may:   slices.ContainsFunc(s.allPublishes(), failedHere),
		},
		{words: "outage", may: slices.ContainsFunc(s.publishes, failed)},
		{words: "After a failed try", may: slices.ContainsFunc(s.allPublishes(), failedHere)},
		{
			words: "own settings|delayed the next one",
			must:  waited && next.at.Equal(quietEnd) && previous == nil && s.firstDND.IsZero(),
			may:   s.hasQuietTimes && quietEnd.After(decided),
		},
		{
			words: "a pause",
			must:  endsPause && isAccepted(previous),
			may:   policy.MinInterval > long || row.Silent,
		},
		{words: "After its start", may: s.before != nil},
		{words: "disturbed", may: !s.firstDND.IsZero() && s.firstDND.Before(a.At)},
		{words: "active on another", may: policy.Grace > 0},
	} {
		if cause.must {
			assert.Regexp(s.t, cause.words, a.WhyLate, "%s for %s", row.ID, a.Node)
		} else if !cause.may {
			assert.NotRegexp(s.t, cause.words, a.WhyLate, "%s for %s", row.ID, a.Node)
		}
	}
}

// lastDecision returns the time of the latest verdict to notify a device of a
// message, before the publish that began at the time sent.
func (w *witness) lastDecision(k push.Key, id string, sent time.Time) (at time.Time) {
	for _, e := range w.events {
		// An event can follow the publish while the clock shows the same time.
		isSentAfter := func(p *seenPublish) bool {
			hasEvent := len(p.Events) > 0 && slices.Max(p.Events) >= e.number
			return p.Key == k && p.at.Equal(sent) && e.at.Equal(sent) && hasEvent
		}
		precedes := e.at.Before(sent) || slices.ContainsFunc(w.publishes, isSentAfter)
		if precedes && slices.Contains(e.wanted[k], id) {
			at = e.at
		}
	}
	return at
}

// allPublishes returns the publishes from before and after the restart.
func (w *witness) allPublishes() []*seenPublish {
	if w.before == nil {
		return w.publishes
	}
	return slices.Concat(w.before.publishes, w.publishes)
}

// alerts returns the answers of a row for which a phone has rung.
func (r shownRow) alerts() []shownAnswer {
	return slices.DeleteFunc(slices.Clone(r.Devices), func(a shownAnswer) bool {
		return r.Silent || a.Mark != MarkAlerted
	})
}

// compareHints checks the hints on the page of a message. The method compare
// has checked the rows.
func (s *randomStory) compareHints(row shownRow, rows []shownRow) {
	var page struct{ Hints []struct{ Complaint string } }
	s.data(row.Story, &page)
	has := make(map[string]bool)
	for _, h := range page.Hints {
		has[strings.TrimPrefix(h.Complaint, "The phone ")] = true
	}
	alerts := row.alerts()
	assert.Equal(s.t, len(alerts) > 0, has["showed nothing"], row.ID)
	ringsToo := func(other shownRow) bool { return s.ringTogether(row, other) }
	assert.Equal(s.t, slices.ContainsFunc(rows, ringsToo), has["rang for each message"], row.ID)
	if has["rang twice"] {
		assert.Greater(s.t, len(alerts), 1, "alerts for %s", row.ID)
	}
	if has["rang late"] {
		seemedConnected := func(a shownAnswer) bool {
			return a.Late > 0 && s.connected(a.key(), row.At, a.At)
		}
		assert.True(s.t, slices.ContainsFunc(alerts, seemedConnected), "%s rang late", row.ID)
	}
	if has["rang during a chat on another device"] {
		assert.False(s.t, s.arrivals[row.ID].hadNoSession, "%s found no other device", row.ID)
	}
}

// ringTogether reports whether two messages of a busy chat have alerted one
// device in quick succession.
func (w *witness) ringTogether(x, y shownRow) bool {
	if x.Kind == kindCall || y.Kind == kindCall || x.At.Sub(y.At).Abs() > busyChat {
		return false
	}
	for _, a := range x.alerts() {
		for _, b := range y.alerts() {
			apart := a.At.Sub(b.At).Abs()
			if a.key() == b.key() && 0 < apart && apart <= busyChat {
				return w.sender(x.ID) == w.sender(y.ID)
			}
		}
	}
	return false
}

// sender returns who has sent a message, or "" if the witness has not seen it.
func (w *witness) sender(id string) string {
	for _, e := range w.events {
		if i := slices.Index(e.ids, id); i >= 0 {
			return trace.Stanzas(e.Event)[i].From
		}
	}
	return ""
}

// compareSeen checks that each device was connected when it was "seen last",
// and has not connected since.
func (s *randomStory) compareSeen() {
	var page struct {
		Devices []struct {
			Device
			Connected bool
			Seen      time.Time `json:"seen_at"`
		}
	}
	s.data(userPage, &page)
	for _, d := range page.Devices {
		if d.Connected {
			continue
		}
		k := push.Key{Service: d.Service, Node: d.Node}
		// A session can enable a new token before the witness looks.
		loggedIn := slices.ContainsFunc(s.events, func(e seenEvent) bool {
			return e.Name() == "session-open" && e.at.Equal(d.Seen)
		})
		assert.True(s.t, d.Seen.IsZero() || loggedIn || s.connected(k, d.Seen, d.Seen),
			"%s was not connected at %v", d.Node, d.Seen)
		for i, st := range s.states[1:] {
			if st.devices[k] == "connected" && s.states[i].devices[k] == "asleep" {
				assert.False(s.t, d.Seen.Before(st.at), "%s has connected at %v", d.Node, st.at)
			}
		}
	}
}
