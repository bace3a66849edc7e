package screen

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
)

// This file is the push service.

// A mood says what the push service does with a publish.
type mood string

const (
	fine mood = "fine" // it notifies the phone, and replies
	slow mood = "slow" // it notifies the phone, and replies two steps later
	mute mood = "mute" // it notifies the phone, and its reply is lost
	busy mood = "busy" // it replies with an error of the type wait
	down mood = "down" // the publish is lost
)

var badMoods = []mood{slow, mute, busy, down}

func (m mood) notifies() bool { return m != busy && m != down }

func (w *world) setMood(m mood) {
	if !w.mood.notifies() && m.notifies() {
		w.recoveredAt = time.Now()
	}
	w.mood = m
}

// A publish is one call of Publish.
type publish struct {
	*push.Notification
	served   chan mood   // gets a value when the story has handled the publish
	accepted atomic.Bool // the library has got a positive reply
}

// Publish implements push.Publisher. It passes n to the story's goroutine, and
// then waits for the reply as a push.Router does.
func (w *world) Publish(ctx context.Context, n *push.Notification) error {
	const roundTrip = 23 * time.Millisecond
	p := &publish{Notification: n, served: make(chan mood)}
	w.publishes <- p
	var err error
	switch m := <-p.served; {
	case m == busy:
		time.Sleep(roundTrip)
		err = &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	case m == down && n.IsPush2(): // a later loss would count as a success
		time.Sleep(roundTrip)
		err = push.ErrNotReached
	case n.IsPush2(): // only an error has a reply
		_ = sleep(ctx, 2*time.Second+roundTrip)
	case m == fine:
		err = sleep(ctx, roundTrip)
	case m == slow:
		err = sleep(ctx, 6500*time.Millisecond+roundTrip)
	default:
		<-ctx.Done()
		err = ctx.Err()
	}
	p.accepted.Store(err == nil)
	return err
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// wait lets time pass, and serves the publishes meanwhile.
func (w *world) wait(d time.Duration) { w.serveUntil(time.After(d)) }

func (w *world) serveUntil(end <-chan time.Time) {
	for {
		select {
		case p := <-w.publishes:
			w.serve(p)
			p.served <- w.mood
		case <-end:
			for _, c := range w.phones {
				c.screen.judgeDelays()
			}
			return
		}
	}
}

// serve passes a publish on to its phone, if the service's mood allows that.
func (w *world) serve(p *publish) {
	i := slices.IndexFunc(w.phones, func(c *client) bool { return c.name == tokenOf(p) })
	s := w.phones[i].screen
	s.judgeDelays()
	if w.mood == down && !p.IsPush2() {
		s.lostAt = time.Now()
	}
	if !w.mood.notifies() {
		s.failedAt = time.Now()
		return
	}
	for _, part := range p.Split() {
		received := wireOf(w.t, part)
		if w.rewrite != nil {
			received.stanza = w.rewrite.Replace(received.stanza)
		}
		n := notification{publish: p, at: time.Now(), endsCall: part.CallEnd}
		s.app.read(w.t, received, &n)
		w.log.Info("PUSH", "to", s.phone.name, "class", n.class, "end", n.endsCall,
			"badge", n.badge, "content", n.content)
		if w.tamper != nil {
			w.tamper(&n)
		}
		if !n.isLost {
			s.notify(n)
		}
	}
}

// tokenOf returns the device token of a publish, which is its phone's name.
func tokenOf(p *publish) string {
	if p.IsPush2() {
		return p.Wishes.Push2.Client.Reveal()
	}
	return p.Node
}
