package chats

import (
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/snapshot"
)

// This file remembers when audio and video calls began. A queue or the offline
// storage can repeat a call long after it has stopped ringing.

// callStart records when a call began.
type callStart struct {
	hash uint64           // hash of the ID of the stanza that announced the call
	at   unixtime.Seconds // time of the call's first event
}

// maxCalls limits the length of Memory.calls.
const maxCalls = 64

// NoteCall records that a call begins now, and reports whether it is new. A
// known call keeps its time. The argument call is the hash of the ID of the
// stanza that announces it.
func (m *Memory) NoteCall(call uint64, now time.Time) (isNew bool) {
	if _, isKnown := m.CallStart(call); isKnown {
		return false
	}
	start := callStart{hash: call, at: unixtime.Seconds(now.Unix())}
	m.calls = newest(append(m.calls, start), maxCalls)
	return true
}

// CallStart returns when a call began, in whole seconds.
func (m *Memory) CallStart(call uint64) (_ time.Time, isKnown bool) {
	for _, c := range m.calls {
		if c.hash == call {
			return c.at.Time(), true
		}
	}
	return time.Time{}, false
}

func (m *Memory) codeCalls(c *snapshot.Codec) {
	for i := 0; c.HasElement(&m.calls, i); i++ {
		c.Uint(0, 0) // the section's other entries begin with an odd number
		c.Fixed(&m.calls[i].hash)
		c.Seconds(&m.calls[i].at)
	}
}
