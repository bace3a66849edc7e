package jetstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhttp"
)

// This file tests what a node reports to operators.

// TestWaitingAfterTakeover checks that only the account's current owner lists
// its waiting notifications, with the time since when they have been waiting.
func TestWaitingAfterTakeover(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	svc := &double.Publisher{Reply: func(context.Context, *push.Notification) error {
		return errors.New("no answer")
	}}
	conn := restrictedConn(t)
	quick := func(c *Config) {
		c.Push.Policy = push.Policy{
			MinInterval: -1, RetryMin: 50 * time.Millisecond, RetryMax: 200 * time.Millisecond,
			ProbeEvery: 20 * time.Millisecond,
		}
	}
	a := join(t, conn, "a", svc, quick)
	handle(t, a, enable(juliet))
	begun := time.Now()
	handle(t, a, message("m1"))
	var since time.Time
	waits := func(n *Node) bool {
		all := n.Waiting()
		if len(all) != 1 || all[0].Account != juliet {
			return false
		}
		since = all[0].Registrations[0].Since
		return all[0].Registrations[0].Tries > 0
	}
	require.Eventually(t, func() bool { return waits(a) }, time.Minute, time.Millisecond)
	tried := time.Now()
	b := join(t, conn, "b", svc, quick)

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_ = a.Close(ctx)
	require.Eventually(t, func() bool { return waits(b) }, time.Minute, time.Millisecond)
	assert.Empty(t, a.Waiting())
	assert.WithinRange(t, since, begun.Add(-time.Second), tried)
	st, err := b.Inspect(t.Context(), juliet)
	require.NoError(t, err)
	assert.Equal(t, since.Unix(), st.Registrations[0].Since.Unix())

	svc.SetReply(nil)
	require.Eventually(t, func() bool {
		return svc.Accepted(juliet) == 1 && len(waitingAccounts(t, b)) == 0
	}, time.Minute, time.Millisecond)
}

// TestNodeDisabled checks that a node lists the disabled registrations in its
// partitions, even of idle accounts.
func TestNodeDisabled(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	refusing := push.PublisherFunc(func(context.Context, *push.Notification) error {
		return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
	})
	n := join(t, restrictedConn(t), "a", refusing)
	for i := range 5 {
		handle(t, n, enable(userAccount(i)))
		if i < 3 {
			handle(t, n, messageTo(userAccount(i), "m"))
		}
	}
	require.Eventually(t, func() bool {
		rs, err := n.Disabled(t.Context(), 10)
		return err == nil && len(rs) == 3
	}, time.Minute, time.Millisecond)
	rs, err := n.Disabled(t.Context(), 2)
	require.NoError(t, err)
	require.Len(t, rs, 2)
	assert.Equal(t, "item-not-found", rs[0].Health.Cause)
	rs, err = n.Disabled(t.Context(), -1)
	require.NoError(t, err)
	assert.Empty(t, rs)
	c, err := n.Count(t.Context())
	require.NoError(t, err)
	assert.Equal(t, push.RegistrationCounts{Untried: 2, Disabled: 3}, c)
}

// TestStatusRefusing checks that a node reports since when it refuses events,
// while the log accepts none.
func TestStatusRefusing(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	srv := restrictedNATS(t, nil)
	n := join(t, dial(t, srv), "a", acceptAll)
	handle(t, n, enable(juliet))
	require.Zero(t, n.Status().Refusing)
	srv.Shutdown()
	begun := time.Now()
	refuse := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := n.Handle(ctx, message("m1"))
		require.ErrorIs(t, err, ErrUnreachable)
	}
	refuse()
	first := time.Now()
	refuse()
	assert.WithinRange(t, n.Status().Refusing, begun, first)
}

// inspected is a node with its pages.
type inspected struct {
	*Node
	pages *pushhttp.Handler
}

func joinInspected(t *testing.T, conn *nats.Conn, name string, w push.Publisher) inspected {
	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
	n := join(t, conn, name, w, func(c *Config) {
		c.Push.Observer = history.Observer()
		c.Push.Policy = push.Policy{
			RetryMin:   100 * time.Millisecond,
			RetryMax:   500 * time.Millisecond,
			BreakAfter: 100,
		}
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

// accountPage is the JSON of the page of an account.
type accountPage struct {
	Owner, Summary string
	Messages       []struct {
		Count   int
		Devices []struct{ Mark pushhttp.Mark }
	}
}

func (n inspected) account(c *assert.CollectT, account string) (page accountPage) {
	r := httptest.NewRequest(http.MethodGet, "/account?jid="+account, nil)
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	n.pages.ServeHTTP(w, r)
	require.NoError(c, json.Unmarshal(w.Body.Bytes(), &page))
	return page
}

// count returns the number of messages with the given result.
func (p accountPage) count(mark pushhttp.Mark) (n int) {
	for _, m := range p.Messages {
		if len(m.Devices) == 1 && m.Devices[0].Mark == mark {
			n += max(m.Count, 1)
		}
	}
	return n
}

// TestInspector compares the pages of all nodes with what the push service saw.
// Each account gets two messages while the service is down. Then a node leaves,
// and the service comes back.
func TestInspector(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for a takeover")
	}
	t.Parallel()
	w := &double.Publisher{Reply: func(context.Context, *push.Notification) error {
		return fmt.Errorf("%w: the port is closed", push.ErrNotReached)
	}}
	conn := restrictedConn(t)
	nodes := make(map[string]inspected)
	for _, name := range []string{"a", "b", "c"} {
		nodes[name] = joinInspected(t, conn, name, w)
	}
	a := nodes["a"].Node
	var accounts []string
	for i := range 9 {
		account := fmt.Sprintf("user%d@example.com", i)
		accounts = append(accounts, account)
		handle(t, a, enable(account))
		for _, id := range []string{"m1", "m2"} {
			st := push.Stanza{ID: id, To: account, Class: push.ClassImportant}
			handle(t, a, push.Offline{Account: account, Stanza: st})
		}
	}

	// compare waits until the page of each account at its owner passes a check,
	// and the other nodes name that owner.
	compare := func(check func(c *assert.CollectT, account string, page accountPage)) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			for _, account := range accounts {
				owner := a.Owner(account)
				require.Contains(c, nodes, owner)
				for name, n := range nodes {
					if page := n.account(c, account); name == owner {
						assert.Empty(c, page.Owner)
						check(c, account, page)
					} else {
						assert.Equal(c, owner, page.Owner)
					}
				}
			}
		}, time.Minute, 200*time.Millisecond)
	}
	compare(func(c *assert.CollectT, account string, page accountPage) {
		assert.Equal(c, 2, page.count(pushhttp.MarkWaiting), account)
		assert.Contains(c, page.Summary, "the port is closed")
	})

	leaving := "b"
	require.True(t, slices.ContainsFunc(accounts, func(account string) bool {
		return a.Owner(account) == leaving
	}))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_ = nodes[leaving].Close(ctx) // the error says that notifications are pending
	delete(nodes, leaving)
	w.SetReply(nil)
	compare(func(c *assert.CollectT, account string, page accountPage) {
		assert.Equal(c, 2, w.Accepted(account), account)
		assert.Equal(c, 2, page.count(pushhttp.MarkAlerted), account)
		assert.Zero(c, page.count(pushhttp.MarkWaiting), account)
	})
}

// A restart of another node excuses only timeouts, and only for an election.
func TestWarningsDuringRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out double.Log
		l := &nodeLog{Logger: slog.New(slog.NewTextHandler(&out, nil))}
		l.restartSeen.Store(new(time.Now()))
		l.warn("early", 1, nats.ErrTimeout)
		l.warn("refused", 1, nats.ErrPermissionViolation)
		time.Sleep(timing.Election)
		l.warn("late", 1, nats.ErrTimeout)
		assert.NotContains(t, out.String(), "early")
		assert.Contains(t, out.String(), "refused")
		assert.Contains(t, out.String(), "late")
	})
}
