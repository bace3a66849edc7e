package pushhttp

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
)

// tracker follows the devices and sessions of an account through the lines of
// its history.
type tracker struct {
	devices  map[push.Key]*tracked
	sessions map[string]*push.SessionStatus
	run      uint8 // line.run of the latest line
}

// tracked is the state of a device. The Registration has no options, because
// they are secrets.
type tracked struct {
	push.Registration
	registered bool

	name     string    // the name that the device gave itself
	resource string    // the resource of its latest session
	seen     time.Time // when the device last did something
	notified time.Time // when a push service last accepted a notification for it
	refused  *line     // the latest publish since then that failed, or nil
}

// newTracker returns a tracker for the time before the given lines. It starts
// with the current state and undoes the lines, the latest first.
func newTracker(lines []line, now *push.AccountStatus) *tracker {
	t := &tracker{devices: make(map[push.Key]*tracked), sessions: make(map[string]*push.SessionStatus)}
	for _, r := range now.Registrations {
		t.devices[r.Key] = &tracked{registered: true, Registration: push.Registration{
			Account: r.Account, Key: r.Key, Client: r.Client, Enabled: r.Enabled, Health: r.Health}}
	}
	for _, s := range now.Sessions {
		if t.sessions[s.ID] = &s; s.IsBound {
			t.device(s.Bound).resource = s.Resource
		}
	}
	for _, l := range slices.Backward(lines) {
		switch t.run = l.run; l.kind {
		case isChange:
			if d := t.device(l.key); !l.binds() {
				d.registered, d.Health = l.change != push.ChangeAdded, push.Health{Succeeded: d.Health.Succeeded}
				if l.change == push.ChangeEnabled {
					d.Health.Disabled = l.at()
				}
			}
			if l.extra != "" {
				s := t.session(l.extra)
				s.Bound, s.IsBound = l.key, l.change == push.ChangeUnbound
			}
		case isEvent:
			for _, v := range l.verdicts { // a device can be disabled again after another try
				if h := &t.device(v.Key).Health; v.Reason == push.ReasonDisabled {
					h.Disabled = cmp.Or(h.Disabled, l.at())
				}
			}
			id := l.event.Subject().ID
			if id == "" || l.reason == push.ReasonUnknownSession {
				continue
			}
			s := t.session(id)
			for _, v := range l.verdicts {
				switch v.Reason {
				case push.ReasonUnbound, push.ReasonOtherSession, push.ReasonDisabled, push.ReasonHeld:
				default: // the event concerns the session's device
					if !s.IsBound {
						s.Bound, s.IsBound = v.Key, true
					}
				}
			}
			switch l.event.(type) {
			case push.SessionOpen, push.SessionRestored:
				delete(t.sessions, id)
			case push.HibernationStart:
				s.Hibernated = false
			case push.HibernationEnd:
				s.Hibernated = true
			default:
			}
		}
	}
	return t
}

// binds reports whether a change concerns only a session of its device.
func (l *line) binds() bool {
	return l.change == push.ChangeBound || l.change == push.ChangeUnbound || l.reason == push.ReasonDeviceBack
}

// ends reports whether a change disables or removes its device.
func (l *line) ends() bool { return l.change == push.ChangeDisabled || l.change == push.ChangeRemoved }

func (t *tracker) device(k push.Key) *tracked {
	if t.devices[k] == nil {
		t.devices[k] = &tracked{Registration: push.Registration{Key: k}}
	}
	return t.devices[k]
}

func (t *tracker) session(id string) *push.SessionStatus {
	if t.sessions[id] == nil {
		t.sessions[id] = &push.SessionStatus{ID: id}
	}
	return t.sessions[id]
}

// status returns the tracked state as a push.AccountStatus.
func (t *tracker) status(account string) *push.AccountStatus {
	st := &push.AccountStatus{Account: account}
	for _, d := range t.devices {
		if d.registered {
			st.Registrations = append(st.Registrations, push.RegistrationStatus{Registration: d.Registration})
		}
	}
	for _, s := range t.sessions {
		st.Sessions = append(st.Sessions, *s)
	}
	return st
}

// state returns "connected", "asleep" or "off", or "" if the device has no
// registration.
func (t *tracker) state(k push.Key) string {
	switch d := t.device(k); {
	case !d.registered:
		return ""
	case !d.Health.Disabled.IsZero():
		return "off"
	case t.connected(func(bound push.Key) bool { return bound == k }):
		return "connected"
	}
	return "asleep"
}

// sessionWhere returns a session for which f returns true, or nil.
func (t *tracker) sessionWhere(f func(s *push.SessionStatus) bool) *push.SessionStatus {
	for _, s := range t.sessions {
		if f(s) {
			return s
		}
	}
	return nil
}

// connected reports whether a connected session is bound to a registration for
// which f returns true.
func (t *tracker) connected(f func(k push.Key) bool) bool {
	return t.sessionWhere(func(s *push.SessionStatus) bool { return s.IsBound && !s.Hibernated && f(s.Bound) }) != nil
}

// reachesConnection reports whether a connected session receives the stanzas of
// an event. If the event belongs to a session, that session has not confirmed
// them, so only the other sessions count.
func (t *tracker) reachesConnection(ev push.Event) bool {
	receives := func(id string) bool { return id != ev.Subject().ID }
	switch e := ev.(type) {
	case push.Offline, push.Groupchat, push.Ping:
		return false
	case push.RoomMessage:
		receives = func(id string) bool { return slices.Contains(e.Joined, id) }
	default:
	}
	return t.sessionWhere(func(s *push.SessionStatus) bool { return !s.Hibernated && receives(s.ID) }) != nil
}

// follow updates the state with the next line.
func (t *tracker) follow(l *line) {
	if l.run != t.run { // the sessions have ended with their Engine
		t.run = l.run
		clear(t.sessions)
	}
	switch {
	case l.kind == isEvent && l.event.Subject().ID != "" && l.reason != push.ReasonUnknownSession:
		t.followEvent(l)
	case l.kind == isChange:
		d := t.device(l.key)
		if !l.binds() {
			d.registered, d.Health.Disabled = l.change != push.ChangeRemoved, time.Time{}
		}
		if l.change == push.ChangeDisabled {
			d.Health.Disabled = l.at()
		}
		for _, s := range t.sessions {
			s.IsBound = s.IsBound && (s.Bound != l.key || !l.ends())
		}
		if s := t.sessions[l.extra]; s != nil {
			if s.Bound, s.IsBound = l.key, l.change != push.ChangeUnbound; s.IsBound {
				d.resource, d.seen = cmp.Or(s.Resource, d.resource), l.at()
			}
		}
	case l.accepted():
		t.device(l.key).notified, t.device(l.key).refused = l.ended(), nil
	case l.done && l.sent():
		t.device(l.key).refused = l
	}
}

func (t *tracker) followEvent(l *line) {
	s, seen := t.session(l.event.Subject().ID), false
	switch e := l.event.(type) {
	case push.SessionOpen:
		s.Resource, s.Hibernated = addr.Resource(e.JID), false
	case push.SessionRestored:
		s.Resource, s.Bound, s.IsBound, s.Hibernated = addr.Resource(e.JID), e.Bound, e.IsBound, e.Hibernated
	case push.SessionClose:
		delete(t.sessions, s.ID)
	case push.PushEnable:
		if e.Wishes != nil {
			t.device(e.Key).name = cut(e.Wishes.Name)
		}
	case push.HibernationStart: // the device can have been gone for a while
		s.Hibernated = true
	case push.HibernationEnd:
		seen, s.Hibernated = true, false
	case push.Acknowledged, push.SessionActive, push.SessionPresence:
		seen = true
	default:
	}
	if seen && s.IsBound {
		t.device(s.Bound).seen = l.at()
	}
}
