package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/cluster"
)

// This file remembers for operators when other nodes were lost.

// maxLosses limits Members.losses.
const maxLosses = 32

// noteReturn must be called before a sign of life of the node o is applied to
// p. If that node was lost, noteReturn records the loss and its end. A node
// that crashes can be back before it counts as dead.
func (m *Members) noteReturn(now time.Time, o Origin, p *peer) {
	if p.incarnation == 0 || p.leaving || p.gone {
		return
	}
	if SameStart(o.Incarnation, p.incarnation) && !m.dead(now, p) {
		return
	}
	if len(m.losses) == maxLosses {
		m.losses = m.losses[1:]
	}
	m.losses = append(m.losses, cluster.Loss{Node: o.Node, At: p.lastSign, Back: now})
}

// Losses returns the latest losses of other nodes, oldest first.
func (m *Members) Losses(now time.Time) []cluster.Loss {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := slices.Clone(m.losses)
	isLost := func(p *peer) bool { return m.dead(now, p) && !p.leaving && !p.gone }
	for _, name := range m.namesOf(isLost) {
		all = append(all, cluster.Loss{Node: name, At: m.peers[name].lastSign})
	}
	slices.SortStableFunc(all, func(a, b cluster.Loss) int { return a.At.Compare(b.At) })
	return all
}
