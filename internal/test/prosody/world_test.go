package prosody

import (
	"cmp"
	"slices"
	"strings"
)

// address identifies a registration.
type address struct{ user, service, node string }

// world contains the sessions and registrations of a trace before an event, for
// both sides.
type world struct {
	sessions map[string]*bound
	enabled  map[string][]address // by account, oldest first
	clients  map[address]string
	clientOf map[string]string // client ID by session
	claims   int
	lost     []loss // sessions that lost their registration to newer ones in the last step
}

func newWorld() *world {
	return &world{
		sessions: map[string]*bound{},
		enabled:  map[string][]address{},
		clients:  map[address]string{},
		clientOf: map[string]string{},
	}
}

// bound is a session with its registration.
type bound struct {
	user, resource string
	prosody        address // Prosody's session.push_identifier
	ours           address // bound by an enable (R1)
	byClient       address // bound by the client's ID (R14)
	// claim is the session's registration, or the one that it would have if no
	// newer session had it. since is the order of the claims. claimByClient is
	// set if the claim depends on the client's ID.
	claim         address
	claimByClient bool
	since         int
	hibernated    bool
}

// have binds the session to the registration that it claims.
func (b *bound) have(a address) {
	b.ours, b.byClient = a, address{}
	if b.claimByClient {
		b.ours, b.byClient = address{}, a
	}
}

func (b *bound) has() address {
	if b.ours != (address{}) {
		return b.ours
	}
	return b.byClient
}

// loss is a session with the registration that it has lost.
type loss struct {
	session string
	address
}

// take binds a session to a registration, and unbinds the previous session.
func (w *world) take(id string, a address, byClient bool) {
	s := w.sessions[id]
	had := s.has()
	for other, o := range w.sessions {
		if o != s && o.user == s.user && o.has() == a {
			o.ours, o.byClient = address{}, address{}
			w.lost = append(w.lost, loss{other, a})
		}
	}
	w.claims++
	s.claim, s.claimByClient, s.since = a, byClient, w.claims
	s.have(a)
	if had != (address{}) && had != a {
		w.pass(s.user, had)
	}
}

// pass binds a registration without a session to the newest connected session
// that had it before.
func (w *world) pass(user string, a address) {
	var heir *bound
	for _, s := range w.sessions {
		if s.user == user && s.has() == (address{}) && s.claim == a && !s.hibernated &&
			(heir == nil || s.since > heir.since) {
			heir = s
		}
	}
	if heir != nil {
		heir.have(a)
	}
}

// moved reports whether the registration's device has a session with another
// registration at the same service.
func (w *world) moved(a address) bool {
	id := w.clients[a]
	if id == "" {
		return false
	}
	for session, s := range w.sessions {
		if b := s.has(); s.user == a.user && b != (address{}) && b != a && b.service == a.service &&
			w.clientOf[session] == id {
			return true
		}
	}
	return false
}

// remove removes a registration. Prosody then only unbinds the session that
// requested it, unless all is set.
func (w *world) remove(a address, by string, all bool) {
	w.enabled[a.user] = slices.DeleteFunc(w.enabled[a.user], func(b address) bool { return a == b })
	for id, s := range w.sessions {
		if s.ours == a {
			s.ours = address{}
		}
		if s.byClient == a {
			s.byClient = address{}
		}
		if s.claim == a {
			s.claim = address{}
		}
		if s.prosody == a && (all || id == by) {
			s.prosody = address{}
		}
	}
	delete(w.clients, a)
}

// maxRegistrations is the default of both sides.
const maxRegistrations = 5

// enable applies R1 and the limit for registrations. It returns the
// registration that was removed because of the limit, if any.
func (w *world) enable(session string, a address) (evicted address) {
	list := slices.DeleteFunc(w.enabled[a.user], func(b address) bool { return a == b })
	w.enabled[a.user] = append(list, a)
	w.sessions[session].prosody = a
	w.take(session, a, false)
	if id := w.clientOf[session]; id != "" {
		w.clients[a] = id
	} else {
		delete(w.clients, a)
	}
	if len(w.enabled[a.user]) > maxRegistrations {
		evicted = w.enabled[a.user][0]
		w.remove(evicted, "", false)
	}
	return evicted
}

// step applies an event, and returns the registrations that it removed.
func (w *world) step(l line) (removed []address) {
	w.lost = w.lost[:0]
	s := w.sessions[l.Session]
	if s == nil && l.Session != "" && l.Type != "session-open" {
		return nil
	}
	switch l.Type {
	case "session-open":
		user, resource, _ := strings.Cut(l.JID, "/")
		s := &bound{user: user, resource: resource}
		w.sessions[l.Session] = s
		w.clientOf[l.Session] = cmp.Or(l.Client, "/"+resource)
		var mine address
		for _, a := range w.enabled[user] {
			if w.clients[a] == w.clientOf[l.Session] {
				mine = a
			}
		}
		if mine != (address{}) {
			w.take(l.Session, mine, true)
		}
	case "session-close":
		delete(w.sessions, l.Session)
		if a := s.has(); a != (address{}) {
			w.pass(s.user, a)
		}
	case "hibernation-start":
		s.hibernated = true
	case "hibernation-end":
		s.hibernated = false
		if s.has() == (address{}) && s.claim != (address{}) {
			w.take(l.Session, s.claim, s.claimByClient)
		}
	case "push-enable":
		if a := w.enable(l.Session, address{s.user, l.Service, l.Node}); a != (address{}) {
			removed = append(removed, a)
		}
	case "push-disable":
		for _, a := range slices.Clone(w.enabled[s.user]) {
			if a.service == l.Service && (l.Node == "" || a.node == l.Node) {
				w.remove(a, l.Session, false)
				removed = append(removed, a)
			}
		}
	case "affiliation-none":
		if a := (address{l.User, l.Service, l.Node}); slices.Contains(w.enabled[l.User], a) {
			w.remove(a, "", true)
			removed = append(removed, a)
		}
	case "account-removed":
		for _, a := range slices.Clone(w.enabled[l.User]) {
			w.remove(a, "", true)
			removed = append(removed, a)
		}
	}
	return removed
}

func (w *world) any(user string, f func(*bound) bool) bool {
	for _, s := range w.sessions {
		if s.user == user && f(s) {
			return true
		}
	}
	return false
}

// sentFrom reports whether a stanza was sent from the registration's session.
func (w *world) sentFrom(a address, xml string) bool {
	i := strings.LastIndex(xml, " from='"+a.user+"/")
	if i < 0 {
		return false
	}
	resource, _, _ := strings.Cut(xml[i+len(" from='"+a.user+"/"):], "'")
	return w.any(a.user, func(s *bound) bool { return s.resource == resource && s.has() == a })
}

// history lists the events of the whole trace that end or change something, by
// session and by registration. An explanation may depend on later events.
type history struct {
	resumptions, closings map[string][]int
	enabling              map[string][]enabled
	removals              map[address][]int
	losses                map[loss][]int // the registration moved to a newer session
	// returns contains the events at which a registration's device connected or
	// enabled push again, and departures those at which it disconnected.
	returns, departures map[address][]int
}

type enabled struct {
	event int
	address
}

func historyOf(events []line) *history {
	h := &history{
		map[string][]int{}, map[string][]int{}, map[string][]enabled{}, map[address][]int{},
		map[loss][]int{}, map[address][]int{}, map[address][]int{},
	}
	w := newWorld()
	for i, l := range events {
		n := i + 1
		if s := w.sessions[l.Session]; s != nil && !s.hibernated &&
			(l.Type == "session-close" || l.Type == "hibernation-start") {
			h.departures[s.has()] = append(h.departures[s.has()], n)
		}
		for _, a := range w.step(l) {
			h.removals[a] = append(h.removals[a], n)
		}
		for _, lost := range w.lost {
			h.losses[lost] = append(h.losses[lost], n)
		}
		s := w.sessions[l.Session]
		if s != nil && s.has() != (address{}) &&
			slices.Contains([]string{"session-open", "push-enable", "hibernation-end"}, l.Type) {
			h.returns[s.has()] = append(h.returns[s.has()], n)
		}
		switch l.Type {
		case "hibernation-end":
			h.resumptions[l.Session] = append(h.resumptions[l.Session], n)
		case "session-close":
			h.closings[l.Session] = append(h.closings[l.Session], n)
		case "push-enable":
			if s != nil {
				h.enabling[l.Session] = append(h.enabling[l.Session], enabled{n, s.ours})
			}
		}
	}
	return h
}
