package chats

import (
	"slices"

	"github.com/xmpp-push/push/internal/core/snapshot"
)

// This file remembers to whom the user has written, and which lines in rooms
// are hers.

// writtenList contains the hashes of the user's latest lines in rooms, then
// endOfLines, and then the hashes of the other chats in which she has written.
// Each part begins with its oldest hash. A list without lines needs no
// endOfLines.
//
// Each part has its own limit, so that a busy room displaces no chat. The parts
// share a list, as they do in a snapshot. An old snapshot can have lines among
// the chats.
type writtenList []uint32

const (
	endOfLines = 2 // differs from each result of seen.Short, which is odd

	maxWrittenLines = 255 // with endOfLines, they fill 1 KiB
	maxWrittenChats = 256
)

// lines returns the first part of the list.
func (l writtenList) lines() []uint32 { return l[:max(0, slices.Index(l, endOfLines))] }

// chats returns the second part of the list.
func (l writtenList) chats() []uint32 { return l[slices.Index(l, endOfLines)+1:] }

// without removes hash, and returns the changed list.
func (l writtenList) without(hash uint32) writtenList {
	return slices.DeleteFunc(l, func(h uint32) bool { return h == hash })
}

// NoteChat records that the user has written in a chat, which becomes the
// newest.
func (m *Memory) NoteChat(chat uint32) {
	l := m.written.without(chat)
	if n := len(l.chats()); n >= maxWrittenChats {
		oldest := len(l) - n
		l = slices.Delete(l, oldest, oldest+1)
	}
	m.written = append(l, chat)
}

// NoteLine records that the user has written a line in a room. The argument
// line is a hash of the room and the line's ID.
func (m *Memory) NoteLine(line uint32) {
	l := m.written.without(line)
	end := slices.Index(l, endOfLines)
	if end < 0 {
		m.written = slices.Insert(l, 0, line, endOfLines)
		return
	}
	if end >= maxWrittenLines {
		l = slices.Delete(l, 0, 1)
		end--
	}
	m.written = slices.Insert(l, end, line)
}

// HasWritten reports whether m remembers a hash from NoteChat or NoteLine.
func (m *Memory) HasWritten(hash uint32) bool { return slices.Contains(m.written, hash) }

// HasChats reports whether m remembers any hash from NoteChat. If not, the
// caller need not compute one for HasWritten.
func (m *Memory) HasChats() bool { return len(m.written.chats()) > 0 }

func (m *Memory) codeWritten(c *snapshot.Codec) {
	for i := 0; c.HasElement((*[]uint32)(&m.written), i); i++ {
		c.Uint32(&m.written[i])
	}
}
