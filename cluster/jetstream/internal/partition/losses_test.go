package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/cluster"
)

func TestLosses(t *testing.T) {
	start := time.Unix(1767225600, 0)
	now := start
	m := NewMembers(Origin{"a", 1}, time.Second, now)
	b := Heartbeat{Origin: Origin{"b", FirstIncarnation(0, now)}, Lease: time.Second}
	wait := func(d time.Duration) {
		for end := now.Add(d); now.Before(end); now = now.Add(100 * time.Millisecond) {
			m.Live(now)
		}
	}
	restart := func() {
		b.Incarnation = FirstIncarnation(b.Incarnation, now)
		m.ReceiveHeartbeat(now, &b)
	}
	m.ReceiveHeartbeat(now, &b)
	assert.Empty(t, m.Losses(now))

	wait(time.Minute)
	assert.Equal(t, []cluster.Loss{{Node: "b", At: start}}, m.Losses(now))
	restart()
	want := []cluster.Loss{{Node: "b", At: start, Back: now}}
	assert.Equal(t, want, m.Losses(now))

	b.Leaving = true
	m.ReceiveHeartbeat(now, &b)
	wait(time.Minute)
	b.Leaving = false
	restart()
	assert.Equal(t, want, m.Losses(now), "a node that leaves is not lost")

	for range 2 * maxLosses {
		restart() // before it counts as dead
	}
	assert.Len(t, m.Losses(now), maxLosses)
}
