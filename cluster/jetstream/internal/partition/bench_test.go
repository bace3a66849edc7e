package partition

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// someState returns a State with n accounts. Each has one phone, which is
// connected, hibernated and already notified, or away.
func someState(n int) *State {
	s := New(&push.Policy{}, nil)
	var out Out
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	seq := uint64(0)
	for i := 0; i < n; {
		m := &Batch{Origin: Origin{"a", 1}, Number: seq + 1}
		for ; len(m.Events) < 500 && i < n; i++ {
			a := fmt.Sprintf("user%d@example.com", i)
			id := push.SessionID{Account: a, ID: fmt.Sprint("c2s-", i)}
			k := push.Key{
				Service: "push.example.net", Node: fmt.Sprintf("b2f0c7d4-7f5e-4d6e-9a45-%012d", i),
			}
			m.Events = append(m.Events, push.SessionOpen{Session: id, JID: a + "/phone"},
				push.PushEnable{
					Session: id, Key: k, Options: []push.Field{
						{Var: "FORM_TYPE", Values: []string{
							"http://jabber.org/protocol/pubsub#publish-options",
						}}, {Var: "secret", Values: []string{"0123456789abcdef"}},
					},
				})
			switch i % 3 {
			case 0:
				m.Events = append(m.Events, push.HibernationStart{
					Session: id, Stanzas: []push.Stanza{
						{ID: fmt.Sprint("m", i), Class: push.ClassImportant},
					},
				})
			case 1:
				m.Events = append(m.Events, push.SessionClose{Session: id})
			}
		}
		seq++
		s.Batch(seq, now, m, &out)
		out = Out{}
	}
	return s
}

// BenchmarkSnapshotMillion measures the size of the State of a million accounts
// in 64 partitions, and the time to write and read it. The time to read it is
// the processor time for a takeover of all partitions.
func BenchmarkSnapshotMillion(b *testing.B) {
	const parts, each = 64, 1_000_000 / 64
	s := someState(each)
	for b.Loop() {
		start := time.Now()
		var data []byte
		for range parts {
			data = sealSnapshot(First, s.snapshot(), 1, 1)
		}
		wrote := time.Since(start)
		start = time.Now()
		for range parts {
			_, _, err := New(&push.Policy{}, nil).restore(data)
			require.NoError(b, err)
		}
		read := time.Since(start)
		b.ReportMetric(float64(len(data))/each, "bytes/account")
		b.ReportMetric(wrote.Seconds(), "s-to-write")
		b.ReportMetric(read.Seconds(), "s-to-read")
	}
}

// BenchmarkFold measures a Decision on an event, including the time to decode
// the event.
func BenchmarkFold(b *testing.B) {
	s := someState(1000)
	var list [][]byte
	for i := range 1000 {
		a := fmt.Sprintf("user%d@example.com", i)
		data, err := (&Batch{Origin: Origin{"b", 1}, Number: 1,
			Events: []push.Event{push.ArchiveAdded{Account: a, Stanza: push.Stanza{
				ID:   fmt.Sprintf("b2f0c7d4-7f5e-4d6e-9a45-%012d", i),
				From: "romeo@example.net/orchard",
				To:   a, Class: push.ClassImportant,
			}}}}).AppendBinary(nil)
		require.NoError(b, err)
		list = append(list, data)
	}
	b.ReportAllocs()
	n, seq := 0, uint64(1000)
	for b.Loop() {
		m, err := ReadBatch(list[n%len(list)])
		if !assert.NoError(b, err) {
			return
		}
		n++
		seq++
		m.Number = uint64(n)
		var out Out
		s.Batch(seq, s.Now(), m, &out)
	}
}

// An ownerBench measures how many events an owner decides in a second of
// processor time, with the time to decode them. Each of 1,000 accounts has a
// phone on node b, and a laptop on node a.
type ownerBench struct {
	*State
	b      *testing.B
	events int
	took   time.Duration
}

const benchAccounts = 1000

func newOwnerBench(b *testing.B, isAsleep bool) *ownerBench {
	o := &ownerBench{State: New(&push.Policy{}, nil), b: b}
	phone := func(a string) push.SessionID { return push.SessionID{Account: a, ID: "phone"} }
	o.forAll(nodeB, func(a string) push.Event { return push.SessionOpen{Session: phone(a)} })
	o.forAll(nodeB, func(a string) push.Event {
		return push.PushEnable{Session: phone(a), Service: "push.example.net", Node: a}
	})
	o.forAll(nodeA, func(a string) push.Event {
		return push.SessionOpen{Session: push.SessionID{Account: a, ID: "laptop"}}
	})
	if isAsleep {
		o.forAll(nodeB, func(a string) push.Event { return push.HibernationStart{Session: phone(a)} })
	}
	return o
}

// forAll decides an event of each account, and ends the resulting publishes.
func (o *ownerBench) forAll(by Origin, event func(account string) push.Event) {
	o.b.StopTimer()
	var raw []byte
	for i := range benchAccounts {
		raw = AppendEvent(raw, event(userOf(i)))
	}
	data := AppendBatch(nil, Version, by, o.Seq+1, nil, benchAccounts, raw)
	o.b.StartTimer()
	began := testenv.ProcessorTime(o.b)
	batch, err := ReadBatch(data)
	require.NoError(o.b, err)
	var out Out
	now := simStart.Add(time.Duration(o.Seq) * 500 * time.Millisecond)
	o.Batch(o.Seq+1, now, batch, &out)
	for _, ref := range out.Ready {
		o.Begin(ref, now, new(Out))
		o.End(ref, push.Reply{}, now, new(Out))
	}
	o.events += benchAccounts
	o.took += testenv.ProcessorTime(o.b) - began
}

// run calls round with a new ID in each iteration.
func (o *ownerBench) run(round func(id string)) {
	o.events = 0
	o.took = 0
	o.b.ReportAllocs()
	for i := 0; o.b.Loop(); i++ {
		round(fmt.Sprintf("b2f0c7d4-7f5e-4d6e-9a45-%012d", i))
	}
	o.b.ReportMetric(float64(o.events)/o.took.Seconds(), "events/s")
}

// BenchmarkOwnerOfRoom has a private group, whose lines both nodes report.
// Each of 1,000 users has a phone and a laptop on different nodes. In a second
// of processor time, an owner decides 123,000 events if the laptop's node is
// first, and 143,000 if the phone's is. These are the medians of
//
//	go test -run '^$' -bench Owner -cpu 1 -benchtime 100x -count 5
func BenchmarkOwnerOfRoom(b *testing.B) {
	nodes := map[string]Origin{"laptop": nodeA, "phone": nodeB}
	for _, clients := range [][]string{{"laptop", "phone"}, {"phone", "laptop"}} {
		b.Run(clients[0]+" first", func(b *testing.B) {
			o := newOwnerBench(b, false)
			o.run(func(id string) {
				for _, client := range clients {
					o.forAll(nodes[client], func(a string) push.Event {
						ev := fromRoom(id, client)
						ev.Account = a
						ev.Stanza.To = a + "/" + client
						ev.Stanza.Info = &push.ChatInfo{Nick: "juliet", Public: push.FactNo}
						return ev
					})
				}
			})
		})
	}
}

// BenchmarkOwnerOfChats has direct messages, which node a reports.
// Measured like BenchmarkOwnerOfRoom, an owner decides 299,000 a second for
// connected phones. For sleeping phones, it decides 181,000 messages and
// copies, or 178,000 if each copy overtakes its message.
func BenchmarkOwnerOfChats(b *testing.B) {
	for _, name := range []string{"connected", "asleep", "asleep and copy first"} {
		b.Run(name, func(b *testing.B) {
			o := newOwnerBench(b, name != "connected")
			o.run(func(id string) {
				stanza := func(a string) push.Stanza {
					st := fromRomeo(id).Stanza
					st.To = a
					st.Archived = true
					return st
				}
				copies := func(a string) push.Event {
					id := push.SessionID{Account: a, ID: "phone"}
					return push.StanzaQueued{Session: id, Stanza: stanza(a)}
				}
				if name == "asleep and copy first" {
					o.forAll(nodeB, copies)
				}
				o.forAll(nodeA, func(a string) push.Event {
					return push.ArchiveAdded{Account: a, Stanza: stanza(a)}
				})
				if name == "asleep" {
					o.forAll(nodeB, copies)
				}
			})
		})
	}
}
