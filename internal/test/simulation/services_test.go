package simulation

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file contains the push services. They record each publish, for the
// oracle.

var (
	services = []part{"push1.example.net", "push2.example.net"}
	// replies contains the errors with which a push service can answer.
	replies = map[fault]error{
		isBusy:   &push.ReplyError{Type: "wait", Condition: "resource-constraint"},
		refuses:  &push.ReplyError{Type: "auth", Condition: "forbidden"},
		isFaulty: &push.ReplyError{Type: "cancel", Condition: "internal-server-error"},
		saysGone: &push.ReplyError{Type: "cancel", Condition: "gone"},
	}
	// bounces contains the errors with which the own server answers if it
	// cannot reach a push service.
	bounces = map[fault]error{
		isNotFound:    &push.ReplyError{Type: "cancel", Condition: "remote-server-not-found"},
		isUnreachable: &push.ReplyError{Type: "wait", Condition: "remote-server-timeout"},
	}
)

// Publish sends a notification to a push service, which answers within 50
// milliseconds if it works.
func (p *process) Publish(ctx context.Context, n *push.Notification) (err error) {
	p.lock()
	defer p.unlock()
	if !p.isCalled("Publish") {
		return errEnded
	}
	d := p.byJID[n.Account].device(deviceName(n))
	d.note(d.user, "%s gets a publish: %v, try %d, since %v",
		d.name, n.Class, n.Try, n.Since.Sub(p.began))
	d.checkPublish(n)
	tr := p.troubleOf(d.service, d.user)
	l, slots := p.line(d.service), d.serviceSlots()
	isIgnored := tr != nil && tr.how == timesOut && tr.users+p.lively <= p.slots
	if isIgnored {
		l, slots = d.ignoredLine(), 1
	}
	defer p.occupy(l, slots, forever)()
	defer p.occupy(d.callLine(), d.callSlots(), forever)()
	pub := &publish{span: span{p.now(), forever}, class: n.Class, process: p}
	pub.arrives = tr == nil || tr.how == isSlow
	d.publishes = append(d.publishes, pub)
	err = double.ErrDown // if it panics
	defer func() { d.published(pub, n, err, isIgnored) }()
	if tr != nil {
		pub.hangs = tr.how == hangs
		p.missedReply = p.missedReply || replies[tr.how] == nil
		err = p.suffer(ctx, tr)
	} else {
		err = p.wait(ctx, 50*time.Millisecond)
		if err == nil && p.other.isLinked() && (d.user.number+len(d.publishes))%2 == 0 {
			d.note(d.user, "%s's reply arrives at the other process", d.name)
			err = p.awaitReplyFrom(ctx, p.other)
		}
	}
	if err == nil && d.hasOldSecret(n) {
		d.note(d.user, "%s's old secret is refused", d.name)
		return errOldSecret
	}
	return err
}

// lingers is how long a stopped process still gets replies.
const lingers = 5 * time.Second

// isLinked reports whether a push service can reply to p, which can be nil.
func (p *process) isLinked() bool { return p != nil && (!p.ended || p.now() < p.linkedUntil) }

// awaitReplyFrom lets a reply for p arrive at another process, and waits for it
// as a Router does.
func (p *process) awaitReplyFrom(ctx context.Context, other *process) (err error) {
	id := p.exchange.NewID(nil)
	arrived := make(arrival, 1)
	p.exchange.Await(id, arrived)
	defer p.exchange.Forget(id)
	other.exchange.Pass(relay.Reply{ID: id})
	p.unlocked(func() {
		select {
		case <-arrived:
		case <-ctx.Done():
			err = ctx.Err()
		}
	})
	if p.ended {
		return errEnded
	}
	return err
}

// arrival implements relay.Waiter.
type arrival chan struct{}

func (a arrival) Receive(relay.Reply) { a <- struct{}{} }

// published records the end of a publish, and the pause that may follow it.
func (d *device) published(pub *publish, n *push.Notification, err error, isIgnored bool) {
	now := d.now()
	pub.to = now
	d.inFlight.add(pub.from, now)
	d.activeAt = now
	pub.canceled = errors.Is(err, context.Canceled)
	pub.accepted = pub.canceled && pub.arrives
	reply, isReply := errors.AsType[*push.ReplyError](err)
	isAnswered := isReply && !strings.HasPrefix(reply.Condition, "remote-server-")
	d.excuseHangingPublisher(pub)
	switch {
	case pub.process.ended:
		return
	case err == nil:
		pub.accepted = true
		pub.excuseLateReply(n)
		if !pub.mayRepeat { // otherwise the reply has counted as missing
			d.failingSince = 0
			return
		}
	case err == errOldSecret: // the publish must be repeated with the new one
	case d.usesPush2() && isAnswered && reply.Type != "wait":
		d.excuseRejected(pub)
	case err == replies[saysGone]:
		d.unregister()
	case isIgnored:
		d.ignoredLine().excuseMissingReply(now)
	case !isAnswered:
		d.silentLine().excuseMissingReply(now)
	}
	d.failingSince = cmp.Or(d.failingSince, pub.from)
	pub.blames = isAnswered && reply.Type != "wait"
	d.excuseBackoff(pub)
}

// callLine returns the line of the device's push service for phone calls.
func (d *device) callLine() *line { return d.line(d.service + " for calls") }

// silentLine returns a line that is full while the device's push service is
// paused, because it has stopped replying.
func (d *device) silentLine() *line { return d.line(d.service + " is silent") }

// ignoredLine returns the line of the devices that the device's push service
// ignores, while it answers for others.
func (d *device) ignoredLine() *line { return d.line(d.service + " ignores") }
