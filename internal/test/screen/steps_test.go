package screen

import (
	"maps"
	"slices"
	"time"
)

// This file contains the steps of stories.

// A menu contains steps by their names.
type menu map[string]func()

func (m menu) names() []string { return slices.Sorted(maps.Keys(m)) }

// menu returns the steps that can happen now. A story begins with news, because
// its setup covers what can happen before.
func (w *world) menu() menu {
	m := menu{}
	w.offerMessages(m, "romeo", romeo)
	w.offerCalls(m, "", romeo)
	if w.hasSession() {
		m["line"] = func() {
			n := w.addNews(room)
			w.routeLine("Tybalt", n.id, n.sent)
		}
	}
	if len(w.news) == 0 {
		return m
	}
	w.offerMessages(m, "nurse", nurse)
	if w.lastCall(romeo) != nil {
		w.offerCalls(m, "nurse-", nurse)
	}
	for _, c := range w.clients {
		w.offerAnswers(m, c)
	}
	for _, c := range w.phones {
		w.offerLinks(m, c)
	}
	w.offerOthers(m)
	return m
}

// offerMessages lets a contact write, and correct or retract the last message.
func (w *world) offerMessages(m menu, name, contact string) {
	m[name] = func() {
		n := w.addNews(contact)
		w.routeIn(contact, n.id, body(n.id), n.sent)
	}
	n := w.lastMessage(contact)
	if n == nil || n.retracted != nil {
		return
	}
	m[name+"-retracts"] = func() {
		n.retracted = w.newFact(nil)
		w.routeIn(contact, w.newID(), retraction(n.id), n.retracted)
	}
	if n.corrected == nil {
		m[name+"-corrects"] = func() {
			n.corrected = w.newFact(nil)
			w.routeIn(contact, w.newID(), correction(n.id), n.corrected)
		}
	}
}

// offerCalls lets a contact call, hang up, or finish a conversation (XEP-0353).
func (w *world) offerCalls(m menu, prefix, contact string) {
	call := w.lastCall(contact)
	if call != nil && call.ended == nil && time.Since(call.sent.at) < 2*ringTime {
		m[prefix+"hangup"] = func() {
			call.ended = w.newFact(nil)
			w.routeIn(contact, w.newID(), jingle("retract", call.id, ""), call.ended)
		}
		return
	}
	m[prefix+"call"] = func() {
		n := w.addNews(contact)
		n.isCall = true
		w.routeIn(contact, n.id, jingle("propose", n.id, audio), n.sent)
	}
	if call != nil && call.answer == "proceed" && call.finished == nil {
		m[prefix+"finish"] = func() {
			call.finished = w.newFact(nil)
			w.routeIn(contact, w.newID(), jingle("finish", call.id, success), call.finished)
		}
	}
}

// offerAnswers lets Juliet answer on the client c. On a phone, she answers only
// the news that the open app has.
func (w *world) offerAnswers(m menu, c *client) {
	canAnswer := func(n *news) bool {
		return n != nil && (c == w.laptop || c.link == open && c.screen.view(n.sent).received)
	}
	offer := func(name string, answer func()) {
		m[c.name+"-"+name] = func() {
			if c.link == out {
				w.login(c)
			}
			w.flush(c)
			answer()
		}
	}
	text := w.lastMessage(romeo)
	call := w.lastCall(romeo)
	if canAnswer(text) || text == nil && canAnswer(call) {
		offer("writes", func() {
			w.routeOut(c, stanza{xml: body("mine"), facts: w.read(c, romeo, nil), dull: true})
		})
	}
	if canAnswer(text) && text.retracted == nil && !text.marked {
		offer("marks", func() {
			text.marked = true
			w.routeOut(c, stanza{xml: marker(text.id), facts: w.read(c, romeo, text), dull: true})
		})
	}
	if canAnswer(call) && call.rings() {
		offer("proceeds", func() { w.answerCall(c, call, "proceed") })
		offer("rejects", func() { w.answerCall(c, call, "reject") })
	}
	if canAnswer(w.lastMessage(room)) {
		offer("line", func() { w.routeOwnLine(c, w.read(c, room, nil)) })
	}
}

func (w *world) answerCall(c *client, call *news, answer string) {
	call.answer = answer
	call.ended = w.newFact(c)
	facts := []*fact{call.ended}
	if w.story.has("accepts") {
		first := answer
		if answer == "proceed" {
			first = "accept"
		}
		w.routeToSelf(c, stanza{xml: jingle(first, call.id, ""), facts: facts})
	}
	w.routeOut(c, stanza{xml: jingle(answer, call.id, ""), facts: facts})
}

// offerLinks lets the phone c come and go. The steps of the second phone begin
// with its name.
func (w *world) offerLinks(m menu, c *client) {
	offer := func(name string, do func(*client), from ...link) {
		if c != w.phones[0] {
			name = c.name + "-" + name
		}
		if slices.Contains(from, c.link) {
			m[name] = func() { do(c) }
		}
	}
	offer("dies", func(c *client) { c.link = dead }, open)
	offer("noticed", w.hibernate, open, dead)
	offer("logout", w.logout, open)
	offer("expires", w.end, asleep)
	offer("peeks", w.peek, asleep, out)
	offer("resumes", withAcks(true, w.resume), dead, asleep)
	offer("login", withAcks(true, w.login), dead, asleep, out)
	if c == w.phones[0] {
		offer("resumes-noack", withAcks(false, w.resume), dead, asleep)
		offer("login-noack", withAcks(false, w.login), dead, asleep, out)
	}
	if c.noAcks {
		offer("acks", withAcks(true, w.flush), open)
	}
	if len(w.unfetched(c)) > 0 {
		offer("fetches", w.fetch, open)
	}
}

// withAcks returns a step that first sets whether the client acknowledges.
func withAcks(acks bool, do func(*client)) func(*client) {
	return func(c *client) {
		c.noAcks = !acks
		do(c)
	}
}

// peek does what a woken app does: it gets its messages, and leaves.
func (w *world) peek(c *client) {
	const stay = 907 * time.Millisecond
	c.noAcks = false
	if c.link == asleep {
		w.resume(c)
		w.wait(stay)
		w.hibernate(c)
		return
	}
	w.login(c)
	w.fetch(c)
	w.wait(stay)
	w.end(c)
}

// offerOthers lets time pass, the server restart, or the push service change
// its mood. It also lets Romeo type, which stands for any plain stanza.
func (w *world) offerOthers(m menu) {
	m["minute"] = func() { w.wait(time.Minute) }
	if w.days < 2 {
		m["day"] = func() {
			w.days++
			w.idle(24 * time.Hour)
		}
	}
	phone := w.phones[0]
	if phone.link == dead || phone.link == asleep {
		m["types"] = w.routeTyping
	}
	m["restart"] = func() { w.restart(nil) }
	if phone.link != out {
		m["restart-keep"] = func() { w.restart(w.phones) }
	}
	if w.mood == fine {
		m["busy"] = func() { w.setMood(busy) }
	} else {
		m["recovers"] = func() { w.setMood(fine) }
	}
}

// idle lets two minutes pass, and then d. In between, the server closes each
// connection that stays silent.
func (w *world) idle(d time.Duration) {
	w.wait(2 * time.Minute)
	for _, c := range w.phones {
		if c.link == dead || c.link == open && c.noAcks {
			w.hibernate(c)
		}
	}
	if !w.hasSession() && d > 10*time.Minute {
		w.forgotAt = time.Now()
	}
	w.wait(d)
}
