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
	// time until the reply.
	Leg, Took string
	// Direct is set if the device received the message on its own connection.
	Direct bool
}

// stop is a point in the drawing of a notification's way to the device. Sign is
// an element of the list signs, or "none".
type stop struct{ X, Sign, Text, Note string }

func (a *answerView) way(now time.Time) way {
	const server, service, device = "34%", "67%", "98%"
	here := stop{server, "ok", "notify", ""}
	f := a.delivery
	switch a.Mark {
	case MarkShown, MarkFetched:
		here.Text = map[Mark]string{MarkShown: "connected", MarkFetched: "kept for it"}[a.Mark]
		return way{Direct: true, Stops: []stop{here, {device, "conn", "on its connection", ""}}}
	case MarkAlerted, MarkWoken, MarkWaiting, MarkFailed, MarkTooOld:
		if f.notify == nil {
			break
		}
		if after := f.notify.at().Sub(f.of.raised); after >= time.Second {
			here.Note = "after " + roundedSpan(after)
		}
		there := stop{service, a.Sign(), a.Label, plural(len(f.publishes), "try", "tries")}
		w := way{Leg: map[string]string{"ok": "ok", "late": "late", "wait": "wait",
			"stop": "bad"}[there.Sign], Took: roundedSpan(a.At.Sub(f.notify.at()))}
		if a.Mark == MarkWaiting {
			w.Took = roundedSpan(now.Sub(f.notify.at()))
		}
		if f.publish.accepted() {
			there.Text = "accepted" // "alert accepted" does not fit on phones
		} else if f.publish != nil {
			there.Text = cmp.Or(f.publish.text, noAnswer)
		}
		if w.Stops = []stop{here, there}; f.publish.accepted() {
			w.Stops = append(w.Stops, stop{device, "none", "not known", ""})
		}
		return w
	}
	here.Sign, here.Text = "none", a.Label
	if a.Mark.trouble() {
		here.Sign = "stop"
	}
	return way{Leg: "dots", Stops: []stop{here}}
}

// maxHeads limits the headlines of a page.
const maxHeads = 3

// storyHeadlines returns the headlines for a message. They name the devices
// that were notified late or not at all. If there are no such devices, the
// headline says how many devices were notified. The answers must be sorted by
// mood.
func storyHeadlines(answers []answerView) (hs []sentence) {
	notified := 0
	for i := range answers {
		a := &answers[i]
		if !a.Mark.trouble() && a.Mark != MarkWaiting && a.Late == 0 {
			if a.Sign() == "ok" {
				notified++
			}
			continue
		}
		if len(hs) == maxHeads {
			hs[maxHeads-1] = phrase("*and more*")
			break
		}
		if hs = append(hs, a.State()); a.Name != "" {
			hs[len(hs)-1] = phrase("%v: %v", a.Name, a.State())
		}
	}
	switch {
	case len(hs) > 0:
	case notified > 0:
		hs = append(hs, phrase(plural(notified, "device was", "devices were")+" notified"))
	default:
		hs = append(hs, phrase("No device needed a notification"))
	}
	return hs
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
