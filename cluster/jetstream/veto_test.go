package jetstream

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// slowVetoer vetoes the stanza "spam", but only when its context has ended.
type slowVetoer struct {
	context.Context
	waiting atomic.Int32
}

func (v *slowVetoer) VetoStanza(_ *push.Registration, st push.Stanza) string {
	if st.ID != "spam" {
		return ""
	}
	v.waiting.Add(1)
	<-v.Done()
	return "spam"
}

func (*slowVetoer) VetoPublish(context.Context, *push.Notification) string { return "" }

func (v *slowVetoer) configure(c *Config) {
	c.Partitions = 1
	c.Wait = true
	c.Push.Veto = v
	c.Push.HookTimeout = time.Hour
}

// If Handle cannot wait for the Vetoer, the event keeps its veto, its contents
// and its place before the later events of the account.
func TestHandleWithSlowVetoer(t *testing.T) {
	t.Parallel()
	answered, answer := context.WithCancel(t.Context())
	defer answer()
	veto := &slowVetoer{Context: answered}
	svc := new(double.Publisher)
	n := join(t, restrictedConn(t), "a", svc, veto.configure)
	logIn(t, n)
	tablet := enable(juliet)
	tablet.Node = "tablet"
	handle(t, n, tablet)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	stanzas := []push.Stanza{message("spam").Stanza, message("m1").Stanza}
	_, err := n.Handle(ended, push.AckDelayed{Session: session("s1"), Stanzas: stanzas})
	require.ErrorIs(t, err, context.Canceled)
	assert.ErrorContains(t, err, "VetoStanza")
	assert.NotErrorIs(t, err, ErrUnreachable)
	clear(stanzas)
	_, err = n.Handle(ended, push.SessionClose{Session: session("s1")})
	require.ErrorContains(t, err, "VetoStanza")
	require.Eventually(t, func() bool {
		return veto.waiting.Load() == 2
	}, time.Minute, time.Millisecond, "one registration waits for the other")

	answer()
	assert.Equal(t, 1, awaitSent(t, svc, 1).Count)
}

// A node refuses events while too many wait for the Vetoer. The error must make
// hosts try again, and make package pushhost keep the message.
func TestTooManyEventsWaitForVetoer(t *testing.T) {
	t.Parallel()
	veto := &slowVetoer{Context: t.Context()}
	n := join(t, restrictedConn(t), "a", acceptAll, veto.configure)
	handle(t, n, enable(juliet))
	n.unvetted.Add(maxPending)
	_, err := n.Handle(t.Context(), message("m1"))
	assert.ErrorContains(t, err, "too many events wait for Vetoer")
	assert.ErrorIs(t, err, ErrUnreachable)
	assert.ErrorIs(t, err, context.DeadlineExceeded)
}

// An owner asks the Vetoer about an event from an earlier version. That must
// not stop the partition.
func TestOwnerWithSlowVetoer(t *testing.T) {
	t.Parallel()
	veto := &slowVetoer{Context: t.Context()}
	n := join(t, restrictedConn(t), "a", acceptAll, veto.configure)
	handle(t, n, enable(juliet))
	n.partitions[0].queue.add(message("spam"), nil, false, false)
	handle(t, n, enable(nurse))
	wasAsked := func() bool { return veto.waiting.Load() > 0 }
	assert.Eventually(t, wasAsked, time.Minute, time.Millisecond)
}
