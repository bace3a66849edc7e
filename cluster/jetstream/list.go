package jetstream

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// Waiting returns the accounts with pending notifications or publishes in
// flight, ordered by name, like [push.Engine.Waiting]. It covers the partitions
// that this node owns.
func (n *Node) Waiting() (all []push.AccountStatus) {
	ctx, stop := context.WithTimeout(context.Background(), time.Second)
	defer stop()
	_ = n.owned(ctx, func(s *partition.State) { all = append(all, s.Undelivered()...) })
	slices.SortFunc(all, func(a, b push.AccountStatus) int {
		return strings.Compare(a.Account, b.Account)
	})
	return all
}

// Disabled returns up to limit disabled registrations. The registrations that
// were disabled last come first. The result covers the partitions that this
// node owns.
func (n *Node) Disabled(ctx context.Context, limit int) (all []push.Registration, err error) {
	err = n.owned(ctx, func(s *partition.State) {
		for r := range s.All() {
			if !r.Health.Disabled.IsZero() {
				r.Options = nil
				all = append(all, r)
			}
		}
	})
	slices.SortFunc(all, func(a, b push.Registration) int {
		return cmp.Or(
			b.Health.Disabled.Compare(a.Health.Disabled), strings.Compare(a.Account, b.Account),
			a.Key.Compare(b.Key),
		)
	})
	return all[:min(len(all), max(limit, 0))], err
}

// Count returns the number of registrations by state. It covers the partitions
// that this node owns.
func (n *Node) Count(ctx context.Context) (c push.RegistrationCounts, err error) {
	err = n.owned(ctx, func(s *partition.State) {
		for r := range s.All() {
			c.Add(r.Health)
		}
	})
	return c, err
}

// owned calls f for each partition that this node owns, one at a time. When ctx
// is done, owned omits the remaining partitions and returns the error of ctx.
func (n *Node) owned(ctx context.Context, f func(s *partition.State)) error {
	if n.notJoined() {
		return errNotJoined
	}
	ctx = contextOrBackground(ctx)
	// mu guards finished, and the variables that f changes.
	var mu sync.Mutex
	finished := false
	done := make(chan struct{}, len(n.partitions))
	for _, l := range n.partitions {
		l.enqueue(func() {
			mu.Lock()
			defer mu.Unlock()
			if s := l.owner.State(); s != nil && !finished {
				f(s)
			}
			done <- struct{}{}
		})
	}
	defer func() {
		mu.Lock()
		defer mu.Unlock()
		finished = true
	}()
	for range n.partitions {
		select {
		case <-done:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-n.ctx.Done():
			return push.ErrClosed
		}
	}
	return nil
}
