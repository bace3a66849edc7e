package partition

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// script is a World that records the calls of the Owner. The test passes the
// results to the Owner.
type script struct {
	asked    []string
	appended []byte
	prev     uint64
	shown    []Out
}

func (s *script) Tail() { s.asked = append(s.asked, "tail") }
func (s *script) Append(data []byte, prev uint64) {
	s.asked, s.appended, s.prev = append(s.asked, "append"), data, prev
}
func (s *script) Load(uint64)                    { s.asked = append(s.asked, "load") }
func (s *script) Read(uint64)                    { s.asked = append(s.asked, "read") }
func (s *script) Stop()                          {}
func (s *script) Save([]byte, uint64, uint64)    { s.asked = append(s.asked, "save") }
func (s *script) Publish(Ref, push.Notification) {}
func (s *script) Forget([]Ref)                   {}
func (s *script) Show(out *Out, _ bool)          { s.shown = append(s.shown, *out) }

// next returns the calls since the previous call of next.
func (s *script) next() []string {
	list := s.asked
	s.asked = nil
	return list
}

func (s *script) records(t *testing.T) (Origin, []Record) {
	t.Helper()
	by, rs, err := ReadRecords(s.appended)
	require.NoError(t, err)
	return by, rs
}

var (
	nodeA = Origin{"a", 10}
	nodeB = Origin{"b", 20}
)

func claimOf(o Origin) []byte { return AppendRecords(nil, First, o, []Record{Claim{}}) }

// configWith returns a Config in which all nodes have been silent for the same
// time.
func configWith(isAlive func(Origin) bool, silent time.Duration) *Config {
	alive := func(_ time.Time, o Origin) bool { return isAlive(o) }
	return &Config{
		Policy: &push.Policy{}, Writes: writesFirst, Alive: alive, Runs: alive,
		Silent:        func(time.Time, Origin) time.Duration { return silent },
		SnapshotEvery: 1000, SnapshotAge: time.Hour,
		ReleaseTimeout: 2 * time.Minute, Drain: 30 * time.Second,
	}
}

func writesFirst() int { return First }

// owning returns an Owner of node a in PhaseOwning. Its Claim is the first
// message of the log. It takes a snapshot after the next message.
func owning(t *testing.T) (*Owner, *script) {
	t.Helper()
	w := &script{}
	o := NewOwner(configWith(func(Origin) bool { return true }, 0), nodeA, w)
	o.cfg.SnapshotEvery = 2
	o.Want(at(0), true)
	o.Tailed(at(0), 0, nil, nil)
	o.Appended(at(0), 1, nil)
	o.Loaded(at(0), nil, nil)
	o.Message(at(0), Message{Seq: 1, Time: at(0), Records: true, Data: claimOf(nodeA)})
	require.Equal(t, PhaseOwning, o.Phase())
	require.Equal(t, []string{"tail", "append", "load", "read"}, w.next())
	return o, w
}

func event(t *testing.T, seq uint64) Message {
	t.Helper()
	data, err := (&Batch{
		Origin: nodeB, Number: seq, Events: []push.Event{push.Ping{Account: "juliet@example.com"}},
	}).AppendBinary(nil)
	require.NoError(t, err)
	return Message{Seq: seq, Time: at(0), Data: data}
}

// TestReleaseAfterLostReply checks a node that stopped being the owner because
// a reply was lost, and not because another node has claimed the partition. If
// the node no longer wants the partition, it must append a Release. Its
// successor waits for that while the node is alive.
func TestReleaseAfterLostReply(t *testing.T) {
	released := func(t *testing.T, o *Owner, w *script, shown uint64) {
		t.Helper()
		o.Tailed(at(2*time.Second), 1, claimOf(nodeA), nil)
		require.Equal(t, PhaseReleasing, o.Phase())
		by, rs := w.records(t)
		assert.Equal(t, nodeA, by)
		assert.Equal(t, []Record{Release{shown}}, rs)
		assert.EqualValues(t, 1, w.prev)
		o.Appended(at(2*time.Second), 3, nil)
		assert.Equal(t, PhaseIdle, o.Phase())
	}
	t.Run("while draining", func(t *testing.T) {
		o, w := owning(t)
		o.Message(at(0), event(t, 2))
		require.Equal(t, []string{"save"}, w.next())
		o.Want(at(0), false)
		require.Equal(t, PhaseDraining, o.Phase())
		o.Saved(at(time.Second), ErrFenced)
		require.Equal(t, []string{"tail"}, w.next())
		released(t, o, w, 2)
	})
	t.Run("while waiting to claim again", func(t *testing.T) {
		o, w := owning(t)
		o.Message(at(0), event(t, 2))
		o.Saved(at(time.Second), ErrFenced)
		require.Equal(t, PhaseWaiting, o.Phase())
		w.next()
		o.Want(at(time.Second), false)
		require.Equal(t, []string{"tail"}, w.next())
		released(t, o, w, 2)
	})
	t.Run("wanted again", func(t *testing.T) {
		o, w := owning(t)
		o.Message(at(0), event(t, 2))
		o.Want(at(0), false)
		o.Saved(at(time.Second), ErrFenced)
		o.Want(at(time.Second), true)
		o.Tailed(at(time.Second), 1, claimOf(nodeA), nil)
		_, rs := w.records(t)
		assert.Equal(t, []Record{Claim{}}, rs)
		assert.Equal(t, PhaseClaiming, o.Phase())
	})
	t.Run("claimed by another node", func(t *testing.T) {
		o, w := owning(t)
		o.Want(at(0), false) // its Release is in flight
		o.Appended(at(0), 0, ErrFenced)
		w.next()
		o.Tailed(at(0), 2, claimOf(nodeB), nil) // refused because b has claimed the partition
		require.Equal(t, []string{"tail"}, w.next())
		o.Tailed(at(0), 2, claimOf(nodeB), nil) // so there is nothing to release
		assert.Empty(t, w.next())
		assert.Equal(t, PhaseIdle, o.Phase())
	})
	t.Run("unreadable message", func(t *testing.T) {
		o, w := owning(t)
		o.Message(at(0), Message{Seq: 2, Time: at(0), Data: []byte("?")})
		require.Equal(t, PhaseStuck, o.Phase())
		w.next()
		o.Want(at(0), false)
		require.Equal(t, []string{"tail"}, w.next())
		released(t, o, w, 0)
	})
}

// An Owner that gives up its partition holds back new publishes only while it
// can expect all replies within a second.
func TestDrainWithSlowReply(t *testing.T) {
	o, _ := owning(t)
	o.cfg.SnapshotEvery = 100
	batch := &Batch{Origin: nodeB, Number: 1}
	var refs []Ref
	for _, account := range []string{"slow@example.com", "quick@example.com", "last@example.com"} {
		ref := Ref{account, julietsRegistration.Key}
		refs = append(refs, ref)
		st := fromRomeo("m1").Stanza
		st.To = account
		batch.Events = append(batch.Events,
			push.PushEnable{Session: push.SessionID{Account: account}, Key: ref.Key},
			push.ArchiveAdded{Account: account, Stanza: st})
	}
	data, err := batch.AppendBinary(nil)
	require.NoError(t, err)
	o.Message(at(0), Message{Seq: 2, Time: at(0), Data: data})
	now := at(0)
	phaseAt := func(d time.Duration) Phase {
		for o.Next(now).Before(at(d)) || o.flight != nil && o.Phase().Owns() {
			if o.flight != nil {
				o.Appended(now, o.lastRecord+10, nil)
				continue
			}
			now = o.Next(now)
			o.Tick(now)
			if !o.Phase().Owns() {
				break
			}
		}
		return o.Phase()
	}
	phaseAt(5300 * time.Millisecond)
	now = at(5300 * time.Millisecond)
	require.True(t, o.Begin(now, refs[0]))
	o.Want(now, false)
	assert.False(t, o.Begin(now, refs[1]))
	assert.Equal(t, PhaseDraining, phaseAt(6200*time.Millisecond))
	assert.Equal(t, PhaseOwning, phaseAt(6500*time.Millisecond))
	require.True(t, o.Begin(now, refs[1]))
	o.Replied(now, refs[1], push.Reply{}, func(push.Result) {})
	assert.Equal(t, PhaseOwning, phaseAt(35200*time.Millisecond))
	require.True(t, o.Begin(now, refs[2]))
	assert.Equal(t, PhaseDraining, phaseAt(36*time.Second), "the last reply is not slow yet")
	assert.Equal(t, PhaseReleasing, phaseAt(36400*time.Millisecond))
}

// TestTailFromStaleLeader checks that an Owner ignores an outdated answer. A
// NATS leader that was replaced, but does not know it yet, returns an old
// record as the newest one. The Owner must ask again.
func TestTailFromStaleLeader(t *testing.T) {
	o, w := owning(t)
	o.Message(at(0), event(t, 2))
	o.Saved(at(0), nil)
	o.Want(at(0), false) // it releases the partition: that is record 3
	o.Want(at(0), true)
	o.Appended(at(0), 3, nil)
	o.Tailed(at(0), 3, w.appended, nil)
	o.Appended(at(0), 4, nil)
	o.Loaded(at(0), nil, nil)
	o.Message(at(0), Message{Seq: 4, Time: at(0), Records: true, Data: claimOf(nodeA)})
	require.Equal(t, PhaseOwning, o.Phase())
	o.Want(at(0), false)
	w.next()
	o.Appended(at(0), 0, ErrDoubt) // of the next Release
	require.Equal(t, []string{"tail"}, w.next())
	o.Tailed(at(0), 1, claimOf(nodeA), nil)
	require.Equal(t, PhaseReleasing, o.Phase())
	o.Tick(o.Next(at(0)))
	require.Equal(t, []string{"tail"}, w.next(), "the Owner must ask again")
	o.Tailed(at(time.Second), 4, claimOf(nodeA), nil) // the log does not contain the Release
	require.Equal(t, []string{"append"}, w.next())
	o.Appended(at(time.Second), 5, nil)
	require.Equal(t, PhaseIdle, o.Phase())
}

// TestAppendRefusedRepeatedly simulates a NATS leader that has lost its
// majority. For ten seconds, it refuses a record because an earlier attempt to
// append it is in flight, but also reports that the log does not contain the
// record. The Owner must wait between its attempts.
func TestAppendRefusedRepeatedly(t *testing.T) {
	for _, err := range []error{ErrDoubt, ErrFenced} {
		o, w := owning(t)
		o.Want(at(0), false)
		w.next()
		o.Appended(at(0), 0, ErrDoubt)
		o.Tailed(at(0), 1, claimOf(nodeA), nil)
		require.Equal(t, []string{"tail", "append"}, w.next(), "the first retry must be immediate")
		now, appends := at(0), 0
		for now.Before(at(10 * time.Second)) {
			o.Appended(now, 0, err)
			require.Equal(t, []string{"tail"}, w.next())
			o.Tailed(now, 1, claimOf(nodeA), nil)
			require.Empty(t, w.next())
			next := o.Next(now)
			require.True(t, next.After(now))
			now = next
			o.Tick(now)
			require.Equal(t, []string{"tail"}, w.next())
			o.Tailed(now, 1, claimOf(nodeA), nil)
			require.Equal(t, []string{"append"}, w.next())
			appends++
		}
		assert.Less(t, appends, 20)
		assert.Greater(t, appends, 9, "the Owner must keep trying, because the leader may change")
		o.Appended(now, 2, nil)
		assert.Equal(t, PhaseIdle, o.Phase())
	}
}

// TestOwnerAfterLogRollback checks that an Owner stops waiting for a record if
// the log has lost it permanently.
func TestOwnerAfterLogRollback(t *testing.T) {
	o, w := owning(t)
	o.Want(at(0), false)
	o.Appended(at(0), 5, nil)
	o.Want(at(0), true)
	o.Tailed(at(0), 5, nil, errors.New("no answer"))
	o.Tick(o.Next(at(0)))
	o.Tailed(at(0), 5, AppendRecords(nil, First, nodeA, []Record{Release{}}), nil)
	o.Appended(at(0), 0, ErrDoubt)
	for now := at(0); now.Before(at(time.Minute)); now = now.Add(retryDelay) {
		o.Tailed(now, 1, claimOf(nodeA), nil)
		if o.Phase() != PhaseClaiming {
			break
		}
		o.Tick(now.Add(retryDelay))
	}
	assert.Equal(t, PhaseWaiting, o.Phase())
	w.next()
}

// TestNewestMessageWithoutRecords gives an Owner a message that no node writes.
func TestNewestMessageWithoutRecords(t *testing.T) {
	o, _ := owning(t)
	o.Message(at(0), event(t, 2))
	o.Want(at(0), false)
	o.Saved(at(time.Second), ErrFenced)
	o.Want(at(time.Second), true)
	o.Tailed(at(time.Second), 1, AppendRecords(nil, First, nodeA, nil), nil)
	assert.Equal(t, PhaseStuck, o.Phase())
}

// TestStuckOwnerRetries checks that an Owner that cannot read the log tries
// again by itself. The data may be restored.
func TestStuckOwnerRetries(t *testing.T) {
	o, w := owning(t)
	o.Message(at(0), Message{Seq: 2, Time: at(0), Data: []byte("?")})
	require.Equal(t, PhaseStuck, o.Phase())
	require.Error(t, o.Err)
	w.next()
	next := o.Next(at(0))
	require.False(t, next.IsZero(), "Next returns no time, so the Owner would stay stuck")
	o.Tick(next)
	assert.Equal(t, []string{"tail"}, w.next())
	assert.Error(t, o.Err, "Err must remain set until a retry succeeds")
}

// TestClaimWaitsForRelease checks that a node waits for the owner's Release
// while the owner's process runs, even if it has begun other incarnations. Err
// contains the owner's name.
func TestClaimWaitsForRelease(t *testing.T) {
	m := NewMembers(nodeB, 4*time.Second, at(0))
	w := &script{}
	o := NewOwner(&Config{
		Writes: writesFirst, ReleaseTimeout: 2 * time.Minute, Runs: m.Runs,
	}, nodeB, w)
	// It was cut off three times, and has not released the partition.
	m.ReceiveHeartbeat(at(0),
		&Heartbeat{Origin: Origin{nodeA.Node, nodeA.Incarnation + 3}, Version: 1})
	require.False(t, m.Alive(at(0), nodeA))
	o.Want(at(0), true)
	o.Tailed(at(0), 1, claimOf(nodeA), nil)
	require.Equal(t, PhaseWaiting, o.Phase())
	assert.ErrorContains(t, o.Err, `"a"`)
	// Its process has restarted.
	m.ReceiveHeartbeat(at(0),
		&Heartbeat{Origin: Origin{nodeA.Node, nodeA.Incarnation + maxIncarnations}, Version: 1})
	o.Tick(o.Next(at(0)))
	o.Tailed(at(0), 1, claimOf(nodeA), nil)
	assert.Equal(t, PhaseClaiming, o.Phase())
}

// TestNewOwnerShowsMissedDecisions checks that a new owner shows the Decisions
// that the previous owner has not shown. These are the Decisions on events
// after its Release or after its last sign of life. The new owner also passes
// on their Advice, and repeats the latest Advice about the same session,
// because the previous owner may not have passed it on.
func TestNewOwnerShowsMissedDecisions(t *testing.T) {
	id, key := push.SessionID{Account: "juliet@example.com", ID: "s1"},
		push.Key{Service: "push.example.net", Node: "n1"}
	msg := func(n int) push.Event {
		st := push.Stanza{
			ID: string(rune('a' + n)), From: "romeo@example.net/x", To: id.Account,
			Class: push.ClassImportant,
		}
		return push.StanzaQueued{Session: id, Stanza: st}
	}
	batch := func(seq uint64, when time.Time, evs ...push.Event) Message {
		data, err := (&Batch{Origin: Origin{"c", 1}, Number: seq, Events: evs}).AppendBinary(nil)
		require.NoError(t, err)
		return Message{Seq: seq, Time: when, Data: data}
	}
	records := func(seq uint64, when time.Time, by Origin, rs ...Record) Message {
		return Message{Seq: seq, Time: when, Records: true, Data: AppendRecords(nil, First, by, rs)}
	}
	start := []push.Event{
		push.SessionOpen{Session: id, JID: id.Account + "/phone"},
		push.PushEnable{Session: id, Key: key},
	}
	for name, c := range map[string]struct {
		log []Message
		// silent is the time since the last sign of life of the previous owner,
		// when the new one reads its own Claim ten seconds after the start.
		silent time.Duration
		shown  []string
		advice int
	}{
		"released": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			records(3, at(time.Second), nodeA, Release{After: 2}),
			batch(4, at(time.Second), push.HibernationStart{Session: id}),
		}, time.Second, []string{"hibernation-start"}, 1},
		"released with an unread event before the Release": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			batch(3, at(time.Second), push.HibernationStart{Session: id}),
			records(4, at(time.Second), nodeA, Release{After: 2}),
		}, time.Second, []string{"hibernation-start"}, 1},
		"released after it has closed the sessions of a dead node": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			records(3, at(8*time.Second), nodeA,
				Down{When{After: 2, Now: at(8 * time.Second)}, Origin{"c", 1}, at(0)},
				Release{After: 2}),
		}, time.Second, nil, 0},
		"released by an older version": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			records(3, at(time.Second), nodeA, Release{}),
			batch(4, at(time.Second), push.HibernationStart{Session: id}),
		}, time.Second, []string{"hibernation-start"}, 1},
		"dead": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			batch(3, at(4*time.Second), push.HibernationStart{Session: id}),
			batch(4, at(6*time.Second), msg(1)),
		}, 5 * time.Second, []string{"stanza-queued"}, 0},
		"everything was shown": {[]Message{
			records(1, at(0), nodeA, Claim{}), batch(2, at(0), start...),
			batch(3, at(4*time.Second), push.HibernationStart{Session: id}),
		}, time.Second, nil, 0},
		"no previous owner": {[]Message{
			batch(2, at(0), start...),
			batch(3, at(4*time.Second), push.HibernationStart{Session: id}),
		}, -1, []string{"session-open", "push-enable", "hibernation-start"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			w := &script{}
			o := NewOwner(configWith(func(o Origin) bool { return o != nodeA }, c.silent), nodeB, w)
			now := at(10 * time.Second)
			o.Want(now, true)
			tail := Message{}
			for _, m := range c.log {
				if m.Records {
					tail = m
				}
			}
			o.Tailed(now, tail.Seq, tail.Data, nil)
			o.Appended(now, 5, nil)
			o.Loaded(now, nil, nil)
			for _, m := range append(c.log, records(5, now, nodeB, Claim{})) {
				o.Message(now, m)
			}
			require.Equal(t, PhaseOwning, o.Phase())
			var shown []string
			for _, d := range w.shown[0].Decided {
				if !d.Shown {
					assert.Equal(t, shown == nil, d.Read != nil, "only the first one needs Read")
					shown = append(shown, d.Event.Name())
				}
			}
			assert.Equal(t, c.shown, shown)
			assert.Len(t, w.shown[0].Advice, c.advice)
		})
	}
}

// TestRecordsAreBatched checks that records that are added while an append is
// in flight are sent together in the next one.
func TestRecordsAreBatched(t *testing.T) {
	o, w := owning(t)
	w.next()
	for i := range 5 {
		o.Begin(at(time.Duration(4+i)), Ref{
			"juliet@example.com",
			push.Key{Service: "push.example.net", Node: string(rune('a' + i))},
		})
	}
	assert.Equal(t, []string{"append"}, w.next())
	_, rs := w.records(t)
	assert.Len(t, rs, 1)
	o.Appended(at(10), 100, nil)
	assert.Equal(t, []string{"append"}, w.next())
	_, rs = w.records(t)
	assert.Len(t, rs, 4)
}

// TestOwnerErrIsCleared checks that Err is reset when the failed operation
// succeeds.
func TestOwnerErrIsCleared(t *testing.T) {
	o, _ := owning(t)
	o.Begin(at(0), Ref{"juliet@example.com", push.Key{Service: "push.example.net", Node: "a"}})
	o.Appended(at(0), 0, ErrDoubt)
	require.ErrorIs(t, o.Err, ErrDoubt)
	o.Tailed(at(1), 1, claimOf(nodeA), nil)
	o.Appended(at(1), 2, nil)
	assert.NoError(t, o.Err)

	o, w := owning(t)
	o.Message(at(0), event(t, 2))
	require.Equal(t, []string{"save"}, w.next())
	o.Saved(at(0), ErrDoubt)
	o.Begin(at(1), Ref{"juliet@example.com", push.Key{Service: "push.example.net", Node: "a"}})
	o.Appended(at(1), 3, nil)
	require.ErrorIs(t, o.Err, ErrDoubt, "the snapshot is still not saved")
	o.Message(at(2), event(t, 4))
	require.Contains(t, w.next(), "save")
	o.Saved(at(2), nil)
	assert.NoError(t, o.Err)
}

// TestPostponedInLog reads the End of a publish that the host has delayed. Old
// logs have Missing beside NotBefore, which must not count as a failure.
func TestPostponedInLog(t *testing.T) {
	const account = "juliet@example.com"
	key := push.Key{Service: "push.example.net", Node: "n1"}
	message := push.Stanza{ID: "m1", Class: push.ClassImportant}
	when := When{1, at(time.Minute)}
	until := at(time.Hour)
	for _, reply := range []push.Reply{
		{Vetoed: "not now", NotBefore: until},
		{Missing: true, NotBefore: until},
	} {
		s := New(&push.Policy{}, nil)
		var out Out
		s.Batch(1, at(0), &Batch{Origin: nodeA, Number: 1, Events: []push.Event{
			push.PushEnable{Session: push.SessionID{Account: account}, Key: key},
			push.Offline{Account: account, Stanza: message},
		}}, &out)
		s.Record(2, nodeA, Begin{when, account, key}, &out)
		s.Record(3, nodeA, End{when, account, key, reply}, &out)
		status := s.Inspect(account).Registrations[0]
		assert.Zero(t, status.Tries)
		assert.WithinDuration(t, until, status.NextTry, 0)
	}
}

// TestResentAfterFailedTakeover checks that an interrupted publish is counted
// by the node that repeats it, even if another node has claimed the partition
// first and has then failed to take it over.
func TestResentAfterFailedTakeover(t *testing.T) {
	const account = "juliet@example.com"
	key := push.Key{Service: "push.example.net", Node: "n1"}
	begin := Begin{When{1, at(time.Minute)}, account, key}
	end := End{begin.When, account, key, push.Reply{}}
	for _, c := range []struct {
		name    string
		records []Record
		want    int
	}{
		{"one takeover", []Record{begin, Claim{}}, 1},
		{"a failed takeover", []Record{begin, Claim{}, Claim{}}, 1},
		{"a canceled takeover", []Record{begin, Claim{}, Release{}, Claim{}}, 1},
		{"already repeated", []Record{begin, Claim{}, begin, end, Claim{}}, 0},
	} {
		s := New(&push.Policy{}, nil)
		var out Out
		s.Batch(1, at(0), &Batch{Origin: nodeA, Number: 1, Events: []push.Event{
			push.PushEnable{Session: push.SessionID{Account: account}, Key: key},
			push.ArchiveAdded{Account: account, Stanza: push.Stanza{
				ID: "m1", From: "romeo@example.net/x", To: account, Class: push.ClassImportant,
			}},
		}}, &out)
		for i, r := range c.records {
			s.Record(uint64(2+i), nodeA, r, &out)
		}
		assert.Equal(t, c.want, out.Resent, c.name)
	}
}

// TestShortenAgain checks that an Owner saves another snapshot if the store
// stays full, because the request to shorten the log may have been lost. No new
// message arrives in that case.
func TestShortenAgain(t *testing.T) {
	o, w := owning(t)
	o.Shorten(at(0))
	require.Equal(t, []string{"save"}, w.next())
	o.Saved(at(0), nil)
	o.Shorten(at(time.Second))
	require.Empty(t, w.next(), "NATS may still be shortening the log")
	o.Shorten(at(time.Minute))
	require.Equal(t, []string{"save"}, w.next())
}

// An Owner that gives up its partition publishes while a snapshot is slow.
func TestDrainWithSlowSnapshot(t *testing.T) {
	o, w := owning(t)
	o.Message(at(0), event(t, 2))
	require.Equal(t, []string{"save"}, w.next())
	o.Want(at(0), false)
	o.Tick(at(7 * time.Second))
	assert.Equal(t, PhaseOwning, o.Phase())
	o.Saved(at(8*time.Second), nil)
	o.Tick(at(8 * time.Second))
	assert.Equal(t, PhaseReleasing, o.Phase())
}
