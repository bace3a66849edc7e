package jetstream

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/hostcall"
)

// Publish sends a notification.
func (w *world) Publish(ref partition.Ref, note push.Notification) {
	l := w.partition
	n := l.n
	sent := time.Now()
	if n.obs.Sent != nil {
		own := note
		n.observe(func() { n.obs.Sent(sent, &own) })
	}
	g := n.queues.sent(l, ref)
	n.work.Go(func() {
		n.counts.publishing.Add(1)
		reply := n.send(&note, func() {
			n.queues.done(g, ref.Account, push.Reply{Missing: true})
			g = nil
		})
		n.counts.publishing.Add(-1)
		took := time.Since(sent)
		l.enqueue(func() {
			res := l.owner.Replied(time.Now(), ref, reply)
			if n.obs.Replied != nil {
				own := note
				n.observe(func() { n.obs.Replied(time.Now(), &own, reply, res, took) })
			}
			n.logReply(&note, reply, res, took)
		})
		n.queues.done(g, ref.Account, reply)
	})
}

// send calls the host's hooks and then the Publisher. It calls onTimeout if the
// Publisher has not returned in time.
func (n *Node) send(note *push.Notification, onTimeout func()) push.Reply {
	ctx, cancel := context.WithTimeout(n.ctx, cmp.Or(n.policy.ReplyTimeout, 30*time.Second))
	defer cancel()
	if u := n.cfg.Push.Unread; u != nil {
		var unread int
		var err error
		account := note.Account
		call := func() { unread, err = u.Unread(ctx, account) }
		if n.callHook(&n.hooks.unread, account, call) && err == nil {
			note.Unread = max(unread, 0)
		}
	}
	if reply, vetoed := n.vetoPublish(ctx, note); vetoed {
		return reply
	}
	return n.callPublisher(ctx, *note, onTimeout)
}

// vetoPublish calls the host's Vetoer, which can change the notification. It
// reports whether the Vetoer has stopped or delayed the publish.
func (n *Node) vetoPublish(ctx context.Context, note *push.Notification) (push.Reply, bool) {
	v := n.cfg.Push.Veto
	if v == nil {
		return push.Reply{}, false
	}
	own := *note
	var why string
	if !n.callHook(&n.hooks.vetoPublish, own.Account, func() { why = v.VetoPublish(ctx, &own) }) {
		return push.Reply{}, false
	}
	if why != "" {
		return push.Reply{Vetoed: why}, true
	}
	if own.NotBefore.After(time.Now()) {
		return push.Reply{Vetoed: "not now", NotBefore: own.NotBefore}, true
	}
	own.NotBefore = time.Time{}
	*note = own
	return push.Reply{}, false
}

// callPublisher calls the Publisher and returns the reply. Only the Publisher
// knows whether the notification was sent. So if the Publisher does not return
// soon after the end of ctx, callPublisher calls onTimeout. It then waits until
// the Publisher returns or this node leaves the cluster.
func (n *Node) callPublisher(ctx context.Context, note push.Notification,
	onTimeout func()) push.Reply {
	f := &n.hooks.publish
	if f.Hanging() >= f.MaxHanging {
		f.Skip()
		return push.Reply{
			Missing: true,
			Failure: push.ErrUnsendable,
			Detail:  "too many earlier calls of the Publisher have not returned",
		}
	}
	replies := make(chan push.Reply, 1)
	go func() {
		reply := push.Reply{Missing: true, Detail: "the Publisher panicked"}
		defer func() { replies <- reply }()
		_ = f.Guard(func() error {
			sent := note // the Publisher may modify note
			reply = sent.ReplyOf(n.cfg.Push.Publisher.Publish(ctx, &note))
			return nil
		})
	}()
	select {
	case reply := <-replies:
		return reply
	case <-ctx.Done():
	}
	select {
	case reply := <-replies:
		return reply
	case <-time.After(hostcall.Grace):
	}
	f.Overran(note.Account)
	onTimeout()
	select {
	case reply := <-replies:
		f.Returned(note.Account)
		return reply
	case <-n.leavingCtx.Done():
		return push.Reply{Missing: true, Detail: "the Publisher has not returned"}
	}
}

func (n *Node) logDecision(d *partition.Decided) {
	if !n.log.Enabled(n.ctx, slog.LevelDebug) {
		return
	}
	for i := range d.Decision.Verdicts {
		v := &d.Decision.Verdicts[i]
		n.log.LogAttrs(n.ctx, slog.LevelDebug, "push: decision",
			slog.String("account", d.Decision.Account), slog.String("event", d.Event.Name()),
			slog.Uint64("number", d.Number), slog.String("service", v.Service),
			slog.String("registration", v.Node), slog.Bool("notify", v.Notify),
			slog.String("class", v.Class.String()), slog.String("rule", v.Rule.String()),
			slog.String("reason", v.Reason.String()))
	}
}

func (n *Node) logReply(note *push.Notification, reply push.Reply, res push.Result,
	took time.Duration) {
	level := slog.LevelDebug
	if res.Outcome != push.OutcomeAccepted {
		level = slog.LevelInfo
	}
	if reply.Failure == push.ErrNoWayBack && res.RetryAt.IsZero() {
		level = slog.LevelWarn // only the operator can open the way
	}
	if n.log.Enabled(n.ctx, level) {
		n.log.LogAttrs(n.ctx, level, "push: publish "+res.Outcome.String(),
			slog.String("account", note.Account), slog.String("service", note.Service),
			slog.String("registration", note.Node), slog.String("class", note.Class.String()),
			slog.Int("stanzas", note.Count), slog.Int("try", note.Try), slog.Duration("took", took),
			slog.String("text", reply.Detail))
	}
}
