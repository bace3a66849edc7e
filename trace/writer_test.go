package trace_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestWriterUntil checks that a recording contains the time until which a
// hibernated session can be resumed, because Advice depends on it.
func TestWriterUntil(t *testing.T) {
	s := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	at := time.UnixMilli(1_700_000_000_000)
	w := trace.NewWriter(false)
	for _, ev := range []push.Event{
		push.SessionRestored{Session: s, JID: "juliet@example.com/phone", Hibernated: true, Until: at.Add(time.Hour)},
		push.HibernationStart{Session: s, Stanzas: []push.Stanza{}, Until: at.Add(time.Minute)},
		push.HibernationStart{Session: s, Stanzas: []push.Stanza{}},
	} {
		line := w.Event(at, 1, ev, nil)
		rec, err := trace.NewReader(bytes.NewReader(line)).Next()
		require.NoError(t, err, "%s", line)
		assert.Equal(t, ev, rec.Event)
	}
}
