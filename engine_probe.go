package push

import (
	"maps"

	"github.com/xmpp-push/push/internal/probe"
)

// This file contains what the tests of other packages can see of an Engine. See
// package probe.

// probePort gives the embedded field of Engine a name that is not exported.
type probePort = probe.Port

// watchedEngine implements probe.Engine.
type watchedEngine struct{ e *Engine }

func (w watchedEngine) HasChecked(account string) bool { return w.e.strict.hasChecked(account) }

func (w watchedEngine) Misuses() (list []probe.Misuse) {
	for _, m := range w.e.Misuses() {
		list = append(list, probe.Misuse(m))
	}
	return list
}

// sizes implements probe.Sizes.
func (e *Engine) sizes() map[string]int {
	sizes := map[string]int{
		"counted deferred":  int(e.deferredCount.Load()),
		"counted unwritten": int(e.unwrittenCount.Load()),
		"operations":        int(e.ops.n.Load()),
	}
	for i := range e.shards {
		e.shards[i].addSizes(sizes)
	}
	e.queues.addSizes(sizes)
	for _, h := range e.hooks.named() {
		sizes["hanging"] += h.Hanging()
	}
	sizes["background"] = e.background.len()
	sizes["reads"] = e.reads.len()
	maps.DeleteFunc(sizes, func(_ string, n int) bool { return n == 0 })
	return sizes
}

func (s *shard) addSizes(sizes map[string]int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sizes["accounts"] += s.accounts.Len()
	sizes["fingerprints"] += s.accounts.Fingerprints()
	sizes["scheduled"] += s.queue.Len()
	for c := s.timedCalls.next; c != &s.timedCalls; c = c.next {
		sizes["calls"]++
	}
	for _, en := range s.accounts.All() {
		en.addSizes(sizes)
	}
}

func (en *entry) addSizes(sizes map[string]int) {
	sizes["sessions"] += len(en.sessions)
	sizes["registrations"] += len(en.regs)
	if en.removedInFlight != nil {
		sizes["removed in flight"] += len(*en.removedInFlight)
	}
	if en.callbacks != nil {
		sizes["callback queues"]++
	}
	if l := en.storeQueue; l != nil {
		sizes["store queues"]++
		sizes["deferred"] += len(l.deferred)
		sizes["unwritten"] += len(l.unwritten) + len(l.writing)
	}
	if en.stored.isBusy() || en.stored.updateAt != 0 {
		sizes["snapshots"]++
	}
	sizes["chats"] += len(en.recent)
	if en.chats != nil {
		sizes["chats"] += len(en.chats.answers)
	}
	for _, r := range en.regs {
		sizes["remembered"] += r.notified.Len()
		sizes["parts"] += len(r.pace.waiting) + len(r.pace.flight)
	}
}

func (qs *serviceQueues) addSizes(sizes map[string]int) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	sizes["services"] = qs.byName.Len()
	for _, q := range qs.byName.All() {
		q.mu.Lock()
		waiting := len(q.ready) - q.head + len(q.further) + len(q.prepared)
		sizes["waiting for services"] += waiting + len(q.hung) + q.inHooks
		q.mu.Unlock()
	}
}
