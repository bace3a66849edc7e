package jetstream

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/double"
)

// TestInspectorOfOtherNode reads the user's page at a node that does not own
// the account.
func TestInspectorOfOtherNode(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two nodes")
	}
	t.Parallel()
	conn := restrictedConn(t)
	a := joinInspected(t, conn, "a", new(double.Publisher))
	b := joinInspected(t, conn, "b", new(double.Publisher))
	require.Eventually(t, func() bool {
		return len(a.Status().Nodes) == 2 && a.Owner(juliet) == b.Owner(juliet)
	}, time.Minute, 50*time.Millisecond)
	n := a
	if a.Owner(juliet) == "a" {
		n = b
	}
	begins := func(want string) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.Regexp(c, "^"+want, n.account(c, juliet).Summary)
		}, time.Minute, 50*time.Millisecond)
	}

	large := enable(juliet)
	large.Options = []push.Field{{Var: strings.Repeat("x", partition.MaxEventBytes)}}
	_, err := n.Handle(t.Context(), large)
	require.Error(t, err)
	begins("An app could not switch notifications on")
	handle(t, n.Node, enable(juliet))
	begins("Notifications are on for 1 device")

	laptop := push.SessionID{Account: juliet, ID: "s2"}
	handle(t, n.Node, push.SessionOpen{Session: laptop, JID: juliet + "/laptop"})
	handle(t, n.Node, push.PushEnable{Session: laptop, Key: enable(juliet).Key})
	handle(t, n.Node, push.SessionPresence{Session: laptop, DoNotDisturb: true})
	begins(".* The connection laptop has the status “do not disturb”")
}
