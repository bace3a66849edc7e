package chats

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/core/snapshot"
)

// A Memory is what an account remembers of its chats. The zero Memory is empty.
type Memory struct {
	calls   []callStart // oldest first
	written writtenList
	drafted draftedList
}

// IsEmpty reports whether m remembers nothing.
func (m *Memory) IsEmpty() bool { return len(m.calls)+len(m.written)+len(m.drafted) == 0 }

// Prune forgets the calls and the drafts that are older than maxAge. It keeps
// what the user has written.
func (m *Memory) Prune(now time.Time, maxAge time.Duration) {
	m.calls = slices.DeleteFunc(m.calls, func(c callStart) bool {
		return now.Sub(c.at.Time()) > maxAge
	})
	m.drafted = slices.DeleteFunc(m.drafted, func(d draftedMessage) bool {
		return now.Sub(d.at.Time()) > maxAge
	})
}

// Adopt adds the lines and chats of old to m, as the older ones. It takes the
// calls and the drafts of old only if m has none. The argument old is another
// Memory of the account, and must not be used afterwards. The hashes of both
// must have the same key.
func (m *Memory) Adopt(old *Memory) {
	if len(m.calls) == 0 {
		m.calls = old.calls
	}
	if len(m.drafted) == 0 {
		m.drafted = old.drafted
	}
	for _, line := range m.written.lines() {
		old.NoteLine(line)
	}
	for _, chat := range m.written.chats() {
		old.NoteChat(chat)
	}
	m.written = old.written
}

// A Part is one of the lists of a Memory. Each is in another section of a
// snapshot.
type Part uint8

const (
	Calls   Part = iota // when calls began
	Written             // the user's chats and lines
	Drafts              // the messages that have had drafts
)

// Code writes or reads one part of m, which must be the end of its section.
func (m *Memory) Code(c *snapshot.Codec, part Part) {
	switch part {
	case Calls:
		m.codeCalls(c)
	case Written:
		m.codeWritten(c)
	case Drafts:
		m.codeDrafted(c)
	}
}

// newest removes elements from the beginning of list, so that at most limit
// elements are left. It returns the shortened list.
func newest[T callStart | alert](list []T, limit int) []T {
	if over := len(list) - limit; over > 0 {
		list = slices.Delete(list, 0, over)
	}
	return list
}
