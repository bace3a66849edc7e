package pace

import (
	"fmt"
	"testing"
)

// text returns the text of the publish in flight.
func (o *caller) text() Text {
	shown, _ := o.Flight().Text(o.Flight().Class())
	return shown
}

func bodies(b Bundle[string, content]) (all []string) {
	for _, c := range b.Contents {
		all = append(all, c.body)
	}
	return all
}

func TestText(t *testing.T) {
	first := Text{Sender: "sender 1", Body: "body 1"}
	second := Text{Sender: "sender 2", Body: "body 2"}
	for name, c := range map[string]struct {
		event func(*caller)
		want  Text
	}{
		"newer message":  {func(o *caller) { o.message(2) }, second},
		"marker":         {func(o *caller) { o.marker(2) }, first},
		"other session":  {func(o *caller) { o.session = "b"; o.marker(2) }, first},
		"withdrawn call": {func(o *caller) { o.call(2); o.Withdraw(is(2), read) }, first},
		"read":           {func(o *caller) { o.message(2); o.Withdraw(is(2), read) }, Text{}},
		"correction": {
			func(o *caller) { o.CorrectText(idOf(1), "new"); o.CorrectText(idOf(2), "other") },
			Text{Sender: "sender 1", Body: "new"},
		},
		"only a marker": {
			func(o *caller) { o.Withdraw(is(1), read); o.marker(2) }, Text{Sender: "sender 2"},
		},
		"read, and a marker": {
			func(o *caller) { o.message(2); o.Withdraw(is(2), read); o.marker(3) }, Text{},
		},
		"no body": {
			func(o *caller) { o.cfg.ShowsBody = false; o.message(2) }, Text{Sender: "sender 2"},
		},
		"no sender": {
			func(o *caller) { o.cfg.ShowsSender = false; o.message(2) }, Text{Body: "body 2"},
		},
	} {
		o := newCaller(t)
		o.message(1)
		c.event(o)
		o.sendsAfter(0)
		expect(t, name, o.text(), c.want)
	}
}

func TestParts(t *testing.T) {
	o := newCaller(t)
	for n := 1; n <= MaxContents+2; n++ {
		o.sleep(1)
		o.session = []string{"a", "b"}[n%2]
		if n == 3 {
			o.marker(n) // it has the lowest rank
		} else {
			o.message(n)
		}
	}
	o.sendsAfter(0)
	var parts []string
	o.NumberParts(func(_ uint8, c *content) { parts = append(parts, c.body[len("body "):]) })
	expect(t, "parts", parts, []string{"2", "4", "5", "6", "7", "8", "9", "10"})
	expect(t, "part of the text", o.text().Part, MaxContents)

	o.end(Lost)
	o.sendsAfter(interval)
	o.AcceptParts([MaxContents]bool{0: true, 2: true})
	expect(t, "Try after a partial success", o.Publish(o.now).Try, 1)
	o.end(Transient)
	o.holds("[1 3 4 6 7 8 9 10]", "[]")
}

func TestChangeSettingsCutsTexts(t *testing.T) {
	o := newCaller(t)
	o.failFor(0)
	o.message(2)
	private := *o.cfg
	private.ShowsBody = false
	o.ChangeSettings(o.cfg, &private, interval, interval)
	o.ChangeSettings(&private, o.cfg, interval, interval) // this brings no text back
	expect(t, "TextCuts", o.Publish(o.now).TextCuts, 1)
	expect(t, "text in flight", o.text(), Text{Sender: "sender 1"})
	o.end(Lost)
	o.sendsAfter(interval)
	expect(t, "text of the retry", o.text(), Text{Sender: "sender 2"})
	expect(t, "contents", bodies(o.Flight()), []string{"", ""})
}

// A stanza that loses its content still counts.
func TestEditContents(t *testing.T) {
	o := newCaller(t)
	o.message(1)
	o.send()
	o.message(2)
	o.message(3)
	o.EditContents(func(c *content, info ContentInfo) bool {
		c.body = fmt.Sprint("in flight: ", info.InFlight)
		return info.ID != idOf(2)
	})
	o.end(Transient)
	bodies := make(map[uint64]string)
	for id, c := range o.Waiting().Contents {
		bodies[id] = c.body
	}
	want := map[uint64]string{idOf(1): "in flight: true", idOf(3): "in flight: false"}
	expect(t, "contents", bodies, want)
	o.holds("[1 2 3]", "[]")
}
