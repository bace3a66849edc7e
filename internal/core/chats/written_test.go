package chats

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// nth returns a different short hash for each number.
func nth(i int) uint32 { return uint32(1001 + 2*i) }

func TestBusyRoomDisplacesNoChat(t *testing.T) {
	var m Memory
	m.NoteLine(nth(0))
	assert.False(t, m.HasChats())
	m.NoteChat(romeo)
	for i := range maxWrittenLines + 1 {
		m.NoteLine(nth(i))
	}
	assert.True(t, m.HasChats())
	assert.True(t, m.HasWritten(romeo))
	for i := range maxWrittenLines + 1 {
		assert.Equal(t, i > 0, m.HasWritten(nth(i)), "line %d", i)
	}
}

func TestChatWithOldestMessageIsForgotten(t *testing.T) {
	const line = 99
	var m Memory
	m.NoteLine(line)
	m.NoteChat(romeo)
	m.NoteChat(nurse)
	m.NoteChat(romeo)
	for i := range maxWrittenChats - 1 {
		m.NoteChat(nth(i))
	}
	assert.False(t, m.HasWritten(nurse))
	assert.True(t, m.HasWritten(romeo))
	assert.True(t, m.HasWritten(line))
}
