package prosody

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// notice is a notification of a registration about a stanza. For a ping, the
// stanza is empty.
type notice struct {
	address
	stanza string
}

// stanzaOf identifies a stanza. IDs are unique within an account.
type stanzaOf struct{ user, id string }

func (n notice) of() stanzaOf { return stanzaOf{n.user, n.stanza} }

// at is a notice with the number of its event.
type at struct {
	event int
	notice
}

// difference is a difference between both sides for which there is no
// explanation.
type difference struct {
	event  int
	notice notice
	text   string
}

func (d *difference) Error() string {
	return fmt.Sprintf("event %d, %s at %s %q, stanza %q: %s", d.event, d.notice.user,
		d.notice.service, d.notice.node, d.notice.stanza, d.text)
}

// kind returns a description that does not change when other parts of the trace
// are removed.
func (d *difference) kind() string {
	return strings.Map(func(r rune) rune {
		if unicode.IsDigit(r) {
			return -1
		}
		return r
	}, d.text)
}

// comparison contains a trace and the results of both sides. In this package,
// "we" and "ours" mean this library.
type comparison struct {
	*history
	events  []line // event n is events[n-1]
	xml     map[stanzaOf]string
	calls   map[string][]callEvent // by account
	replies bool                   // the trace contains the replies of push services
	failed  map[address]int        // the event before which a service first refused it
	// atOnce is set for the default policy. With it, important stanzas are sent
	// at once, and publishes are at least a second apart.
	atOnce bool

	prosody map[int]map[notice]int64 // by event: until when Prosody can have sent each notice
	classes map[stanzaOf]string      // Prosody's classes
	batches []prosodyLine            // Prosody's publishes

	*ours
	decided   map[int]map[address]*decision
	published map[at]int64 // time of the publish

	counts map[string]int
	agreed int
}

// compare returns the first difference between both sides for which there is no
// explanation.
func compare(trace, prosody []byte, ours *ours, atOnce bool) (*comparison, error) {
	c := &comparison{
		ours: ours, atOnce: atOnce,
		calls:     map[string][]callEvent{},
		xml:       map[stanzaOf]string{},
		failed:    map[address]int{},
		prosody:   map[int]map[notice]int64{},
		classes:   map[stanzaOf]string{},
		decided:   map[int]map[address]*decision{},
		published: map[at]int64{},
		counts:    map[string]int{},
	}
	if err := c.readTrace(trace); err != nil {
		return nil, err
	}
	if err := c.readProsody(prosody); err != nil {
		return nil, err
	}
	if err := c.indexDecisions(); err != nil {
		return nil, err
	}
	if err := c.checkPublishes(); err != nil {
		return nil, err
	}
	return c, c.run()
}

// run compares both sides, event by event.
func (c *comparison) run() error {
	w := newWorld()
	earlier := map[notice]int{} // the last event for which we published the notice
	// For notices that we did not publish, although we or Prosody had decided
	// to.
	dropped := map[notice]*explanation{}
	pushed := map[notice]bool{} // the notices that Prosody has published
	for i, l := range c.events {
		n := i + 1
		notices := map[notice]bool{}
		for k := range c.prosody[n] {
			notices[k] = true
		}
		for a, d := range c.decided[n] {
			for _, s := range d.stanzas {
				notices[notice{a, s}] = true
			}
			if err := c.compareClass(n, a, d); err != nil {
				return err
			}
		}
		if c.forWholeAccount(w, l) {
			for _, a := range w.enabled[l.User] {
				notices[notice{a, l.Stanza.ID}] = true
			}
		}
		for _, k := range sorted(notices) {
			_, theirs := c.prosody[n][k]
			_, sent := c.published[at{n, k}]
			decided := c.weDecided(n, k)
			d := &dispute{
				c, k, n, l, c.xml[k.of()], w, w.sessions[l.Session], earlier[k], dropped[k],
				pushed[k],
			}
			pushed[k] = pushed[k] || theirs
			if rule := d.breaks(sent); rule != "" {
				return &difference{n, k, rule}
			}
			switch {
			case theirs && sent:
				c.agreed++
			case theirs || sent || decided:
				list := onlyProsody
				if sent {
					list = onlyOurs
				} else if decided {
					list = neverSent
				}
				why := d.explain(list)
				if why == nil {
					return &difference{
						n, k, fmt.Sprintf("Prosody notifies: %v; this library decides to notify: %v, publishes: %v, with the reason %q",
							theirs, decided, sent, d.reason()),
					}
				}
				if theirs || sent {
					c.counts[why.String()]++
				}
				if decided && !sent || !sent && dropped[k] == nil && earlier[k] == 0 {
					dropped[k] = why
				}
			}
			if sent {
				earlier[k] = n
				delete(dropped, k)
			}
		}
		w.step(l)
	}
	c.countBatches()
	return nil
}

// breaks checks our result against rules that Prosody does not have. It returns
// the rule that the result violates, or an empty string. Such a result is wrong
// even if Prosody has the same one.
func (d *dispute) breaks(sent bool) string {
	switch {
	case sent && d.stanza != "" && d.earlier != 0 &&
		!d.removedBetween(d.address, d.earlier, d.event) && !d.missed(d.earlier, d.event, d.notice):
		return fmt.Sprintf("R11: notified twice, first for event %d", d.earlier)
	case d.replies:
		return "" // the registration can also be disabled by errors of the service
	case sent && !slices.Contains(d.world.enabled[d.user], d.address):
		return "R12: notified although it is not enabled"
	case !sent && d.earlier == 0 && d.forWholeAccount(d.world, d.line) && !isCallEnd(d.xml) &&
		!d.wasWithdrawn() && !d.canWait() && !d.removedSoon():
		return "R6: not notified although the account has no session"
	case sent && d.archived() && d.comparison.classes[d.of()] != "urgent" && !isCallEnd(d.xml) &&
		d.isOnlineByClient():
		return "R14: notified although the client is online"
	}
	return ""
}

// forWholeAccount reports whether the event archives a message for an account
// without sessions. Such a message notifies all registrations (R6).
func (c *comparison) forWholeAccount(w *world, l line) bool {
	return l.Type == "archive-added" && !l.Stanza.Held && !w.any(l.User, func(*bound) bool {
		return true
	}) &&
		strings.Contains(c.xml[stanzaOf{l.User, l.Stanza.ID}], " to='"+l.User)
}

func sorted(m map[notice]bool) []notice {
	list := make([]notice, 0, len(m))
	for k := range m {
		list = append(list, k)
	}
	slices.SortFunc(list, func(a, b notice) int {
		return cmp.Or(cmp.Compare(a.user, b.user), cmp.Compare(a.service, b.service),
			cmp.Compare(a.node, b.node), cmp.Compare(a.stanza, b.stanza))
	})
	return list
}

// checkPublishes checks that each Decision leads to one publish, in time and
// with the right class.
func (c *comparison) checkPublishes() error {
	for _, p := range c.publishes {
		highest := ""
		for _, event := range p.events {
			d := c.decided[event][p.address]
			if d == nil {
				return fmt.Errorf("no decision for event %d of publish %+v", event, p)
			}
			highest = higher(highest, d.class)
			for _, s := range d.stanzas {
				k := at{event, notice{p.address, s}}
				_, twice := c.published[k]
				c.published[k] = p.at
				if c.replies {
					continue // ignore retries, whose times depend on the service
				}
				if twice {
					return &difference{event, k.notice, "published twice"}
				}
				latest := c.events[event-1].At
				if c.waits(event, p.address) {
					latest += c.window(event, p.address)
				}
				if p.at > latest {
					return &difference{
						event, k.notice,
						fmt.Sprintf("published at %d, want at most %d", p.at, latest),
					}
				}
				if theirs, ok := c.prosody[event][k.notice]; ok && p.at > theirs {
					c.counts["When a notification is sent: A silent wake-up, or the next publish, waits."]++
				}
			}
		}
		if p.class != highest && !c.withdrawnIn(p.address, p.at-maxWindow, p.at) {
			return fmt.Errorf("class of publish %+v, want %s, the highest class of its decisions",
				p, highest)
		}
	}
	return nil
}

// compareClass compares the class of a Decision, which is the highest class of
// its stanzas.
func (c *comparison) compareClass(event int, a address, d *decision) error {
	want := "plain"
	for _, id := range d.stanzas {
		if id == "" {
			continue // a ping
		}
		k := notice{a, id}
		theirs, ok := c.classes[k.of()]
		if !ok {
			return &difference{event, k, "Prosody's output has no class for this stanza"}
		}
		xml := c.xml[k.of()]
		class, why := classOf(xml, theirs)
		if rings(xml) && (c.isOld(event, k) || c.over(event, a.user, callID(xml), "") ||
			c.endsWithin(event, k)) {
			class, why = "important", "a call that can no longer ring"
		}
		if want = higher(want, class); class != theirs {
			c.counts["How a device is woken: "+class+" is "+why+"."]++
		}
	}
	if d.class != want {
		return &difference{
			event, notice{a, d.stanzas[0]},
			fmt.Sprintf("class %s, want %s for %q", d.class, want, d.stanzas),
		}
	}
	return nil
}

// countBatches counts the batches for which Prosody sends two publishes, one
// for each class.
func (c *comparison) countBatches() {
	type batch struct {
		address
		at    int64
		event int
	}
	seen := map[batch]bool{}
	for _, p := range c.batches {
		b := batch{address{p.User, p.Service, p.Node}, p.At, p.Event}
		if seen[b] {
			c.counts["When a notification is sent: Stanzas are collected in one notification. Prosody sends one for each class."]++
		}
		seen[b] = true
	}
}

func (c *comparison) weDecided(event int, k notice) bool {
	d := c.decided[event][k.address]
	return d != nil && slices.Contains(d.stanzas, k.stanza)
}

// decidedSince reports whether we decided to notify the registration at the
// given event, and the registration still exists now.
func (c *comparison) decidedSince(event, now int, k notice) bool {
	return c.weDecided(event, k) && !c.removedBetween(k.address, event, now)
}

// window returns the longest time that a notification can wait, in
// milliseconds. This is one second for its batch, and 20 seconds after a silent
// wake-up.
func (c *comparison) window(event int, a address) int64 {
	if d := c.decided[event][a]; c.atOnce && (d == nil || d.class == "plain") {
		return maxWindow
	}
	return 1000
}

const maxWindow = 20_000

// within returns the first of the given events that comes after start, if
// notifications of the event start can still be waiting then. The events must
// be in order.
func (c *comparison) within(events []int, start int, a address) (int, bool) {
	for _, e := range events {
		if e > start && c.events[e-1].At <= c.events[start-1].At+c.window(start, a) {
			return e, true
		}
	}
	return 0, false
}

func (c *comparison) removedBetween(a address, from, to int) bool {
	return slices.ContainsFunc(c.removals[a], func(e int) bool { return from < e && e <= to })
}

// withdrawnIn reports whether a pending notification was dropped in the given
// time because of an action of the user, the sender or the caller.
func (c *comparison) withdrawnIn(a address, from, to int64) bool {
	return slices.ContainsFunc(c.drops, func(d drop) bool {
		return d.address == a && from <= d.at && d.at <= to &&
			slices.Contains([]string{"read", "retracted", "call-ended"}, d.reason)
	})
}

// waits reports whether notifications of the event wait for further stanzas. If
// the event is the loss of a connection, only silent wake-ups wait.
func (c *comparison) waits(event int, a address) bool {
	t, d := c.events[event-1].Type, c.decided[event][a]
	return c.atOnce || t == "ack-delayed" || t == "stanza-queued" ||
		t == "hibernation-start" && d != nil && d.class == "plain"
}

// wasBack reports whether the device connected between the events from and to.
func (c *comparison) wasBack(from, to int, a address) bool {
	return slices.ContainsFunc(c.returns[a], func(e int) bool { return from < e && e < to })
}

// missed reports whether the device connected between the events from and to,
// and that connection has ended without an acknowledgement of the stanza.
func (c *comparison) missed(from, to int, k notice) bool {
	if rings(c.xml[k.of()]) || !c.wasBack(from, to, k.address) {
		return false
	}
	switch c.events[to-1].Type {
	case "hibernation-start":
		return true
	case "offline": // messages left over from its session; the library stores their time in seconds
		return slices.ContainsFunc(c.departures[k.address], func(e int) bool {
			return e < to && c.events[to-1].At <= c.events[e-1].At/1000*1000+10_000 &&
				!c.wasBack(e, to, k.address)
		})
	}
	return false
}

// read reports whether the user sent a message between two events which shows
// that the stanza's chat was read.
func (c *comparison) read(from, to int, k notice) bool {
	chat, _ := party(k.user, c.xml[k.of()])
	return slices.ContainsFunc(c.events[from-1:to], func(l line) bool {
		return slices.ContainsFunc(l.stanzas(), func(s stanza) bool {
			xml := c.xml[stanzaOf{k.user, s.ID}]
			to, own := party(k.user, xml)
			return own && to == chat && shows(xml)
		})
	})
}
