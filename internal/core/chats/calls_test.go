package chats

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRepeatedCallKeepsItsStart(t *testing.T) {
	var m Memory
	assert.True(t, m.NoteCall(8, noon))
	assert.False(t, m.NoteCall(8, at(30)))
	start, isKnown := m.CallStart(8)
	assert.True(t, isKnown)
	assert.Equal(t, noon, start.UTC())
}

func TestOldestCallIsForgotten(t *testing.T) {
	var m Memory
	for call := range uint64(maxCalls + 1) {
		m.NoteCall(call, noon)
	}
	for call := range uint64(maxCalls + 1) {
		_, isKnown := m.CallStart(call)
		assert.Equal(t, call > 0, isKnown, "call %d", call)
	}
}
