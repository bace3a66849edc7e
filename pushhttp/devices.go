package pushhttp

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// Device is a registration as shown on the pages.
type Device struct {
	Service string `json:"service"`
	Node    string `json:"node"`
	// Name is the name that the device gave itself, or else its resource, or
	// else its node.
	Name string `json:"name"`
}

// Key returns the device's key for use in a form.
func (d Device) Key() string { return d.Service + " " + d.Node }

type names map[push.Key]string

func (n names) of(k push.Key) string { return cmp.Or(n[k], bareName(k)) }

func (n names) device(k push.Key) Device { return Device{k.Service, k.Node, n.of(k)} }

// namesOf returns the names of all devices, including removed ones. If several
// devices have the same name, their nodes are added to the name. If that is not
// enough, their push services are added.
func namesOf(st *push.AccountStatus, t *tracker) names {
	n := make(names)
	for k, d := range t.devices {
		n[k] = cmp.Or(d.name, d.resource, bareName(k))
	}
	for i := range st.Registrations {
		r := &st.Registrations[i].Registration
		if name := deviceName(r); name != bareName(r.Key) {
			n[r.Key] = name
		}
	}
	for _, addition := range []func(push.Key) string{bareName, func(k push.Key) string { return k.Service }} {
		called := make(map[string]int)
		for _, name := range n {
			called[name]++
		}
		for k, name := range n {
			if called[name] > 1 && name != addition(k) {
				n[k] = name + " (" + addition(k) + ")"
			}
		}
	}
	return n
}

type deviceView struct {
	Device
	// State is "on", "untried", "failing", "given up" or "switched off". It is
	// "not known" while the database does not answer. The pages say "disabled"
	// for "given up".
	State string   `json:"state"`
	Text  sentence `json:"text"`
	Next  string   `json:"next,omitempty"`

	Resource  string    `json:"resource,omitempty"`
	Client    string    `json:"client,omitempty"`
	Connected bool      `json:"connected"`
	Asleep    bool      `json:"asleep"`
	Enabled   time.Time `json:"enabled_at,omitzero"`
	Seen      time.Time `json:"seen_at,omitzero"`
	Told      time.Time `json:"told_at,omitzero"`
	Succeeded time.Time `json:"first_success_at,omitzero"`
	Unread    int       `json:"unread"`
	Waiting   int       `json:"waiting"`
	NextTry   time.Time `json:"next_try_at,omitzero"`
	InFlight  bool      `json:"in_flight"`
	Errors    int       `json:"errors"`
	Refusals  int       `json:"refusals"`
	Cause     string    `json:"cause,omitempty"`
	Options   []string  `json:"options,omitempty"`
	Asked     []string  `json:"asked_for,omitempty"`
	// Limited is set if the device was switched off because the account had too
	// many devices.
	Limited bool `json:"over_limit,omitempty"`
	// Since is when the device was disabled or switched off. WaitsSince is the
	// arrival time of the oldest message that still has a pending notification.
	Since      time.Time      `json:"since,omitzero"`
	WaitsSince time.Time      `json:"waiting_since,omitzero"`
	History    []deviceChange `json:"history,omitempty"`
}

type deviceChange struct {
	At   time.Time `json:"at"`
	Text sentence  `json:"text"`
}

func (d *deviceView) Gone() bool     { return d.State == "switched off" }
func (d *deviceView) Disabled() bool { return d.State == "given up" }

func (d *deviceView) key() push.Key { return push.Key{Service: d.Service, Node: d.Node} }

// backMark follows the condition in push.Health.Cause if a disabled device has
// logged in again.
const backMark = " (device is back)"

func (a *accountInfo) device(r *push.RegistrationStatus) deviceView {
	h, said := &r.Health, r.LastError.Detail
	if l := a.track.device(r.Key).refused; l != nil && !h.Disabled.IsZero() { // the Engine may have forgotten it
		said = l.said
	}
	d := deviceView{
		Device: a.names.device(r.Key), Enabled: r.Enabled, Client: r.Client, Unread: r.Unread,
		Waiting: r.Waiting, InFlight: r.InFlight, Errors: h.Errors, Refusals: h.Refusals,
		Succeeded: h.Succeeded, Cause: h.Cause, Asked: a.describeWishes(r.Wishes), NextTry: nextTry(r, a.now),
	}
	if isLate(r, a.now) {
		d.WaitsSince = r.Since.UTC()
	}
	for _, f := range r.Options[:min(len(r.Options), maxFields)] {
		d.Options = append(d.Options, cut(f.Var))
	}
	switch {
	case !h.Disabled.IsZero():
		d.State, d.Since, d.Next = "given up", h.Disabled.UTC(), openApp
		cause, back := strings.CutSuffix(h.Cause, backMark)
		d.Text = phrase("This server disabled the device at %v, because its push service no longer accepted notifications (%v).%v",
			h.Disabled, cmp.Or(cause, noAnswer), quote(said))
		if back {
			d.Next = "The device has logged in since then, so its next notification is tried once more."
		}
	case r.DeviceProblem:
		d.State, d.Text, d.Next = "failing", phrase(ownProblem+"%v", r.ErrorSince, quote(said)), ownProblemNext
	case h.Errors+h.Refusals > 0 || said != "":
		d.State, d.Text = "failing", phrase("Its push service has answered with errors%v.%v",
			sinceText(cmp.Or(h.Failing, r.ErrorSince)), quote(said))
	case h.Succeeded.IsZero():
		d.State, d.Text = "untried", phrase("Notifications are on, but the push service has not accepted one yet.")
	default:
		d.State, d.Text = "on", phrase("Notifications are on.")
	}
	for _, s := range a.status.Sessions {
		if s.IsBound && s.Bound == r.Key {
			d.Connected, d.Asleep = d.Connected || !s.Hibernated, d.Asleep || s.Hibernated
			d.Resource = cmp.Or(s.Resource, d.Resource)
		}
	}
	return d
}

// devices returns the registered devices, then the removed ones that are in the
// history. If unavailable is set, the registrations could not be read.
func (a *accountInfo) devices(unavailable bool) (ds []deviceView) {
	for i := range a.status.Registrations {
		ds = append(ds, a.device(&a.status.Registrations[i]))
	}
	there := len(ds)
	for i := range a.lines {
		l := &a.lines[i]
		if l.kind != isChange {
			continue
		}
		j := slices.IndexFunc(ds, func(d deviceView) bool { return d.key() == l.key })
		if j < 0 {
			if j = len(ds); j >= maxRows {
				continue
			}
			ds = append(ds, deviceView{Device: a.names.device(l.key)})
		}
		d := &ds[j]
		d.History = append(d.History[max(len(d.History)-7, 0):], deviceChange{l.at(), changeSentence(l, d.Name)})
		if j < there {
			continue
		}
		d.State, d.Limited, d.Since = "switched off", l.reason == push.ReasonLimit, l.at()
		if l.change == push.ChangeRemoved {
			d.Text = phrase("%v at %v.", changeSentence(l, d.Name), l.at())
		} else if unavailable { // it is probably still registered
			d.State, d.Since = "not known", time.Time{}
			d.Text = phrase("The database does not answer, so this server does not know whether the device gets notifications.")
		}
	}
	for i := range ds {
		d := &ds[i]
		known := a.track.device(d.key())
		d.Seen, d.Told, d.Resource = known.seen, known.notified, cmp.Or(d.Resource, known.resource)
		if d.Connected {
			d.Seen = a.now
		}
	}
	return ds
}

// Now describes the current state of the device in a few words.
func (d *deviceView) Now() sentence {
	switch {
	case !d.WaitsSince.IsZero():
		return phrase("*waiting* since %v", d.WaitsSince)
	case d.Disabled():
		return phrase("*disabled* since %v", d.Since)
	case d.State != "on":
		return phrase(d.State+"%v", sinceText(d.Since))
	case d.Connected:
		return phrase("connected")
	}
	s := phrase(map[bool]string{true: "asleep", false: "not connected"}[d.Asleep])
	if !d.Told.IsZero() {
		s.add(", last notified at %v", d.Told)
	}
	return s
}

func fromNanos(n int64) time.Time {
	if n == 0 {
		return time.Time{}
	}
	return time.Unix(0, n).UTC()
}

type sessionView struct {
	ID       string  `json:"id"`
	Resource string  `json:"resource,omitempty"`
	Client   string  `json:"client,omitempty"`
	Device   *Device `json:"device,omitempty"`
	State    string  `json:"state"` // "connected" or "asleep"
	Long     bool    `json:"extended"`
	Link     string  `json:"-"`
}

func (a *accountInfo) sessions() (out []sessionView) {
	for _, s := range a.status.Sessions {
		id := a.shownID(s.ID)
		v := sessionView{
			ID: id, Client: s.Client, Long: s.Extended,
			State: map[bool]string{true: "asleep", false: "connected"}[s.Hibernated],
			Link:  pageURL("account", "jid", a.jid, "session", id) + "#connection",
		}
		// The Engine keeps no resource of a session that has a client ID.
		v.Resource = cmp.Or(s.Resource, a.track.session(s.ID).Resource)
		if s.IsBound {
			v.Device = new(a.names.device(s.Bound))
		}
		out = append(out, v)
	}
	return out
}
