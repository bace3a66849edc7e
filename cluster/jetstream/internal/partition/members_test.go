package partition

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func at(d time.Duration) time.Time {
	return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Add(d)
}

// TestMembersSeenByOtherNode checks that a node counts as alive if another node
// still receives its heartbeats. This is limited to the same time as for
// heartbeats that are received directly.
func TestMembersSeenByOtherNode(t *testing.T) {
	const lease = 4 * time.Second
	a, b, c := Origin{"a", 1}, Origin{"b", 1}, Origin{"c", 1}
	m := NewMembers(a, lease, at(0))
	third := NewMembers(c, lease, at(0))
	third.ReceiveHeartbeat(at(0), NewMembers(b, lease, at(0)).Heartbeat(at(0), false))
	for _, d := range []time.Duration{time.Second, 3 * time.Second, 3900 * time.Millisecond} {
		m.ReceiveHeartbeat(at(d), third.Heartbeat(at(d), false))
		assert.Equal(t, []string{"a", "b", "c"}, m.Live(at(d)), "%v", d)
		assert.Equal(t, d, m.Silent(at(d), b))
		assert.True(t, m.Alive(at(d), b))
	}
	m.Pinged(at(4400*time.Millisecond), at(4400*time.Millisecond), "b", false)
	m.ReceiveHeartbeat(at(4500*time.Millisecond), third.Heartbeat(at(4500*time.Millisecond), false))
	assert.Equal(t, []string{"a", "c"}, m.Live(at(4500*time.Millisecond)),
		"no node has received a heartbeat of b for a lease")
	assert.Empty(t, m.Heartbeat(at(time.Second), false).Seen[1:],
		"Heartbeat contains a node that is only known from another node")
	// A heartbeat from a later incarnation of b, followed by a late one from
	// the earlier incarnation.
	m.ReceiveHeartbeat(at(5*time.Second),
		&Heartbeat{Origin: c, Version: 1, Seen: []Seen{{Origin: Origin{"b", 2}, Age: time.Second}}})
	m.ReceiveHeartbeat(at(5*time.Second),
		&Heartbeat{Origin: c, Version: 1, Seen: []Seen{{Origin: b}, {Origin: a}}})
	assert.False(t, m.Alive(at(5*time.Second), b))
	assert.True(t, m.Alive(at(5*time.Second), Origin{"b", 2}))
	// A node that has left is not alive again.
	m.ReceiveHeartbeat(at(6*time.Second),
		&Heartbeat{Origin: Origin{"b", 2}, Version: 1, Leaving: true, Gone: true})
	m.ReceiveHeartbeat(at(6*time.Second),
		&Heartbeat{Origin: c, Version: 1, Seen: []Seen{{Origin: Origin{"b", 2}}}})
	assert.False(t, m.Alive(at(6*time.Second), Origin{"b", 2}))
}

// The sessions of a node that leaves must not stay open until its handover
// ends. But its successors have to wait for the handover.
func TestMembersLeavingNode(t *testing.T) {
	a, b := NewMembers(nodeA, time.Minute, at(0)), NewMembers(nodeB, time.Minute, at(0))
	b.ReceiveHeartbeat(at(0), a.Heartbeat(at(0), true))
	for _, m := range []*Members{a, b} {
		assert.False(t, m.Alive(at(0), nodeA))
		assert.True(t, m.Runs(at(0), nodeA))
		assert.True(t, m.Alive(at(0), nodeB))
	}
	assert.Zero(t, b.Silent(at(0), nodeA), "older messages must not notify again")
}

// TestSilence checks when a silent node counts as dead: after one lease if NATS
// reports that no connection subscribes to its subject, and after two leases if
// NATS still has the connection.
func TestSilence(t *testing.T) {
	const lease = 4 * time.Second
	m := NewMembers(Origin{"a", 1}, lease, at(0))
	b, c, d := Origin{"b", 1}, Origin{"c", 1}, Origin{"d", 1}
	for _, o := range []Origin{b, c, d} {
		m.ReceiveHeartbeat(at(0), &Heartbeat{Origin: o, Version: 1})
	}
	var ends []time.Duration
	for now := time.Duration(0); now <= 3*lease; now += lease / 4 {
		silent := m.SilentNodes(at(now))
		assert.Equal(t, now >= lease/2, slices.Contains(silent, "b"))
		for _, name := range silent {
			switch name {
			case "b": // has ended
				m.Pinged(at(now), at(now), name, false)
			case "d": // replies, but has no time to send heartbeats
				m.Pinged(at(now), at(now), name, true)
			} // c hangs
		}
		for i, o := range []Origin{b, c, d} {
			if len(ends) == i && !m.Alive(at(now), o) {
				ends = append(ends, now)
			}
		}
	}
	assert.Equal(t, []time.Duration{lease, 2 * lease}, ends)
	assert.Equal(t, []string{"a", "d"}, m.Live(at(3*lease)))
	// A node that counted as dead is told so when it is back, because its
	// sessions were closed.
	m = NewMembers(Origin{"a", 1}, lease, at(0))
	m.ReceiveHeartbeat(at(0), &Heartbeat{Origin: b, Version: 1})
	for now := time.Duration(0); now < lease; now += lease / 4 {
		m.Live(at(now))
	}
	m.Pinged(at(lease), at(lease), "b", false)
	require.False(t, m.Alive(at(lease), b))
	m.Pinged(at(lease), at(lease+1), "b", true)
	require.False(t, m.Alive(at(lease+1), b))
	m.ReceiveHeartbeat(at(lease+2), &Heartbeat{Origin: b, Version: 1})
	assert.Equal(t, []Origin{b}, m.Heartbeat(at(lease+2), false).Dead)
}

// TestMembersJoiningNode checks that a joining node gets no partitions until it
// participates. Otherwise these would have no owner in the meantime. But other
// nodes must already announce registrations to it. If all nodes start together,
// they count on each other.
func TestMembersJoiningNode(t *testing.T) {
	const lease = 4 * time.Second
	old, fresh := NewMembers(Origin{"a", 1}, lease, at(-time.Hour)),
		NewMembers(Origin{"c", 1}, lease, at(0))
	b := NewMembers(Origin{"b", 1}, lease, at(0))
	heartbeat := b.Heartbeat(at(0), false)
	heartbeat.Joining = true
	for _, m := range []*Members{old, fresh} {
		m.ReceiveHeartbeat(at(0), heartbeat)
	}
	assert.Equal(t, []string{"a"}, old.Live(at(0)))
	assert.Equal(t, []string{"b"}, old.Receivers(at(0)))
	assert.True(t, old.Alive(at(0), b.Me()), "a joining node must count as alive")
	assert.False(t, old.MayBeCutOff(at(0)))
	// A joining node does not count for a majority. It has not yet reported
	// that it receives the heartbeats of the node that this one cannot reach.
	cut := NewMembers(Origin{"e", 1}, lease, at(-time.Hour))
	cut.ReceiveHeartbeat(at(-20*time.Second), &Heartbeat{Origin: Origin{"f", 1}, Version: 1})
	cut.ReceiveHeartbeat(at(0), heartbeat)
	assert.True(t, cut.MayBeCutOff(at(0)))
	assert.Equal(t, []string{"b", "c"}, fresh.Live(at(0)))
	assert.Equal(t, []string{"c"}, fresh.Live(at(5*time.Second)))
	// The same applies if this node knows the joining node only from another
	// node.
	end := NewMembers(Origin{"d", 1}, lease, at(-time.Hour))
	end.ReceiveHeartbeat(at(time.Second), old.Heartbeat(at(time.Second), false))
	assert.Equal(t, []string{"a", "d"}, end.Live(at(time.Second)))
	for _, m := range []*Members{old, fresh} {
		m.ReceiveHeartbeat(at(2*time.Second), b.Heartbeat(at(2*time.Second), false))
	}
	assert.Equal(t, []string{"a", "b"}, old.Live(at(2*time.Second)))
	end.ReceiveHeartbeat(at(2*time.Second), fresh.Heartbeat(at(2*time.Second), false))
	end.ReceiveHeartbeat(at(3*time.Second), old.Heartbeat(at(3*time.Second), false))
	assert.Equal(t, []string{"a", "b", "c", "d"}, end.Live(at(3*time.Second)))
}

// TestMembersAfterSuspend checks a node that was suspended. It has received no
// heartbeats in that time, but must not count the others as dead, because they
// would have to begin another incarnation. If one of them is really dead,
// messages for its sessions since its last heartbeat must be decided again.
func TestMembersAfterSuspend(t *testing.T) {
	const lease = 4 * time.Second
	b, c := Origin{"b", 1}, Origin{"c", 1}
	m := NewMembers(Origin{"a", 1}, lease, at(0))
	m.ReceiveHeartbeat(at(0), &Heartbeat{Origin: b, Version: 1})
	m.ReceiveHeartbeat(at(0), &Heartbeat{Origin: c, Version: 1})
	for d := time.Duration(0); d <= 2*time.Second; d += lease / 8 {
		m.Live(at(d))
	}
	const wakes = 20 * time.Second
	assert.True(t, m.Alive(at(wakes), b))
	assert.Equal(t, []string{"a", "b", "c"}, m.Live(at(wakes)))
	assert.Empty(t, m.Heartbeat(at(wakes), false).Dead)
	assert.Equal(t, []string{"b", "c"}, m.Receivers(at(wakes)),
		"Receivers must include nodes that may still use old registrations")
	assert.Equal(t, wakes, m.Silent(at(wakes), b))
	assert.True(t, m.MayBeCutOff(at(wakes)), "MayBeCutOff must be true after a suspension")
	m.Pinged(at(wakes), at(wakes), "b", false)
	m.ReceiveHeartbeat(at(wakes+time.Second), &Heartbeat{Origin: c, Version: 1})
	for d := wakes; d <= wakes+2*time.Second; d += lease / 8 {
		m.Live(at(d))
	}
	assert.False(t, m.Alive(at(wakes+2*time.Second), b),
		"b is still alive, although its lease has ended")
	assert.True(t, m.Alive(at(wakes+2*time.Second), c))
	assert.Equal(t, []Origin{b}, m.Heartbeat(at(wakes+2*time.Second), false).Dead)
	// A node that was dead before remains dead.
	assert.False(t, m.Alive(at(2*wakes), b))
}

// TestMembersDifferentLeases checks nodes with different leases. A node with a
// short lease must wait as long as the other nodes' heartbeats say.
func TestMembersDifferentLeases(t *testing.T) {
	short, long := NewMembers(Origin{"a", 1}, time.Second, at(0)),
		NewMembers(Origin{"b", 1}, 10*time.Second, at(0))
	short.ReceiveHeartbeat(at(0), long.Heartbeat(at(0), false))
	long.ReceiveHeartbeat(at(0), short.Heartbeat(at(0), false))
	assert.Equal(t, 10*time.Second, short.lease)
	assert.Equal(t, []string{"a", "b"}, short.Live(at(9*time.Second)))
	short.ReceiveHeartbeat(at(9*time.Second),
		&Heartbeat{Origin: Origin{"b", 1}, Gone: true, Leaving: true, Lease: 10 * time.Second})
	require.Equal(t, time.Second, short.lease, "the lease of a node that has left still counts")
}

// TestFirstIncarnation checks that the number of an incarnation is greater than
// the previous one, even if the clock was set back.
func TestFirstIncarnation(t *testing.T) {
	first := FirstIncarnation(0, at(0))
	m := NewMembers(Origin{"a", first}, time.Second, at(0))
	for range 1000 {
		m.BeginIncarnation()
	}
	assert.Greater(t, FirstIncarnation(first, at(-24*time.Hour)), m.Me().Incarnation)
	assert.Equal(t, uint64(at(time.Hour).UnixNano()), FirstIncarnation(first, at(time.Hour)))
}

// TestSilentOfIncarnation checks that Silent distinguishes the incarnations of
// a node. A heartbeat of the new incarnation does not mean that the previous
// one was alive at that time.
func TestSilentOfIncarnation(t *testing.T) {
	const lease = 4 * time.Second
	first, second := Origin{"b", 1}, Origin{"b", 1 + maxIncarnations}
	m := NewMembers(Origin{"a", 1}, lease, at(0))
	assert.Negative(t, m.Silent(at(0), first), "Silent must be negative for an unknown node")
	m.ReceiveHeartbeat(at(0), &Heartbeat{Origin: first, Version: 1})
	m.ReceiveHeartbeat(at(3*time.Second), &Heartbeat{Origin: second, Version: 1})
	assert.Equal(t, 4*time.Second, m.Silent(at(4*time.Second), first))
	assert.Equal(t, time.Second, m.Silent(at(4*time.Second), second))
	assert.False(t, m.Alive(at(4*time.Second), first))
	// The same applies to information from another node.
	m.ReceiveHeartbeat(at(4*time.Second), &Heartbeat{
		Origin: Origin{"c", 1}, Version: 1,
		Seen: []Seen{{Origin: Origin{"b", second.Incarnation + maxIncarnations}}},
	})
	assert.Equal(t, 2*time.Second, m.Silent(at(5*time.Second), second))
	// An incarnation between two known ones has ended after the end of the
	// first of them.
	assert.Equal(t, 5*time.Second, m.Silent(at(5*time.Second), Origin{"b", 7}))
	assert.Negative(t, m.Silent(at(5*time.Second), Origin{"b", 0}))
	// If the same process continues in a later incarnation, it has ended
	// sessions in the meantime without telling others.
	m.ReceiveHeartbeat(at(5*time.Second), &Heartbeat{Origin: Origin{"c", 2}, Version: 1})
	assert.Negative(t, m.Silent(at(5*time.Second), Origin{"c", 1}))
	// This is known from the time before this node started.
	m.Ended(Origin{"d", 5}, at(-time.Minute))
	assert.Equal(t, time.Minute, m.Silent(at(0), Origin{"d", 5}))
	for life := range uint64(100) {
		m.Ended(Origin{"d", 10 + life}, at(0))
	}
	assert.Len(t, m.former["d"], maxFormer)
}

// TestReceiversWithSilentNodes checks how long a node waits for a silent node
// after a change of a registration. It waits until the silent node must know
// that it is cut off. That is before the silent node counts as dead, if at
// least half of the nodes are known to be alive.
func TestReceiversWithSilentNodes(t *testing.T) {
	const lease = 4 * time.Second
	b, c, d := &Heartbeat{Origin: Origin{"b", 1}, Version: 1}, &Heartbeat{
		Origin: Origin{"c", 1}, Version: 1,
	}, &Heartbeat{Origin: Origin{"d", 1}, Version: 1}
	for _, s := range []struct {
		name  string
		alive []*Heartbeat // from nodes that keep sending heartbeats
		until time.Duration
		gone  []*Heartbeat
	}{
		{"one of two", nil, 3500 * time.Millisecond, []*Heartbeat{b}},
		{"one of three", []*Heartbeat{c}, 3500 * time.Millisecond, []*Heartbeat{b}},
		{"two of three may reach each other", nil, 6 * time.Second, []*Heartbeat{b, c}},
		{"two of four", []*Heartbeat{d}, 3500 * time.Millisecond, []*Heartbeat{b, c}},
	} {
		m := NewMembers(Origin{"a", 1}, lease, at(0))
		for _, x := range append(s.gone, s.alive...) {
			m.ReceiveHeartbeat(at(0), x)
		}
		for now := time.Second; now <= 7*time.Second; now += 500 * time.Millisecond {
			for _, x := range s.alive {
				m.ReceiveHeartbeat(at(now), x)
			}
			assert.Equal(t, now < s.until, slices.Contains(m.Receivers(at(now)), "b"),
				"%s: whether Receivers contains b after %v", s.name, now)
		}
	}
}

// TestMembersLateHeartbeats checks a node that was suspended or whose link was
// cut. It then receives the heartbeats that other nodes have sent in the
// meantime. If a node has died in the meantime, its last heartbeat shows when.
// Sessions of that node have not received later messages.
func TestMembersLateHeartbeats(t *testing.T) {
	const lease = 4 * time.Second
	m := NewMembers(Origin{"a", 1}, lease, at(0))
	b, c := NewMembers(Origin{"b", 1}, lease, at(-time.Hour)),
		NewMembers(Origin{"c", 1}, lease, at(-time.Minute))
	m.ReceiveHeartbeat(at(0), b.Heartbeat(at(0), false))
	m.ReceiveHeartbeat(at(0), c.Heartbeat(at(0), false))
	var late []*Heartbeat
	for said := time.Second; said <= 8*time.Second; said += time.Second {
		if said <= 2*time.Second { // then it dies
			late = append(late, b.Heartbeat(at(said), false))
			c.ReceiveHeartbeat(at(said), late[len(late)-1])
		}
		late = append(late, c.Heartbeat(at(said), false))
	}
	const wakes = 20 * time.Second
	for _, heartbeat := range late {
		m.ReceiveHeartbeat(at(wakes), heartbeat)
	}
	assert.InDelta(t, 18, m.Silent(at(wakes), b.Me()).Seconds(), 0.5)
	assert.InDelta(t, 12, m.Silent(at(wakes), c.Me()).Seconds(), 0.6)
	// The running time in a heartbeat does not include the time for which the
	// machine was suspended.
	for said := wakes; said < wakes+20*time.Minute; said += time.Second {
		heartbeat := c.Heartbeat(at(said-10*time.Second), false)
		m.ReceiveHeartbeat(at(said), heartbeat)
	}
	assert.Equal(t, time.Second, m.Silent(at(wakes+20*time.Minute), c.Me()))
}
