package partition

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// successor returns an Owner that has taken over a snapshot and a log at time
// zero. The sequence numbers of the log must be between 100 and 128.
func successor(t *testing.T, snapshot []byte, log ...Message) *Owner {
	const epoch = 128 // saves at the latest time
	o := NewOwner(configWith(func(Origin) bool { return true }, 0), nodeA, &script{})
	o.cfg.SnapshotAge = time.Minute
	o.Want(at(0), true)
	o.Tailed(at(0), 0, nil, nil)
	o.Appended(at(0), epoch, nil)
	o.Loaded(at(0), snapshot, nil)
	for _, m := range log {
		o.Message(at(0), m)
	}
	o.Message(at(0), Message{Seq: epoch, Time: at(0), Records: true, Data: claimOf(nodeA)})
	require.Equal(t, PhaseOwning, o.Phase())
	return o
}

// snapshotOf returns a snapshot whose size is about the given number of bytes.
func snapshotOf(bytes int) []byte {
	s := New(&push.Policy{}, nil)
	options := []push.Field{{Var: "secret", Values: []string{string(make([]byte, bytes))}}}
	s.packed["nurse"] = appendValue(nil, storedAccount{
		Name:          "nurse",
		Registrations: []push.Registration{{Account: "nurse", Options: options}},
	})
	return sealSnapshot(First, s.snapshot(), 100, 100)
}

func TestTimesOfSnapshots(t *testing.T) {
	logged := func(age time.Duration, ev push.Event) []Message {
		data, err := (&Batch{Origin: nodeB, Number: 1, Events: []push.Event{ev}}).AppendBinary(nil)
		require.NoError(t, err)
		return []Message{{Seq: 101, Time: at(-age), Data: data}}
	}
	ping := push.Ping{Account: "romeo"}
	removal := push.AccountRemoved{Account: "romeo"}
	for name, c := range map[string]struct {
		bytes    int
		log      []Message
		failures int
		minutes  []int
	}{
		"small":       {bytes: 120e3, minutes: []int{1, 2, 3}},
		"medium":      {bytes: 330e3, minutes: []int{5, 10, 15}},
		"large":       {bytes: 2e6, minutes: []int{12, 24}},
		"failing":     {bytes: 2e6, failures: 2, minutes: []int{12, 13, 14, 26}},
		"old log":     {bytes: 2e6, log: logged(10*time.Minute, ping), minutes: []int{2, 14}},
		"overdue log": {bytes: 2e6, log: logged(12*time.Minute, ping), minutes: []int{1, 13}},
		"removal":     {bytes: 2e6, log: logged(0, removal), minutes: []int{1, 2, 14}},
		"failing removal": {
			bytes: 2e6, log: logged(0, removal), failures: 1, minutes: []int{1, 2, 3, 15},
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := successor(t, snapshotOf(c.bytes), c.log...)
			var minutes []int
			for minute := 0; minute < 60 && len(minutes) < len(c.minutes); minute++ {
				m := event(t, uint64(200+minute))
				m.Time = at(time.Duration(minute) * time.Minute)
				o.Message(m.Time, m)
				if o.saving {
					minutes = append(minutes, minute)
					var err error
					if len(minutes) <= c.failures {
						err = ErrDoubt
					}
					o.Saved(m.Time, err)
				}
			}
			assert.Equal(t, c.minutes, minutes)
		})
	}
}

// A slow snapshot fails during a handover, when the next one is already due.
func TestLeavingOwnerBeginsNoSnapshot(t *testing.T) {
	o, w := owning(t)
	o.Message(at(0), event(t, 2))
	o.Message(at(0), event(t, 3))
	require.Equal(t, []string{"save"}, w.next())
	o.Want(at(5*time.Second), false)
	o.Saved(at(6*time.Second), ErrDoubt)
	o.Tick(at(6 * time.Second))
	assert.Equal(t, []string{"append"}, w.next())
	assert.Equal(t, PhaseReleasing, o.Phase())
}

func TestLoadedSnapshotIsFreed(t *testing.T) {
	data := sealSnapshot(First, someState(30).snapshot(), 100, 100)
	loaded := weak.Make(&data[0])
	o := successor(t, data)
	runtime.GC()
	assert.Nil(t, loaded.Value())
	assert.NotEmpty(t, o.state.packed)
	assert.NotEmpty(t, o.state.accounts)
}
