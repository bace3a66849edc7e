package jetstream

import (
	"context"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/inside/door"
)

// This file connects the owners to the node's inside.Dispatcher, which
// publishes.

// accounts implements clusterAccounts of package push. Its methods wait for a
// task of the account's partition.
type accounts struct{ node *Node }

// An attempt is a publish between accounts.Begin and accounts.End.
type attempt struct {
	epoch uint64 // of the owner that has begun the publish
	// began is the argument of Begin. It is nil once it was called.
	began func(push.Notification, time.Time)
	done  chan struct{} // closed when Begin can return
}

// Begin returns when the start of the publish is in the log.
func (as accounts) Begin(_ context.Context, account string, k push.Key,
	began func(push.Notification, time.Time)) {
	l := as.node.partitionOf(account)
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
	as.node.await(done)
}

// Publish implements partition.World.
func (w *world) Publish(ref partition.Ref, n push.Notification) {
	l := w.partition
	a := l.attempts[ref]
	l.node.counts.publishing.Add(1)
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

// View calls f with the account, unless this node has lost its partition.
func (as accounts) View(account string, f func(door.Account, time.Time)) {
	l := as.node.partitionOf(account)
	l.run(func() {
		if s := l.owner.State(); s != nil {
			f(s.Account(account), l.owner.Now(time.Now()))
		}
	})
}

// End passes the reply to the owner, if that owner has begun the publish.
func (as accounts) End(account string, k push.Key, reply push.Reply,
	ended func(door.Account, push.Result, time.Time)) {
	l := as.node.partitionOf(account)
	ref := partition.Ref{Account: account, Key: k}
	l.node.counts.publishing.Add(-1)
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
		l.node.dispatcher.Update(s.Account(ref.Account), ref.Key, l.owner.Now(time.Now()))
	}
}
