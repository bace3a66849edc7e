package jetstream

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests a node whose replies arrive on another node.

// A routedNode is a node with a Router. The test replies to its publishes.
type routedNode struct {
	*Node
	t       *testing.T
	router  push.Router
	log     double.Log
	sent    chan string // the IDs of the publishes
	replies chan push.Reply
}

// vetoNurse is a Vetoer that refuses the publishes of one account.
type vetoNurse struct{}

func (vetoNurse) VetoStanza(*push.Registration, push.Stanza) string { return "" }

func (vetoNurse) VetoPublish(_ context.Context, n *push.Notification) string {
	if n.Account == nurse {
		return "blocked"
	}
	return ""
}

func joinRouted(t *testing.T) *routedNode {
	n := &routedNode{t: t, sent: make(chan string, 64), replies: make(chan push.Reply, 64)}
	n.router.Host = "example.com"
	n.router.Send = func(_ context.Context, _ string, iq []byte) error {
		st, err := push.ParseStanza("", iq)
		n.sent <- st.MessageID
		return err
	}
	replied := func(_ time.Time, _ *push.Notification, r push.Reply, _ push.Result, _ time.Duration) {
		n.replies <- r
	}
	n.Node = join(t, restrictedConn(t), "a", &n.router, func(c *Config) {
		c.Push.Logger = slog.New(slog.NewTextHandler(&n.log, nil))
		c.Push.Policy.ReplyTimeout = 5 * time.Second
		c.Push.Observer = &push.Observer{Replied: replied}
		c.Push.Veto = vetoNurse{}
	})
	return n
}

// next returns the next value of c.
func next[T any](t *testing.T, c chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		require.FailNow(t, "nothing has happened")
	}
	return v
}

func (n *routedNode) notify(account string) {
	handle(n.t, n.Node, enable(account))
	handle(n.t, n.Node, messageTo(account, "m1"))
}

// acceptNext passes the reply to the next publish on to the node.
func (n *routedNode) acceptNext() {
	const format = `<iq type="result" from=%q id=%q/>`
	isPublish, err := n.router.HandleReply(fmt.Appendf(nil, format, phone.Service, next(n.t, n.sent)))
	require.NoError(n.t, err)
	require.True(n.t, isPublish)
	require.True(n.t, next(n.t, n.replies).OK())
}

func TestWarningOfMissingReplies(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		before   func(*routedNode)
		warnings int
	}{
		"the first publishes": {func(*routedNode) {}, 1},
		"after a veto": {func(n *routedNode) {
			n.notify(nurse)
			require.NotEmpty(n.t, next(n.t, n.replies).Vetoed)
		}, 1},
		"after a reply": {func(n *routedNode) {
			n.notify(juliet)
			n.acceptNext()
		}, 0},
		"after a call has overtaken the first publish": {func(n *routedNode) {
			n.notify(juliet)
			next(n.t, n.sent)
			call := message("m2")
			call.Stanza.Class = push.ClassUrgent
			handle(n.t, n.Node, call)
			require.True(n.t, next(n.t, n.replies).Missing)
			n.acceptNext()
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := joinRouted(t)
			c.before(n)
			for i := range 2 {
				n.notify(userAccount(i))
			}
			for range 2 {
				require.True(t, next(t, n.replies).Missing)
			}
			warnings := func() int { return strings.Count(n.log.String(), "Router.HandleReply") }
			hasWarned := func() bool { return warnings() >= c.warnings }
			require.Eventually(t, hasWarned, time.Minute, 10*time.Millisecond)
			_ = closeWithin(t, n.Node, time.Second) // the retries get no reply either
			assert.Equal(t, c.warnings, warnings())
		})
	}
}
