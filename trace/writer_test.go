package trace_test

import (
	"bytes"
	"testing"
	"time"
	"unicode"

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

// A stranger chooses the text, and an operator reads the recording with tail.
func TestLineControlsNoTerminal(t *testing.T) {
	isControl := func(r rune) bool { return r > '~' && unicode.In(r, unicode.Cc, unicode.Bidi_Control) }
	nodes := []string{"é\\\u009b\"😀", `\u009b`}
	for r := range unicode.MaxRune {
		if isControl(r) {
			nodes = append(nodes, "a"+string(r)+"b")
		}
	}
	for _, node := range nodes {
		ev := push.PushEnable{
			Session: push.SessionID{Account: "juliet@example.com", ID: "s1"},
			Key:     push.Key{Service: "push.example.net", Node: node},
		}
		line := trace.NewWriter(false).Event(time.Unix(1767225600, 0), 1, ev, nil)
		assert.False(t, bytes.ContainsFunc(line, isControl), "%q", line)
		rec, err := trace.NewReader(bytes.NewReader(line)).Next()
		require.NoError(t, err)
		assert.Equal(t, node, rec.Event.(push.PushEnable).Node)
	}
}
