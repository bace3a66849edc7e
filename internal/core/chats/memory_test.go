package chats

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/core/snapshot"
)

// Short hashes are odd.
const (
	romeo = 11
	nurse = 13
	bot   = 15
)

var noon = time.Date(2026, time.January, 1, 12, 0, 0, 0, time.UTC)

// at returns a time after noon.
func at(seconds int) time.Time { return noon.Add(time.Duration(seconds) * time.Second) }

// fullMemory returns a Memory in which each field is in use. All its hashes
// depend on the odd number n.
func fullMemory(n uint32) *Memory {
	m := new(Memory)
	m.NoteCall(uint64(n), noon)
	m.NoteChat(n)
	m.NoteLine(n + 100)
	m.NoteCorrection(draft(n), never, noon)
	m.NoteCorrection(correction(n, 7), never, noon)
	m.NoteCorrection(draft(n), never, noon)
	return m
}

// requireFull fails if a field in v is zero. Of a list of structs, it checks
// the first element.
func requireFull(t *testing.T, name string, v reflect.Value) {
	t.Helper()
	require.False(t, v.IsZero(), "give %s a value in this test, and code it", name)
	switch v.Kind() {
	case reflect.Slice:
		requireFull(t, name, v.Index(0))
	case reflect.Struct:
		for field, value := range v.Fields() {
			requireFull(t, name+"."+field.Name, value)
		}
	default:
	}
}

func TestMemoryCode(t *testing.T) {
	m := fullMemory(1)
	requireFull(t, "Memory", reflect.ValueOf(*m))
	restored := new(Memory)
	for _, part := range []Part{Calls, Written, Drafts} {
		w := snapshot.NewWriter(nil)
		m.Code(w, part)
		r := snapshot.NewReader(w.Bytes())
		restored.Code(r, part)
		require.NoError(t, r.Err())

		var alone Memory
		assert.True(t, alone.IsEmpty())
		alone.Code(snapshot.NewReader(w.Bytes()), part)
		assert.False(t, alone.IsEmpty(), "part %d", part)
	}
	assert.Equal(t, m, restored)
}

func TestPrune(t *testing.T) {
	m := fullMemory(1)
	m.Prune(at(60), time.Minute)
	assert.Equal(t, fullMemory(1), m)

	m.Prune(at(61), time.Minute)
	_, isKnown := m.CallStart(1)
	assert.False(t, isKnown)
	assert.False(t, m.HasDrafts())
	assert.True(t, m.HasWritten(1))
}

func TestAdopt(t *testing.T) {
	empty := new(Memory)
	empty.Adopt(fullMemory(1))
	assert.Equal(t, fullMemory(1), empty)

	full := fullMemory(3)
	full.Adopt(fullMemory(1))
	want := fullMemory(3)
	want.written = writtenList{101, 103, endOfLines, 1, 3}
	assert.Equal(t, want, full)

	full.Adopt(fullMemory(3)) // each hash is listed once
	assert.Equal(t, want, full)
}

func TestAdoptKeepsTheLimits(t *testing.T) {
	var m, old Memory
	for i := range maxWrittenLines {
		old.NoteLine(nth(i))
	}
	for i := range maxWrittenChats {
		old.NoteChat(nth(1000 + i))
	}
	limit := len(old.written)
	m.NoteLine(99)
	m.NoteChat(romeo)
	m.Adopt(&old)
	assert.Len(t, m.written, limit)
	assert.True(t, m.HasWritten(99))
	assert.True(t, m.HasWritten(romeo))
	assert.False(t, m.HasWritten(nth(0)))
	assert.False(t, m.HasWritten(nth(1000)))
}
