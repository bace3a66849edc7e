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

// The log can lose the batch that arrives during a snapshot.
func TestSaveDuringSnapshot(t *testing.T) {
	for _, result := range []error{nil, ErrDoubt} {
		o, w := owning(t)
		o.Message(at(0), event(t, 2))
		require.Equal(t, []string{"save"}, w.next())
		o.Message(at(0), event(t, 3))
		o.Save(at(0))
		o.Want(at(0), false)
		require.Empty(t, w.next())
		o.Saved(at(0), result)
		assert.Equal(t, []string{"save"}, w.next())
		assert.Equal(t, PhaseSaving, o.Phase())
		assert.EqualValues(t, 3, o.snapshotBatch)
	}
}

// The settings are corrected before the node has stopped wanting the partition.
func TestSaveDuringTakeover(t *testing.T) {
	w := &script{}
	o := NewOwner(configWith(func(Origin) bool { return true }, 0), nodeA, w)
	o.Want(at(0), true)
	o.Save(at(0))
	o.Want(at(time.Second), true)
	assert.Equal(t, PhaseTailing, o.Phase())
}

// The End of a publish reaches the log after the snapshot. It must not end the
// device's next publish, which was never sent.
func TestSaveWhileEndIsInFlight(t *testing.T) {
	o, w := owning(t)
	o.cfg.SnapshotEvery = 1000
	o.cfg.Policy.MinInterval = -1
	ref := Ref{julietsPhone.Account, push.Key{Service: "push.example.net"}}
	receive := func(seq uint64, events ...push.Event) {
		data, err := (&Batch{Origin: nodeB, Number: seq, Events: events}).AppendBinary(nil)
		require.NoError(t, err)
		o.Message(at(0), Message{Seq: seq, Time: at(0), Data: data})
	}
	enable := push.PushEnable{Session: push.SessionID{Account: ref.Account}, Key: ref.Key}
	receive(2, enable, fromRomeo("m1"))
	o.Appended(at(0), 3, nil) // see Owner.show
	require.True(t, o.Begin(at(0), ref))
	o.Appended(at(0), 4, nil)
	receive(5, fromRomeo("m2"))
	o.Replied(at(0), ref, push.Reply{}, func(push.Result) {})
	require.True(t, o.Begin(at(0), ref))
	o.Save(at(0))

	end := Message{Seq: 101, Time: at(0), Records: true, Data: w.appended}
	next := successor(t, o.snapshot, end)
	assert.Equal(t, []Ref{ref}, next.State().Waiting())
}

func TestLoadedSnapshotIsFreed(t *testing.T) {
	s := someState(30)
	s.Advance(s.now.Add(4*24*time.Hour), new(Out)) // packs the logged-out accounts
	data := sealSnapshot(First, s.snapshot(), 100, 100)
	loaded := weak.Make(&data[0])
	o := successor(t, data)
	runtime.GC()
	assert.Nil(t, loaded.Value())
	assert.NotEmpty(t, o.state.packed)
	assert.NotEmpty(t, o.state.accounts)
}
