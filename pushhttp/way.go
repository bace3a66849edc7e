package pushhttp

import (
	"cmp"
	"time"

	"github.com/xmpp-push/push"
)

// way is a diagram of a message's way to a device: from the sender to this
// server, then to the push service, and then to the device. This server does
// not know what happens after a push service has accepted a notification.
type way struct {
	Stops []stop
	// Leg is the state of the part between this server and the push service:
	// "ok", "late", "wait", "bad", or "dots" if nothing was sent. Took is the
	// time from the first try to the last reply, or until now.
	Leg, Took string
	// Direct is set if the device received the message on its own connection.
	Direct bool
}

// stop is a point in the drawing of a notification's way to the device. Sign is
// an element of the list signs, or "none".
type stop struct{ X, Sign, Text, Note string }

// Way returns the diagram for the answer.
func (a *answerView) Way(now time.Time) way {
	const server, service, device = "34%", "67%", "98%"
	here, f := stop{server, "ok", "notify", ""}, a.delivery
	switch {
	case f != nil && f.publish != nil:
	case a.Sign() == "conn":
		here.Text = map[Mark]string{MarkShown: "connected", MarkFetched: "kept for it"}[a.Mark]
		return way{Direct: true, Stops: []stop{here, {device, "conn", "on its connection", ""}}}
	default: // nothing has left this server
		return way{Leg: "dots", Stops: []stop{{server, cmp.Or(a.Sign(), "none"), a.Label, ""}}}
	}
	if after := f.notify.at().Sub(f.of.raised); after >= time.Second {
		here.Note = "after " + roundedSpan(after)
	}
	there := stop{service, "stop", cmp.Or(f.publish.text, noAnswer), plural(len(f.publishes), "try", "tries")}
	w := way{Leg: "bad", Took: roundedSpan(cmp.Or(fromNanos(f.publish.end), now).Sub(f.publishes[0].at()))}
	switch w.Stops = []stop{here, there}; {
	case f.publish.accepted(): // "alert accepted" does not fit on phones
		w.Leg, w.Stops[1].Sign, w.Stops[1].Text = a.Sign(), a.Sign(), "accepted"
		w.Stops = append(w.Stops, stop{device, "none", "not known", ""})
	case a.Mark == MarkWaiting:
		w.Leg, w.Stops[1].Sign, w.Took = "wait", "wait", roundedSpan(now.Sub(f.publishes[0].at()))
	case a.Mark == MarkFetched:
		w.Stops = append(w.Stops, stop{device, "conn", "", "fetched it"})
	}
	return w
}

// maxHeads limits the headlines of a page.
const maxHeads = 3

// storyHeadlines returns the headlines for a message. They name the devices
// that were notified late or not at all. If there are no such devices, the
// headline says how many devices were notified, or else why none was. The
// answers must be sorted by weight.
func storyHeadlines(answers []answerView) []sentence {
	var wrong, others []sentence
	notified := make(map[Device]bool)
	for i := range answers {
		a := &answers[i]
		head := a.State()
		if a.Name != "" {
			head = phrase("%v: %v", a.Name, head)
		}
		switch {
		case a.Mark.trouble() || a.Mark == MarkWaiting || a.Late > 0:
			wrong = append(wrong, head)
		case a.Sign() == "ok":
			notified[a.Device] = true
		case a.concerned() && (a.Mark != MarkShown && a.Mark != MarkOwn || a.delivery != nil && a.delivery.publish != nil):
			others = append(others, head)
		}
	}
	switch {
	case wrong != nil:
		return firstHeads(wrong)
	case len(notified) > 0:
		return []sentence{phrase(plural(len(notified), "device was", "devices were") + " notified")}
	case others != nil:
		return firstHeads(others)
	}
	return []sentence{phrase("No device needed a notification")}
}

// firstHeads shortens a list of headlines about devices to maxHeads.
func firstHeads(hs []sentence) []sentence {
	if len(hs) <= maxHeads {
		return hs
	}
	return append(hs[:maxHeads-1], phrase("and "+plural(len(hs)-maxHeads+1, "more device")))
}

// saidIn returns a sentence about the text that a notification contained. It
// explains why a phone may show another text than that of the message.
func saidIn(n *push.Notification, p *push.Policy) string {
	switch {
	case n.Class < push.ClassImportant && n.Body == "":
		return ""
	case len(n.Carried) > 0 || n.Wishes != nil && n.Wishes.Encryption != nil:
		return "The notification contained the text of the message, encrypted for the app."
	case p.IncludeBody && n.Body != "" && n.Body != cmp.Or(p.StandIn, "New Message!"):
		return "The notification contained the text of the message."
	}
	return "The notification only said “New Message!” or something similar, because this server does not send texts to push services (Policy.IncludeBody). The app fetches the text itself. If the phone never shows the text, check whether it lets the app run in the background."
}
