package pushhttp

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the top of an account's page: the headlines, and a strip
// for each device.

// accountAxis is the time axis of the strips.
type accountAxis struct {
	axis
	Sought *mark // the time that was looked up, or nil
	Now    bool  // whether the axis ends now
}

// accountAxisOf returns an axis for the last day, or for the part of it that is
// in the history. If the filter selects an earlier time, the axis ends there.
func accountAxisOf(now, kept time.Time, f *filter) *accountAxis {
	a := &accountAxis{axis: axisOf(kept, now, aDay), Now: true}
	if f.till.After(kept) && now.Sub(f.till) > aDay-time.Hour {
		a.axis, a.Now = axisOf(kept, f.till, aDay), false
	}
	if f.at.Add(time.Minute).After(a.From) {
		a.Sought = &mark{X: a.at(f.at)}
	}
	return a
}

// deviceGroup is a device, or several that were switched off for the same
// reason.
type deviceGroup struct {
	deviceView
	Strip  *strip
	Others []Device
}

// Count returns the number of devices in the group.
func (g *deviceGroup) Count() int { return 1 + len(g.Others) }

// groups groups and sorts an account's devices. Devices with trouble come
// first, and devices that were switched off last.
func groups(ds []deviceView, strips map[push.Key]*strip) (gs []deviceGroup) {
	rank := func(d *deviceView) int {
		return slices.Index([]bool{d.Disabled(), d.Limited, !d.WaitsSince.IsZero(),
			d.State != "on" && !d.Gone(), !d.Gone(), true}, true)
	}
	ds = slices.Clone(ds)
	slices.SortStableFunc(ds, func(a, b deviceView) int { return rank(&a) - rank(&b) })
	for _, d := range ds {
		if n := len(gs); n > 0 && d.Gone() && gs[n-1].Gone() && d.Limited == gs[n-1].Limited &&
			d.Service == gs[n-1].Service && (d.Limited || len(ds) > 8) {
			gs[n-1].Others, gs[n-1].Strip = append(gs[n-1].Others, d.Device), nil
			continue
		}
		gs = append(gs, deviceGroup{deviceView: d, Strip: strips[d.key()]})
	}
	return gs
}

// maxColumns limits the device columns of the table of messages. If the
// messages of a page concern more devices, the table has no device columns.
const maxColumns = 5

// headlines sets the headlines: one for each device with trouble, or one for
// all devices. The argument missed reports whether the user has missed a
// message for lack of a device.
func (v *accountPage) headlines(missed bool) {
	on, limited := 0, []time.Time(nil) // when the limit switched off devices
	for i := range v.Devices {
		d := &v.Devices[i]
		if d.Limited {
			limited = append(limited, d.Since)
		}
		if d.Disabled() || !d.WaitsSince.IsZero() {
			v.Heads = append(v.Heads, phrase("%v: %v", d.Name, d.Now()))
		}
		if !d.Gone() && !d.Disabled() && d.State != "not known" {
			on++
		}
	}
	const noDevice = "No device has notifications switched on"
	notified := "Notifications are on for " + plural(on, "device")
	if limited != nil {
		v.Heads = slices.Insert(v.Heads, 0, phrase("*This server has switched off "+
			plural(len(limited), "device")+"* since %v", slices.MinFunc(limited, time.Time.Compare)))
		v.Told.then("The user has more devices than this server allows (Policy.MaxRegistrations). " +
			"It keeps the devices whose apps were the last to switch notifications on. " +
			"To switch another device on again, open its app. " + notified + ".")
	}
	if v.Deferred > 0 {
		v.Told.then(plural(v.Deferred, "event is", "events are") +
			" waiting for the database. This page does not show them yet.")
	}
	switch {
	case v.Unavailable && on == 0:
		v.Heads = append(v.Heads, phrase("*The database does not answer*, so this server does not know the user’s devices"))
	case len(v.Heads) > 0:
		v.Heads = firstHeads(v.Heads)
	case on > 0:
		v.Heads = append(v.Heads, phrase(notified))
	case missed:
		v.Heads = append(v.Heads, phrase("*"+noDevice+"*"))
	case slices.ContainsFunc(v.Sessions, func(s sessionView) bool { return s.State == "connected" }):
		v.Heads = append(v.Heads, phrase("Nothing to do: the user is connected"))
		v.Told.then(noDevice + ". The user needs them only while not connected.")
	default:
		v.Heads = append(v.Heads, phrase(noDevice))
	}
}

// nearest returns the message that best answers a question about a time. Of the
// minutes with messages, it takes the nearest within ten minutes. Of the
// messages of that minute, it takes the first with the worst result. wrong is
// the number of messages of that minute with which something went wrong.
func (a *accountInfo) nearest(all []*message, at time.Time) (m *message, wrong int) {
	minute := func(m *message) time.Time { return m.at.Truncate(time.Minute) }
	distance, worst := 10*time.Minute, 0
	for _, o := range all {
		if d := minute(o).Sub(at.Truncate(time.Minute)).Abs(); !o.silent && d < distance {
			m, wrong, worst, distance = o, 0, 0, d
		} else if o.silent || m == nil || !minute(o).Equal(minute(m)) {
			continue
		}
		weight := 0
		for _, k := range a.answers(o) {
			weight = max(weight, k.weight(a.now))
		}
		if weight >= delayedOrRetried {
			wrong++
		}
		if weight > worst {
			m, worst = o, weight
		}
	}
	return m, wrong
}

// summary describes the state of the devices, and one message: the message that
// was looked up, or else the latest message with trouble. If something went
// wrong in the minute that was looked up, that comes first.
func (a *accountInfo) summary(v *accountPage) {
	m, intro := v.sought, "The closest match is the"
	if i := slices.IndexFunc(v.Messages, func(m messageView) bool { return m.Trouble }); m == nil && i >= 0 {
		m, intro = v.Messages[i].message, "The latest problem is with the"
	} else if v.wrong > 0 {
		intro = "There was a problem with the"
	}
	if v.sought == nil && !v.Filter.at.IsZero() && len(v.Unkept) == 0 {
		v.Told.then("There was no message, call or wake-up" + v.Node + " around that time.")
	}
	if m != nil {
		v.Told.then(intro+" %v", link{kindLabel(m.kind), a.messageLink(m)})
		if m.from != "" {
			v.Told.add(" from %v", a.shownJID(m.from))
		}
		v.Told.add(" at %v.", exact(m.at))
		answers := slices.DeleteFunc(a.answers(m), func(k answerView) bool {
			return !k.concerned() || v.sought == nil && !k.Mark.trouble() && k.Mark != MarkWaiting
		})
		sortByWeight(answers, a.now)
		next := ""
		for _, answer := range answers[:min(len(answers), 3)] {
			v.Told.then("%v", answer.Text)
			if answer.Mark.trouble() && answer.Next != "" && answer.Next != next {
				next = answer.Next
				v.Told.then(next)
			}
		}
		if len(answers) > 3 {
			v.Told.then("The list of messages shows the results for the other devices.")
		}
	}
	v.headlines(slices.ContainsFunc(a.messages, func(m *message) bool { return !m.silent && m.missed() }))
	if v.wrong > 0 {
		v.Heads = slices.Insert(v.Heads, 0, phrase("*"+plural(v.wrong, "message")+" had a problem* at %v", m.at))
	}
	for _, h := range v.Heads {
		v.First.then("%v.", h)
	}
	v.First.then("%v", v.Told)
}
