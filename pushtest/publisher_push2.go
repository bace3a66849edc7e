package pushtest

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/wishes"
)

// This file tests a Publisher of Push 2.0.

// Push2Publisher tests a push.Publisher for hosts that offer Push 2.0
// (urn:xmpp:push2:0).
//
// newPublisher must meet the same conditions as for the function Publisher.
// The difference is that service receives messages, and returns messages of
// type error. The tests take several times as long as the push.Publisher waits
// for an error after a message.
func Push2Publisher(
	t testing.TB,
	newPublisher func(t testing.TB, service func(stanza []byte) (replies [][]byte)) push.Publisher,
) {
	for _, c := range []struct {
		name string
		test func(p *publisherTest)
	}{
		{"silence is success", push2Accepted},
		{"an error becomes a ReplyError", push2Refused},
		{"each stanza is sent in its own message", push2Split},
		{"errors from other addresses are ignored", push2Strangers},
	} {
		runSubtest(t, c.name, func(t testing.TB) {
			p := &publisherTest{TB: t, answer: keepSilent}
			p.Publisher = newPublisher(t, p.serve)
			c.test(p)
		})
	}
}

// notification2 returns a notification of Push 2.0. For each body, it contains
// a message with this body.
func notification2(bodies ...string) *push.Notification {
	n := &push.Notification{
		Account: "juliet@" + Host, Service: Service, Node: push.Push2Node + "phone",
		Class: push.ClassImportant, Count: 1, Try: 1,
		Wishes: &wishes.Wishes{Push2: &wishes.Push2{
			Client: wishes.NewSecret("c-phone"), Matches: []wishes.Match{{}},
		}},
	}
	for _, b := range bodies {
		st := push.Stanza{
			From: "romeo@example.net", Kind: push.KindMessage, Class: push.ClassImportant, Body: b,
		}
		n.Carried = append(n.Carried, push.Carried{Stanza: st})
	}
	return n
}

// errorMessage returns a message of type error.
func errorMessage(from, id, payload string) []byte {
	return formatStanza("message", "error", from, id, Host, payload)
}

func (p *publisherTest) wantMessages(what string, n *push.Notification, want int) {
	p.Helper()
	before := len(p.sent())
	p.wantSuccess(what, n)
	got := p.sent()[before:]
	ids := map[string]bool{}
	for _, m := range got {
		ids[m.Get("id")] = true
		isAddressed := m.Get("from") == Host && m.Get("to") == Service
		if m.Name.Local != "message" || !isAddressed || len(m.Get("id")) < 16 {
			p.Errorf("%s: sent %s", what, outline(m))
		}
		for _, c := range m.Children() {
			parts := c.Children()
			namesClient := len(parts) >= 2 && parts[0].Text() == "c-phone"
			if !c.Is(push.NSPush2, "notification") || !namesClient {
				p.Errorf("%s: the payload is %s", what, outline(c))
			}
		}
	}
	if len(got) != want || len(ids) != want {
		p.Errorf("%s: %d messages with %d different IDs were sent, want %d",
			what, len(got), len(ids), want)
	}
}

func push2Accepted(p *publisherTest) {
	p.wantMessages("a notification", notification2(), 1)
	p.answerWith(func(m *element.Element) [][]byte {
		const thanks = `<message from="%s" to="%s" id="%s"><body>thanks</body></message>`
		return [][]byte{fmt.Appendf(nil, thanks, Service, Host, m.Get("id"))}
	})
	p.wantMessages("a message that is no error", notification2(), 1)
}

func push2Refused(p *publisherTest) {
	for _, want := range []push.Reply{
		{Type: "wait", Condition: "resource-constraint"},
		{Type: "cancel", Condition: "item-not-found"},
		{Type: "auth", Condition: "forbidden"},
		{Type: "modify", Condition: "bad-request"},
	} {
		payload := errorPayload(want.Type, want.Condition, "")
		p.answerWith(func(m *element.Element) [][]byte {
			return [][]byte{errorMessage(Service, m.Get("id"), payload)}
		})
		p.wantReply(want.Condition, notification2(), want)
	}
}

func push2Split(p *publisherTest) {
	p.wantMessages("one stanza", notification2("a"), 1)
	p.wantMessages("three stanzas", notification2("a", "b", "c"), 3)
	sent := 0
	p.answerWith(func(m *element.Element) [][]byte {
		sent++
		if sent < 3 {
			return nil
		}
		return [][]byte{errorMessage(Service, m.Get("id"), goneError)}
	})
	p.wantReply("an error to the last of three", notification2("a", "b", "c"),
		push.Reply{Type: "cancel", Condition: "gone"})
}

func push2Strangers(p *publisherTest) {
	// In these stanzas, {id} stands for the ID of the notification.
	for what, reply := range map[string][]byte{
		"an error from elsewhere":  errorMessage("evil.example", "{id}", goneError),
		"an error from a resource": errorMessage(Service+"/x", "{id}", goneError),
		"an error to another":      errorMessage(Service, "{id}x", goneError),
		"an error without an ID":   errorMessage(Service, "", goneError),
		"an error that is an IQ":   replyFrom(Service, "{id}", Host, goneError),
		"a result that is an IQ":   replyFrom(Service, "{id}", Host, ""),
	} {
		p.answerWith(func(m *element.Element) [][]byte {
			return [][]byte{bytes.Replace(reply, []byte("{id}"), escape(m.Get("id")), 1)}
		})
		err := p.publish(what, notification2())
		if err != nil && push.ReplyOf(err) != (push.Reply{Missing: true}) {
			p.Errorf("%s was accepted: %v", what, err)
		}
	}
}
