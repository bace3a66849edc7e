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

// These are the places of the stops, from left to right.
const (
	atServer  = "34%"
	atService = "67%"
	atDevice  = "98%"
)

// Way returns the diagram for the answer.
func (a *answerView) Way(now time.Time) way {
	if !a.wasSent() {
		return a.wayWithoutPush()
	}
	f := a.delivery
	began := f.publishes[0].at()
	server := stop{X: atServer, Sign: "ok", Text: "notify"}
	if after := f.notify.at().Sub(f.of.raised); after >= time.Second {
		server.Note = "after " + roundedSpan(after)
	}
	service := stop{
		X:    atService,
		Sign: "stop",
		Text: cmp.Or(f.publish.text, noAnswer),
		Note: plural(len(f.publishes), "try", "tries"),
	}
	ended := cmp.Or(fromNanos(f.publish.end), now)
	w := way{Leg: "bad", Took: roundedSpan(ended.Sub(began))}
	var device []stop
	switch {
	case f.publish.accepted():
		w.Leg = a.Sign()
		service.Sign = a.Sign()
		service.Text = "accepted" // "alert accepted" does not fit on phones
		device = []stop{{X: atDevice, Sign: "none", Text: "not known"}}
	case a.Mark == MarkWaiting:
		w.Leg = "wait"
		w.Took = roundedSpan(now.Sub(began))
		service.Sign = "wait"
	case a.Mark == MarkFetched:
		device = []stop{{X: atDevice, Sign: "conn", Note: "fetched it"}}
	}
	w.Stops = append([]stop{server, service}, device...)
	return w
}

// wayWithoutPush returns the diagram for a message whose notification has not
// left this server.
func (a *answerView) wayWithoutPush() way {
	if a.Sign() != "conn" {
		server := stop{X: atServer, Sign: cmp.Or(a.Sign(), "none"), Text: a.Label}
		return way{Leg: "dots", Stops: []stop{server}}
	}
	server := stop{X: atServer, Sign: "ok", Text: "connected"}
	if a.Mark == MarkFetched {
		server.Text = "kept for it"
	}
	device := stop{X: atDevice, Sign: "conn", Text: "on its connection"}
	return way{Direct: true, Stops: []stop{server, device}}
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
		needless := (a.Mark == MarkShown || a.Mark == MarkOwn) && !a.wasSent()
		switch {
		case a.Mark.trouble() || a.Mark == MarkWaiting || a.Late > 0:
			wrong = append(wrong, head)
		case a.Sign() == "ok":
			notified[a.Device] = true
		case a.concerned() && !needless:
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
	case len(n.Carried) > 0, n.Wishes != nil && n.Wishes.Encryption != nil:
		return "The notification contained the text of the message, encrypted for the app."
	case p.IncludeBody && n.Body != "" && n.Body != cmp.Or(p.StandIn, "New Message!"):
		return "The notification contained the text of the message."
	}
	return "The notification only said “New Message!” or something similar, " +
		"because this server does not send texts to push services (Policy.IncludeBody). " +
		"The app fetches the text itself. If the phone never shows the text, " +
		"check whether it lets the app run in the background."
}
