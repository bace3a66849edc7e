package recent

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/core/seen"
	"github.com/xmpp-push/push/internal/core/snapshot"
)

const (
	chat, otherChat = 101, 103
	romeo, tybalt   = 201, 203
	limit           = 100
)

var now = time.Unix(1e9, 0)

// message returns the hashes of Romeo's message number n. Its ID is 8n.
func message(n uint32) Hashes {
	return Hashes{ID: 8 * uint64(n), Chat: chat, Message: 2*n + 1, RoomID: 2*n + 51, Sender: romeo}
}

func listOf(messages ...Hashes) *List {
	l := new(List)
	for _, h := range messages {
		l.Add(Entry{Hashes: h}, limit)
	}
	return l
}

func upTo(last Hashes) *Range {
	return &Range{Last: last, Except: func(uint64) bool { return false }}
}

func TestLimit(t *testing.T) {
	for limit, want := range map[int]int{2: 2, 3: 5, math.MaxInt: 5} {
		var l List
		for n := range uint32(5) {
			l.Add(Entry{Hashes: message(n + 1)}, limit)
		}
		assert.Equal(t, want, l.Len(), "limit %d", limit)
		assert.True(t, l.Has(message(5).ID), "limit %d", limit)
	}
}

func TestRead(t *testing.T) {
	one, two, three := message(1), message(2), message(3)
	for _, tt := range []struct {
		name string
		list *List
		last Hashes
		want []uint64
	}{
		{"whole chat", listOf(one, two), Hashes{Chat: chat}, []uint64{8, 16}},
		{"other chat", listOf(one, two), Hashes{Chat: otherChat}, nil},
		{"up to a message", listOf(one, two, three), two, []uint64{8, 16}},
		{"by the room's ID", listOf(one, two), Hashes{ID: 800, Chat: chat, RoomID: 53}, []uint64{8}},
		{"unknown message", listOf(one, two), three, nil},
		{"newer message on both sides", listOf(two, one, two), one, []uint64{8}},
	} {
		assert.Equal(t, tt.want, tt.list.Read(upTo(tt.last), nil), tt.name)
		assert.Empty(t, tt.list.Read(upTo(tt.last), nil), "%s, again", tt.name)
	}
}

func TestReadUpToSkipped(t *testing.T) {
	l := listOf(message(1))
	l.AddSkipped(message(2), limit)
	assert.Equal(t, []uint64{8, 16}, l.Read(upTo(message(2)), nil))

	l.AddSkipped(message(3), limit)
	assert.False(t, l.Has(24), "a skipped message without an unread one before it")
}

func TestRetract(t *testing.T) {
	byRoomID := Hashes{Chat: chat, RoomID: 53, Sender: tybalt}
	for _, tt := range []struct {
		name   string
		target Target
		want   []uint64
		stays  bool
	}{
		{"by its sender", Target{Hashes: message(1)}, []uint64{8}, false},
		{"by another occupant", Target{Hashes: byRoomID, InRoom: true}, nil, true},
		{"by the room", Target{Hashes: byRoomID, InRoom: true, AnySender: true}, []uint64{8}, true},
		{"reaction", Target{Hashes: message(1), Reaction: true}, []uint64{8}, true},
	} {
		l := listOf(message(1), message(2))
		assert.Equal(t, tt.want, l.Retract(&tt.target), tt.name)
		assert.Equal(t, tt.stays, l.Has(8), tt.name)
	}
}

// TestCalls ends a call that has two IDs.
func TestCalls(t *testing.T) {
	var l List
	for _, callID := range []uint32{1, 3} {
		l.Add(Entry{ID: 8, Chat: romeo, Message: callID, Kind: KindCall}, limit)
	}
	assert.Empty(t, l.Read(upTo(Hashes{Chat: romeo}), nil), "reading stops no call")
	assert.Empty(t, slices.Collect(l.Calls(CallName{ID: 1, Callers: [2]uint32{tybalt}})))

	other := CallName{ID: 3, Callers: [2]uint32{romeo}}
	assert.True(t, l.AnyCall(other, Call.Rings))
	for call := range l.Calls(CallName{ID: 1, AnyCaller: true}) {
		call.Take()
		call.End()
	}
	assert.False(t, l.AnyCall(other, Call.Rings))
	assert.True(t, l.AnyCall(other, Call.IsTaken))
}

func TestDeliveries(t *testing.T) {
	var ds Deliveries
	for n := range uint32(4) {
		ds.Add(message(n+1), false, now)
	}
	var notified seen.Memory // lacks the first message
	for _, id := range []uint64{16, 24, 32} {
		notified.Add(id, 0, now, limit)
	}
	ds.Retract(&Target{Hashes: message(2)})
	ids, found := ds.ReadLast(upTo(message(3)), &notified, nil)
	assert.True(t, found)
	assert.Equal(t, []uint64{24}, ids)
	assert.Equal(t, Needed, ds.Status(8))
	ids, found = ds.Read(upTo(message(3)), &notified, nil)
	assert.True(t, found)
	assert.Empty(t, ids)
	for id, want := range map[uint64]Status{8: Read, 16: Retracted, 24: Read, 32: Needed} {
		assert.Equal(t, want, ds.Status(id), "message %d", id/8)
	}
}

// FuzzReferences reads any references. The other deliveries must stay.
func FuzzReferences(f *testing.F) {
	f.Add([]byte{0, 1, 0, 0, 0, 0})
	f.Add([]byte{0, 1, 3, 0, 0, 0}) // after more deliveries than there are
	f.Add([]byte{0, 1, 0, 1, 0, 0}) // to the entry -1
	f.Add([]byte{0, 1, 0, 4, 0, 0}) // to the entry after the last
	f.Fuzz(func(t *testing.T, data []byte) {
		var ds Deliveries
		ds.Add(message(3), false, now)
		ds.AddEcho(32, now)
		before := slices.Clone(ds.list)
		l := listOf(message(1), message(2))
		new(Abridgement).CodeReferences(snapshot.NewReader(data), &ds, 0, l)
		assert.Subset(t, ds.list, before)
	})
}
