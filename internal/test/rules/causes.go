package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/words"
)

// This file names the events that have caused a publish or a drop. The library
// lists them by their numbers, which a reader would have to count.

// A cause is an event that has been decided.
type cause struct {
	user string
	kind string // such as "ping"
	time string
	// stanzas contains the stanzas of which each device is notified.
	stanzas map[push.Key][]string
}

// contents describes the stanzas of a publish or a drop for the device k, as in
// "2 stanzas (msg1, msg2)". If the events have brought more or fewer stanzas
// than count, it says "caused by" before their names.
func (s *story) contents(k push.Key, count int, events []uint64) string {
	text := words.Plural(count, "stanza")
	if len(events) == 0 {
		return text
	}
	var names []string
	brought := 0
	for _, number := range events {
		if number == 0 { // the events of a restart are not part of the scenario
			names = append(names, "a restart")
			continue
		}
		c := s.causes[number-1]
		names = append(names, c.uniqueName(k, s.causes[:number-1]))
		brought += len(c.stanzas[k])
	}
	list := strings.Join(names, ", ")
	if count == 0 || count != brought {
		list = "caused by " + list
	}
	return text + " (" + list + ")"
}

// addCause records the next event.
func (s *story) addCause(user string, ev push.Event, d *push.Decision) {
	c := cause{user: user, kind: ev.Name(), time: s.elapsed(), stanzas: map[push.Key][]string{}}
	if c.time == short(s.lineAt.Sub(s.start)) {
		c.time = s.lineTime
	}
	for _, v := range d.Verdicts {
		c.stanzas[v.Key] = stanzaNames(v)
	}
	s.causes = append(s.causes, c)
}

// stanzaNames returns the names of the stanzas that notify a device.
func stanzaNames(v push.Verdict) []string {
	withoutID := slices.Repeat([]string{"anon"}, v.Count-len(v.Stanzas))
	return slices.Concat(v.Stanzas, withoutID)
}

// name returns the stanzas of which c notifies the device k. Without such
// stanzas, it returns the kind of the event.
func (c cause) name(k push.Key) string {
	if len(c.stanzas[k]) == 0 {
		return c.kind
	}
	return strings.Join(c.stanzas[k], "+")
}

// uniqueName is like name, but adds the time if an earlier event has the same
// name. If their times are equal too, it adds a number.
func (c cause) uniqueName(k push.Key, earlier []cause) string {
	name := c.name(k)
	var sameName, sameTime int
	for _, e := range earlier {
		if e.user != c.user || e.name(k) != name {
			continue
		}
		sameName++
		if e.time == c.time {
			sameTime++
		}
	}
	switch {
	case sameTime > 0:
		return fmt.Sprintf("%s no. %d at %s", name, sameTime+1, c.time)
	case sameName > 0:
		return name + " at " + c.time
	}
	return name
}
