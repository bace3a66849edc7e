package jetstream

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The storage of NATS can have a limit, which the log must not reach. When an
// owner has saved a snapshot, NATS can delete the messages before it. But the
// snapshot needs storage too. So if the storage is nearly full, events wait for
// some seconds until the owners have saved their snapshots.

const (
	// pausePercent is the usage of the storage at which events begin to wait.
	pausePercent = 80
	// resumePercent is the usage below which events no longer wait.
	resumePercent = 70
	// minStore is the minimum limit for each copy of the data, in bytes.
	minStore = 16 << 20
)

// storageUsage describes a limit of the storage and how much of it is used, in
// bytes.
type storageUsage struct {
	name   string // what has the limit
	limit  int64
	used   int64
	log    int64 // bytes used by the log, which snapshots free
	copies int64 // number of copies that count towards the limit
	// estimated is set if this node has used up its appendBudget since the last
	// check. Then used is the value of that check, and the actual usage may be
	// near the limit.
	estimated bool
}

// appendBudget counts how many bytes this node may append before the next check
// of the storage.
type appendBudget struct {
	usage storageUsage // the limit that would be reached first
	bytes atomic.Int64 // remaining bytes
}

func (r storageUsage) percent() int64 { return 100 * r.used / r.limit }

func (r storageUsage) String() string {
	text := fmt.Sprintf("%s has %d of %d MB", r.name, r.used>>20, r.limit>>20)
	if r.log < r.used/10 {
		text += ", and hardly any of it is used by events; raise the limit"
	}
	return text
}

// storageUsage returns the usage of the log and that of the account in NATS. It
// omits those without a limit.
func (n *Node) storageUsage(ctx context.Context, log *jetstream.StreamInfo) (list []storageUsage, err error) {
	used := int64(log.State.Bytes)
	if limit := log.Config.MaxBytes; limit > 0 {
		list = append(list, storageUsage{name: "the stream " + log.Config.Name, used: used, limit: limit,
			log: used, copies: 1})
	}
	info, err := n.js.AccountInfo(ctx)
	if err != nil {
		return list, err
	}
	copies := int64(max(log.Config.Replicas, 1))
	tier, limit := info.Tier, info.Limits.MaxStore
	if t, ok := info.Tiers[fmt.Sprint("R", copies)]; ok { // the limit of a tier is for one copy
		tier, limit = t, t.Limits.MaxStore*copies
	}
	if limit > 0 {
		list = append(list, storageUsage{name: "the account in NATS", used: int64(tier.Store), limit: limit,
			log: used * copies, copies: copies})
	}
	return list, nil
}

// streamLimit returns the limit for a new stream, because some accounts in NATS
// require a limit for each stream. The result is the limit of the account
// divided by the given divisor.
func (n *Node) streamLimit(ctx context.Context, copies int, divisor int64) (int64, error) {
	info, err := n.js.AccountInfo(ctx)
	if err != nil {
		return 0, err
	}
	limits := info.Limits
	of := limits.MaxStore / int64(copies)
	if t, ok := info.Tiers[fmt.Sprint("R", copies)]; ok { // the limit of a tier is for one copy
		limits, of = t.Limits, t.Limits.MaxStore
	}
	if of <= 0 {
		of = 10 << 30
	}
	if most := limits.StoreMaxStreamBytes; most > 0 {
		return min(of/divisor, most), nil
	}
	return of / divisor, nil
}

// checkLimits returns an error if a limit is below minStore.
func (n *Node) checkLimits(ctx context.Context) error {
	return n.retry(ctx, "the limits of the account", func(ctx context.Context) error {
		s, err := n.js.Stream(ctx, n.names.stream)
		if err != nil {
			return err
		}
		list, _ := n.storageUsage(ctx, s.CachedInfo()) // without the permission to read limits, assume that there are none
		for _, r := range list {
			if least := minStore * r.copies; r.limit < least {
				return fmt.Errorf("%w: %s is limited to %d bytes; the minimum is %d", ErrConfig,
					r.name, r.limit, least)
			}
		}
		return nil
	})
}

// spendBudget subtracts the size of an append from the appendBudget. If nothing
// is left, events wait until the next check of the storage.
func (n *Node) spendBudget(bytes int) {
	const overhead = 200 // of NATS for each message
	if s := n.appendBudget.Load(); s != nil && s.bytes.Add(-int64(bytes+overhead)) < 0 {
		n.storageFull.CompareAndSwap(nil, &s.usage)
	}
}

// checkStorage checks how much storage is used. If the storage is nearly full,
// the owners save snapshots, so that the log can be shortened.
func (n *Node) checkStorage(ctx context.Context, log *jetstream.StreamInfo) {
	list, err := n.storageUsage(ctx, log)
	if err != nil && list == nil {
		return
	}
	was, full := n.storageFull.Load(), (*storageUsage)(nil)
	if was != nil && was.estimated {
		was = nil
	}
	n.mu.Lock()
	nodes := int64(max(len(n.members.Live(time.Now())), 1))
	n.mu.Unlock()
	var next *appendBudget
	for _, r := range list {
		most := int64(pausePercent)
		if was != nil {
			most = resumePercent
		}
		if r.log < r.used/10 { // snapshots would not free enough storage
			most = 95
		}
		if r.percent() >= most {
			full = &r
		}
		if left := (r.limit*most/100 - r.used) / r.copies / nodes; next == nil || left < next.bytes.Load() {
			next = &appendBudget{usage: r}
			next.usage.estimated = true
			next.bytes.Store(left)
		}
	}
	n.appendBudget.Store(next)
	guessed := n.storageFull.Swap(full)
	switch {
	case full != nil:
		if was == nil {
			n.log.LogAttrs(n.ctx, slog.LevelWarn,
				"push cluster: the store of NATS is nearly full; events wait until the log has been shortened", slog.String("node", n.cfg.Node), slog.String("store", full.String()))
		}
		for _, l := range n.partitions {
			l.enqueue(func() { l.owner.Shorten(time.Now()) })
		}
	case guessed != nil:
		for _, l := range n.partitions {
			l.mu.Lock()
			l.queueBatch()
			l.mu.Unlock()
		}
	}
}
