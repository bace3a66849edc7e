package jetstream

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// statusVeto is a Vetoer that uses the Node. It vetoes all notifications.
type statusVeto struct{ n *Node }

func (v *statusVeto) VetoStanza(*push.Registration, push.Stanza) string {
	v.n.Status()
	return "muted"
}

func (*statusVeto) VetoPublish(context.Context, *push.Notification) string { return "" }

// TestAlone lets a node make Decisions without the log. Its hooks can use the
// Node. Close does not wait for a Publisher that hangs, and no Decision is made
// after it.
func TestAlone(t *testing.T) {
	t.Parallel()
	veto, end, called := new(statusVeto), make(chan struct{}), make(chan struct{}, 1)
	hooks := push.Config{Veto: veto, HookTimeout: time.Minute}
	n := only(t, Config{Partitions: 4, Lease: time.Second, Alone: true, Push: hooks})
	t.Cleanup(func() { close(end) })
	veto.n = n
	const account = "juliet@example.com"
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := n.Handle(ctx, enable(account))
	require.NoError(t, err)
	n.cfg.Conn.Close()
	decide := func(id string) []push.Verdict {
		t.Helper()
		// The node decides alone when the context ends. If the Vetoer has not
		// run by then, Handle fails, and the next message gets more time.
		var d push.Decision
		var within time.Duration
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			within += 100 * time.Millisecond
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			d, err = n.Handle(ctx, messageTo(account, fmt.Sprint(id, "-", within)))
			assert.ErrorIs(c, err, ErrAlone)
		}, time.Minute, time.Millisecond)
		require.Len(t, d.Verdicts, 1)
		return d.Verdicts
	}
	assert.Equal(t, push.ReasonVeto, decide("m1")[0].Reason)
	assert.EqualValues(t, 1, n.Status().Unreported)

	n.alone.closeEngine()
	n.cfg.Push.Veto = nil
	n.cfg.Push.Publisher = push.PublisherFunc(func(context.Context, *push.Notification) error {
		called <- struct{}{}
		<-end
		return nil
	})
	assert.True(t, decide("m2")[0].Notify)
	<-called
	late, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	begun := time.Now()
	_ = n.Close(late) // the error depends on whether late or timing.Leave ends first
	assert.Less(t, time.Since(begun), 25*time.Second, "Close has waited for the Publisher")
	_, ok := n.alone.decide(push.Offline{Account: account}, nil)
	assert.False(t, ok, "the node is closed")
}

// A later event of the outage takes the notifications along, and does not reach
// the log. The owner must learn of them nevertheless.
func TestAloneNotifiesOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	svc := new(double.Publisher)
	n := join(t, restrictedConn(t), "a", svc, func(c *Config) { c.Alone = true })
	handle(t, n, enable(juliet))
	alone := newAloneDecider(n) // the node does not report its events
	defer alone.cancel()
	_, ok := alone.decide(message("m1"), nil)
	require.True(t, ok)
	awaitSent(t, svc, 1)
	require.Len(t, alone.takeNotified(juliet), 1)
	assert.Empty(t, alone.takeNotified(juliet))

	require.True(t, alone.reportOldest(t.Context()))
	alone.closeEngine()
	handle(t, n, enable(juliet)) // waits for the owner
	isDone := func() bool { return len(waitingAccounts(t, n)) == 0 }
	require.Eventually(t, isDone, time.Minute, 10*time.Millisecond)
	assert.Len(t, svc.Published(), 1)
}

func TestCloseReportsUnsentOfAlone(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	svc := push.PublisherFunc(func(context.Context, *push.Notification) error {
		return push.ErrNotReached
	})
	n := join(t, restrictedConn(t), "a", svc, func(c *Config) { c.Alone = true })
	handle(t, n, enable(juliet))
	n.cfg.Conn.Close()
	_, ok := n.alone.decide(message("m1"), nil)
	require.True(t, ok)
	var lost *push.UnsentError
	require.ErrorAs(t, closeWithin(t, n, time.Minute), &lost)
	assert.Len(t, lost.Unsent, 1)
}

// A cluster stores all notifications, so KeepAll is no mistake of the host.
func TestAloneWithKeepAll(t *testing.T) {
	t.Parallel()
	var out double.Log
	n := join(t, restrictedConn(t), "a", acceptAll, func(c *Config) {
		c.Alone = true
		c.Push.Keep = push.KeepAll
		c.Push.Logger = slog.New(slog.NewTextHandler(&out, nil))
	})
	_, ok := n.alone.decide(message("m1"), nil)
	require.True(t, ok)
	n.alone.closeEngine()
	assert.NotContains(t, out.String(), "Keeper")
}

// During an outage, the phone rings for Romeo's first message. His second one
// still waits when Juliet reads both elsewhere. After the outage, the phone
// must ring only if somebody else has written too.
func TestChatIsReadWhileAlone(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s1 := session("s1")
	text := func(id string) push.ArchiveAdded {
		m := message(id)
		m.Stanza.MessageID = id
		m.Stanza.Type = push.MessageChat
		m.Stanza.Content = push.ContentText
		return m
	}
	queued := func(st push.Stanza) push.Event { return push.StanzaQueued{Session: s1, Stanza: st} }
	m1 := text("m1")
	m2 := text("m2")
	unarchived := push.Stanza{ID: "m3", From: nurse, To: juliet, Class: push.ClassImportant}
	read := push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m2"}
	for name, c := range map[string]struct {
		before      push.Event
		first, then []push.Event
		alerts      int
	}{
		"nothing is left": {
			before: push.SessionClose{Session: s1},
			first:  []push.Event{m1},
			then:   []push.Event{m2, read},
			alerts: 1,
		},
		"another chat is left": {
			before: push.HibernationStart{Session: s1},
			first:  []push.Event{m1, queued(m1.Stanza)},
			then:   []push.Event{m2, queued(m2.Stanza), queued(unarchived), read},
			alerts: 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			svc := new(double.Publisher)
			n := join(t, restrictedConn(t), "a", svc, func(c *Config) {
				c.Alone = true
				c.Push.Policy.MinInterval = 15 * time.Second
			})
			logIn(t, n)
			handle(t, n, c.before)
			alone := newAloneDecider(n) // the node does not report its events
			defer alone.cancel()
			for _, events := range [][]push.Event{c.first, c.then} {
				for _, ev := range events {
					_, ok := alone.decide(ev, nil)
					require.True(t, ok)
				}
				awaitSent(t, svc, 1)
			}
			for alone.unreported() > 0 {
				require.True(t, alone.reportOldest(t.Context()))
			}
			alone.closeEngine()
			handle(t, n, enable(juliet)) // waits for the owner
			isDone := func() bool { return len(waitingAccounts(t, n)) == 0 }
			require.Eventually(t, isDone, time.Minute, 10*time.Millisecond)
			assert.Len(t, svc.Published(), c.alerts)
		})
	}
}

// Juliet's question reaches the log after Romeo's answer, which stays unread.
func TestLateQuestionReadsNoAnswer(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	chat := func(id, from, to string) push.Event {
		const format = `<message type="chat" from="%s/a" to="%s"><body>Hi</body></message>`
		st, err := push.ParseStanza(id, fmt.Appendf(nil, format, from, to))
		require.NoError(t, err)
		return push.ArchiveAdded{Account: juliet, Stanza: st}
	}
	svc := new(double.Publisher)
	n := join(t, restrictedConn(t), "a", svc, func(c *Config) { c.Alone = true })
	handle(t, n, enable(juliet))
	alone := newAloneDecider(n) // the node does not report its events
	defer alone.cancel()
	_, ok := alone.decide(chat("m1", juliet, "romeo@example.net"), nil)
	require.True(t, ok)
	handle(t, n, chat("m2", "romeo@example.net", juliet))
	awaitSent(t, svc, 1)
	require.True(t, alone.reportOldest(t.Context()))
	alone.closeEngine()
	handle(t, n, chat("m3", nurse, juliet))
	assert.Equal(t, 2, awaitSent(t, svc, 2).Unread)
}
