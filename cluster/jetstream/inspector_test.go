package jetstream

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhttp"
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

// lateWait makes a notification late, even if the machine stalls for a while.
const lateWait = 16 * time.Second

// joinDelaying starts a node that pauses for lateWait after each publish to a
// device, and after each missing reply of a push service.
func joinDelaying(t *testing.T, conn *nats.Conn, name string, w push.Publisher) inspected {
	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
	n := join(t, conn, name, w, func(c *Config) {
		c.Push.Observer = history.Observer()
		c.Push.Policy = push.Policy{MinInterval: lateWait, BreakAfter: 1, ProbeEvery: lateWait}
	})
	pages, err := pushhttp.New(pushhttp.Config{
		Engine:    n,
		Cluster:   n,
		History:   history,
		Authorize: func(*http.Request) (string, bool) { return "operator", true },
	})
	require.NoError(t, err)
	return inspected{n, pages}
}

// write stores a message for an account.
func (n inspected) write(t *testing.T, account, id string) {
	st := push.Stanza{ID: id, To: account, Class: push.ClassImportant}
	handle(t, n.Node, push.Offline{Account: account, Stanza: st})
}

// read returns the JSON of a page.
func (n inspected) read(address string) []byte {
	r := httptest.NewRequest(http.MethodGet, address, nil)
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	n.pages.ServeHTTP(w, r)
	return w.Body.Bytes()
}

// awaitPage waits until the JSON of an account's page matches a pattern.
func (n inspected) awaitPage(t *testing.T, account, pattern string) {
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		assert.Regexp(c, pattern, string(n.read("/account?jid="+account)))
	}, time.Minute, 100*time.Millisecond)
}

// A node names a pause, and an outage that other accounts have found.
func TestNodeSaysWhyLate(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until notifications are late")
	}
	t.Parallel()
	const paused = "paused@example.com"
	failing := []string{"user1@example.com", "user2@example.com"}
	var publish push.PublisherFunc = func(_ context.Context, n *push.Notification) error {
		if slices.Contains(failing, n.Account) && n.Try == 1 {
			return push.ErrNotReached
		}
		return nil
	}
	n := joinDelaying(t, restrictedConn(t), "a", publish)
	for _, account := range append([]string{juliet, paused}, failing...) {
		handle(t, n.Node, enable(account))
	}
	n.write(t, paused, "first")
	n.awaitPage(t, paused, "alert accepted")
	n.write(t, paused, "late")
	for _, account := range failing {
		n.write(t, account, "first")
		n.awaitPage(t, account, "not reached")
	}
	n.write(t, juliet, "late")
	n.awaitPage(t, paused, `"why_late": ?"[^."]* leaves a pause`)
	n.awaitPage(t, juliet, `"why_late": ?"[^."]* had an outage\."`)
}

// A node blames nothing for a wait that has begun at another node.
func TestWhyLateAfterTakeover(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a notification is late")
	}
	t.Parallel()
	conn := restrictedConn(t)
	a := joinDelaying(t, conn, "a", new(double.Publisher))
	b := joinDelaying(t, conn, "b", new(double.Publisher))
	require.Eventually(t, func() bool {
		return len(a.Status().Nodes) == 2 && a.Owner(juliet) == b.Owner(juliet)
	}, time.Minute, 50*time.Millisecond)
	account := juliet
	for a.Owner(account) != "a" { // the other accounts may still move to b
		account = "x" + account
		require.Less(t, len(account), 200, "a owns no account")
	}
	handle(t, a.Node, enable(account))
	a.write(t, account, "first")
	a.awaitPage(t, account, "alert accepted")
	a.write(t, account, "late")
	a.awaitPage(t, account, "stanza=late") // otherwise b may decide about it
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	_ = a.Close(ctx) // the error says that a notification is pending
	b.awaitPage(t, account, `"why_late": ?"The history does not show [^."]*\."`)
}

// A phone is connected to the node that owns its account, and that node is lost.
func TestInspectorAfterLossOfNode(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for a takeover")
	}
	t.Parallel()
	s := restrictedNATS(t, nil)
	connOfA := dial(t, s, nats.InProcessServer(s))
	a := joinInspected(t, connOfA, "a", new(double.Publisher))
	b := joinInspected(t, dial(t, s, nats.InProcessServer(s)), "b", new(double.Publisher))
	require.Eventually(t, func() bool {
		return len(a.Status().Nodes) == 2 && a.Owner(juliet) == b.Owner(juliet)
	}, time.Minute, 50*time.Millisecond)
	account := juliet
	for a.Owner(account) != "a" {
		account = "x" + account
		require.Less(t, len(account), 200, "a owns no account")
	}
	phone := push.SessionID{Account: account, ID: "s1"}
	handle(t, a.Node, push.SessionOpen{Session: phone, JID: account + "/phone"})
	handle(t, a.Node, push.PushEnable{Session: phone, Key: enable(account).Key})
	st := push.Stanza{ID: "m", To: account, Class: push.ClassImportant}
	handle(t, a.Node, push.ArchiveAdded{Account: account, Stanza: st})
	a.awaitPage(t, account, "stanza=m")
	time.Sleep(time.Second) // without a later heartbeat, b would replay the message
	lost := time.Now()
	connOfA.Close()

	b.awaitPage(t, account, "alert accepted")
	var page struct{ Messages []struct{ At time.Time } }
	require.NoError(t, json.Unmarshal(b.read("/account?jid="+account), &page))
	require.Len(t, page.Messages, 1)
	assert.WithinRange(t, page.Messages[0].At, lost.Add(-time.Minute), lost.Add(time.Second))
	assert.Contains(t, string(b.read("/")), "lost contact with the node a")
	assert.Contains(t, string(b.read("/story?stanza=m&jid="+account)), "with the node a")
}
