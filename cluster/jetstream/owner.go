package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file carries out the work of a partition's owner: its requests to the
// log, its reports, its publishes through the node's push.Dispatcher, and its
// messages to other nodes.

// world implements partition.World with JetStream. Its methods are called by
// the tasks of a localPartition and return at once. When the reply to a request
// arrives, world adds a task that passes the reply to the owner.
type world struct {
	partition *localPartition
	manifest  manifest // the last one that this owner has written
	revision  uint64   // revision of manifest
	// uncertain is set if the last write of a manifest has returned an error,
	// but may have succeeded.
	uncertain bool
	// abandoned is the ID of a snapshot that has failed, and whose manifest
	// will certainly never be stored. It is empty if there is none.
	abandoned string
	// skipSave gives up the latest snapshot if it still waits for its turn.
	// It is nil before the first snapshot.
	skipSave context.CancelFunc
	timeouts timeouts

	sub        *nats.Subscription // receives requests to the owner
	stopReader context.CancelFunc
}

// request calls f in a goroutine, to send requests to JetStream. f must use the
// given timeout for each single request.
func (w *world) request(f func(ctx context.Context, timeout time.Duration)) {
	n := w.partition.n
	timeout := answerTimeout(w.timeouts)
	n.work.Go(func() {
		ctx, cancel := context.WithTimeout(n.ctx, time.Minute)
		defer cancel()
		f(ctx, timeout)
	})
}

func (w *world) Tail() {
	l := w.partition
	w.request(func(ctx context.Context, timeout time.Duration) {
		seq, data, err := l.n.tail(ctx, l.p, timeout)
		if err != nil && l.n.ctx.Err() == nil {
			l.n.log.warn("the newest record of a partition was not read", l.p, err)
		}
		l.enqueue(func() {
			w.timeouts.count(err)
			l.owner.Tailed(time.Now(), seq, data, err)
		})
	})
}

func (w *world) Append(records []byte, prev uint64) {
	l := w.partition
	n := l.n
	n.work.Add(1)
	done := func(seq uint64, err error) {
		defer n.work.Done()
		// This error is rare. If a partition stays without an owner, the log
		// message helps to find the cause.
		if errors.Is(err, partition.ErrFenced) {
			text := "the log rejected a record of this node; if this is repeated with the same " +
				"number, run: nats stream cluster step-down " + n.names.stream
			n.log.limited(slog.LevelInfo, text, l.p, fmt.Errorf("after message %d: %w", prev, err))
		}
		l.enqueue(func() {
			w.timeouts.count(err)
			l.owner.Appended(time.Now(), seq, err)
		})
	}
	req := &appendRequest{
		subject: n.names.records(l.p),
		data:    records,
		prev:    int64(prev),
		timeout: answerTimeout(w.timeouts),
		done:    done,
	}
	n.appender.add(func() *appendRequest { return req })
}

// phaseChanged is called when the phase of the owner changes. While this node
// owns the partition, it answers requests about the partition's accounts, and
// publishes.
func (w *world) phaseChanged(was, now partition.Phase) {
	l := w.partition
	n := l.n
	if now.Owns() == was.Owns() {
		return
	}
	if now.Owns() {
		l.log("partition taken over", "took", l.owner.TakenIn, "again", l.owner.Resent)
		if sub, err := n.conn.Subscribe(n.names.owner(l.p), l.receiveInspect); err == nil {
			w.sub = sub
		}
		return
	}
	l.log("partition released", "phase", now.String())
	if w.sub != nil {
		_ = w.sub.Unsubscribe()
		w.sub = nil
	}
	l.cancelAttempts()
}

// log logs a record about the partition. It does not wait for the Logger.
func (l *localPartition) log(text string, args ...any) {
	args = append([]any{"partition", l.p}, args...)
	l.n.work.Go(func() { l.n.log.say(slog.LevelInfo, text, args...) })
}

// receiveInspect answers a request for the status of an account.
func (l *localPartition) receiveInspect(m *nats.Msg) {
	account := string(m.Data)
	l.enqueue(func() {
		if s := l.owner.State(); s != nil {
			_ = m.Respond(l.n.format.encode(s.Inspect(account)))
		}
	})
}

// showDecision passes a Decision to the Observer and the Logger.
func (l *localPartition) showDecision(d *partition.Decided, took time.Duration) {
	n := l.n
	account := d.Decision.Account
	if _, isImport := d.Event.(partition.Import); isImport { // unknown to the Observer
		l.showAffected(partition.Affected{Account: account, At: d.At, Effects: d.Decision.Effects})
		return
	}
	n.counts.decided.Add(1)
	if d.Read != nil {
		n.obs.Read(account, d.At, *d.Read)
	}
	n.obs.Decided(d.Number, d.At, d.Event, &d.Decision, took)
	l.dequeueRemoved(account, &d.Decision.Effects)
}

// showAffected does the same for effects without an event.
func (l *localPartition) showAffected(a partition.Affected) {
	l.n.obs.Affected(a.Account, a.At, &a.Effects)
	l.dequeueRemoved(a.Account, &a.Effects)
}

// dequeueRemoved takes removed registrations out of the Dispatcher's queues.
func (l *localPartition) dequeueRemoved(account string, eff *push.Effects) {
	for _, c := range eff.Changes {
		if c.Kind == push.ChangeRemoved {
			l.update(partition.Ref{Account: account, Key: c.Key})
		}
	}
}

// Forget implements partition.World. The Dispatcher sees an empty account, as
// if the registrations were removed.
func (w *world) Forget(waiting []partition.Ref) {
	n := w.partition.n
	for _, ref := range waiting {
		n.dispatcher.Update(push.NewAccount(ref.Account, n.policy, nil), ref.Key, time.Now())
	}
}

// Show implements partition.World. It passes the results of a step to the
// Observer, to the Logger, and to the nodes that need them.
func (w *world) Show(out *partition.Out, replayed bool) {
	l := w.partition
	n := l.n
	var took time.Duration
	if !out.Began.IsZero() && len(out.Decided) > 0 {
		took = time.Since(out.Began) / time.Duration(len(out.Decided))
	}
	for _, ref := range out.Ready {
		l.update(ref)
	}
	var answers []answer
	for i := range out.Decided {
		d := &out.Decided[i]
		if d.Wanted {
			answers = append(answers, answer{l.p, d.Origin, d.Batch, d.Index, d.Decision})
		}
		if !d.Shown {
			l.showDecision(d, took)
		}
	}
	if replayed {
		n.counts.resent.Add(int64(out.Resent))
		out.Changed = append(out.Changed, l.unannounced()...)
	} else {
		for _, a := range out.Affected {
			l.showAffected(a)
		}
	}
	for _, a := range out.Advice {
		l.advise(a)
	}
	for _, m := range out.Moved {
		n.sendMoved(m)
	}
	if len(out.Changed)+len(answers) > 0 {
		n.announceAccounts(l, out.Changed, answers)
	}
}

// accounts implements push.Accounts. Its methods wait for a task of the
// account's partition.
type accounts struct{ n *Node }

// An attempt is a publish between Accounts.Begin and Accounts.End.
type attempt struct {
	epoch uint64 // of the owner that has begun the publish
	// began is the argument of Begin. It is nil once it was called.
	began func(push.Notification, time.Time)
	done  chan struct{} // closed when Begin can return
}

// Begin returns when the start of the publish is in the log.
func (as accounts) Begin(_ context.Context, account string, k push.Key,
	began func(push.Notification, time.Time)) {
	l := as.n.partitionOf(account)
	ref := partition.Ref{Account: account, Key: k}
	done := make(chan struct{})
	l.enqueue(func() {
		// If an earlier attempt has not ended, End queues the registration.
		if l.attempts[ref] != nil || !l.owner.Begin(time.Now(), ref) {
			close(done)
			return
		}
		l.attempts[ref] = &attempt{l.owner.Epoch(), began, done}
	})
	as.n.await(done)
}

// Publish implements partition.World.
func (w *world) Publish(ref partition.Ref, n push.Notification) {
	l := w.partition
	a := l.attempts[ref]
	l.n.counts.publishing.Add(1)
	a.began(n, l.owner.Now(time.Now()))
	a.began = nil
	close(a.done)
}

// cancelAttempts ends the calls of Begin that still wait for the log. It is
// called when this node has lost the partition.
func (l *localPartition) cancelAttempts() {
	for ref, a := range l.attempts {
		if a.began != nil {
			delete(l.attempts, ref)
			close(a.done)
		}
	}
}

func (as accounts) View(account string, f func(*push.Account, time.Time)) {
	l := as.n.partitionOf(account)
	l.run(func() {
		if s := l.owner.State(); s != nil {
			f(s.Account(account), l.owner.Now(time.Now()))
		}
	})
}

func (as accounts) End(account string, k push.Key, reply push.Reply,
	ended func(*push.Account, push.Result, time.Time)) {
	l := as.n.partitionOf(account)
	ref := partition.Ref{Account: account, Key: k}
	l.n.counts.publishing.Add(-1)
	l.run(func() {
		epoch := l.attempts[ref].epoch
		delete(l.attempts, ref)
		now := time.Now()
		s := l.owner.State()
		if s != nil && epoch == l.owner.Epoch() {
			l.owner.Replied(now, ref, reply, func(res push.Result) {
				ended(s.Account(account), res, l.owner.Now(now))
			})
		} else {
			ended(nil, push.Result{Outcome: reply.Classify()}, now)
		}
		if s != nil && s.IsReady(ref) {
			l.update(ref)
		}
	})
}

// update tells the Dispatcher that a registration has a notification to send,
// or that it was removed.
func (l *localPartition) update(ref partition.Ref) {
	if s := l.owner.State(); s != nil {
		l.n.dispatcher.Update(s.Account(ref.Account), ref.Key, l.owner.Now(time.Now()))
	}
}

// run runs f as a task, and waits for it.
func (l *localPartition) run(f func()) {
	done := make(chan struct{})
	l.enqueue(func() {
		f()
		close(done)
	})
	l.n.await(done)
}

// await waits until done is closed, or until no task can run any more.
func (l *lifecycle) await(done <-chan struct{}) {
	select {
	case <-done:
	case <-l.stopped:
	}
}

// The owner of an account sends messages to nodes that wait for Decisions, and
// to nodes that have sessions of the account.

// answer is a message with a Decision, for the node that waits for it. The
// other fields identify the event.
type answer struct {
	Partition int
	Origin    partition.Origin
	Batch     uint64
	Index     int
	Decision  push.Decision
}

func (n *Node) receiveAnswer(m *nats.Msg) {
	var a answer
	if err := partition.Decode(m.Data, &a); err == nil {
		n.deliverAnswer(&a)
	}
}

// deliverAnswer passes a Decision to the call on this node that waits for it.
// It returns false if there is no such call.
func (n *Node) deliverAnswer(a *answer) bool {
	if a.Partition < 0 || a.Partition >= len(n.partitions) {
		return false
	}
	return n.partitions[a.Partition].deliver(eventID{a.Origin, a.Batch, a.Index}, a.Decision)
}

// sendAnswer sends a Decision to the node that waits for it.
func (n *Node) sendAnswer(a answer) {
	if a.Origin.Node == n.cfg.Node && n.deliverAnswer(&a) {
		return
	}
	// If no call waits on this node, another node may have the same name.
	_ = n.conn.Publish(n.names.node(a.Origin.Node, "answer"), n.format.encode(a))
}

// advise sends an Advice to the node that has the session, after the
// partition's earlier advice to that node. It gives up if the node dies, or
// after a minute.
func (l *localPartition) advise(a partition.Advice) {
	n := l.n
	n.counts.advice.Add(1)
	deadline := time.Now().Add(time.Minute)
	if l.advising.Add(1) == 1 {
		clear(l.advisers) // all are idle
	}
	if l.advisers[a.Node] == nil {
		l.advisers[a.Node] = new(taskQueue)
	}
	l.advisers[a.Node].enqueue(&n.work, func() {
		defer l.advising.Add(-1)
		if a.Node == n.cfg.Node {
			n.deliverAdvice(a.Advice)
		} else {
			n.sendTo(a.Node, "advice", n.format.encode(a.Advice), deadline)
		}
	})
}

// sendTo repeats a message until a node has confirmed it, or no longer needs
// it, or until the deadline.
func (n *Node) sendTo(node, kind string, data []byte, deadline time.Time) {
	ctx, cancel := context.WithDeadline(n.ctx, deadline)
	defer cancel()
	for wait := timing.ConfirmTry; ; wait = min(2*wait, timing.AnswerLongest) {
		try, stop := context.WithTimeout(ctx, wait)
		_, err := n.conn.RequestWithContext(try, n.names.node(node, kind), data)
		stop()
		if err == nil || !slices.Contains(n.members.Receivers(time.Now()), node) {
			return
		}
		if !sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}

func (n *Node) receiveAdvice(m *nats.Msg) {
	var a push.Advice
	if err := partition.Decode(m.Data, &a); err != nil {
		return
	}
	_ = m.Respond(nil)
	n.deliverAdvice(a)
}

// deliverAdvice passes an Advice to the host.
func (n *Node) deliverAdvice(a push.Advice) {
	l := n.partitionOf(a.Session.Account)
	l.mu.Lock()
	l.local.Advised(a)
	l.mu.Unlock()
	n.dispatcher.Advise(a)
}

// sendMoved notifies a node that one of its sessions has moved to another node.
func (n *Node) sendMoved(m partition.Moved) {
	_ = n.conn.Publish(n.names.node(m.Node, "moved"), n.format.encode(m))
}

// receiveMoved forgets a session that has moved, and confirms that in the log.
func (n *Node) receiveMoved(m *nats.Msg) {
	var moved partition.Moved
	if err := partition.Decode(m.Data, &moved); err != nil {
		return
	}
	l := n.partitionOf(moved.Session.Account)
	l.mu.Lock()
	defer l.mu.Unlock()
	if ev := l.local.Moved(moved.Session); ev != nil {
		l.queueUnawaited(ev)
		l.queueBatch()
	}
}
