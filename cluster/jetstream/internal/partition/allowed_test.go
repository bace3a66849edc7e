package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestLogKeepsServiceThatIsNotAllowed reads a log that was written before the
// operator excluded the push service.
func TestLogKeepsServiceThatIsNotAllowed(t *testing.T) {
	const account = "juliet@example.com"
	events := []push.Event{
		push.PushEnable{Session: push.SessionID{Account: account}, Key: push.Key{Service: "a.example"}},
		push.Ping{Account: account},
	}
	s := New(&push.Policy{AllowedServices: "b.example"}, nil)
	var out Out
	s.Batch(1, time.Unix(1e9, 0), &Batch{Origin: Origin{"a", 1}, Number: 1, Events: events}, &out)
	verdicts := out.Decided[1].Decision.Verdicts
	require.Len(t, verdicts, 1)
	assert.Equal(t, push.ReasonServiceNotAllowed, verdicts[0].Reason)
	assert.Empty(t, out.Ready)
}
