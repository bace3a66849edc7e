package jetstream

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// editStream changes the settings of a stream like the command "nats stream
// edit". It waits while the NATS servers elect a leader.
func editStream(t *testing.T, js jetstream.JetStream, name string, change func(*jetstream.StreamConfig)) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		s, err := js.Stream(t.Context(), name)
		require.NoError(c, err)
		cfg := s.CachedInfo().Config
		change(&cfg)
		_, err = js.UpdateStream(t.Context(), cfg)
		require.NoError(c, err)
	}, time.Minute, 100*time.Millisecond)
}

// TestEditedRetention sets the retention of the log to "interest". NATS then
// deletes the whole log, and acknowledges events without storing them. Nodes
// soon refuse events and report the reason. After the setting is corrected,
// every phone is notified of its accepted messages, even if it enabled push
// just before.
func TestEditedRetention(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	svc := newService()
	a := join(t, srv, "a", svc, func(c *Config) { c.Push.Policy.MinInterval = -1 })
	b := join(t, srv, "b", svc, func(c *Config) { c.Push.Policy.MinInterval = -1 })
	nodes := []*Node{a, b}
	js := manage(t, srv.Conn())
	const phones = 40
	for i := range phones {
		handle(t, nodes[i%2],
			push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	editStream(t, js, "PUSH_LOG", func(c *jetstream.StreamConfig) {
		c.Retention = jetstream.InterestPolicy
	})
	accepted := make(map[string]int)
	var refused error
	begun := time.Now()
	for i := 0; refused == nil; i++ {
		require.Less(t, time.Since(begun), 2*time.Minute, "the nodes do not notice the setting")
		account := userAccount(i % phones)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := nodes[i/phones%2].Handle(ctx, push.ArchiveAdded{
			Account: account, Stanza: push.Stanza{
				ID: fmt.Sprint("m", i), From: "romeo@example.net/x", To: account,
				Class: push.ClassImportant,
			},
		})
		cancel()
		if err == nil {
			accepted[account]++
			time.Sleep(2 * time.Millisecond)
		} else if strings.Contains(err.Error(), "retention is not limits") { // not merely slow
			refused = err
		}
	}
	assert.ErrorIs(t, refused, ErrUnreachable)
	require.Eventually(t, func() bool {
		return len(a.Status().Edited)*len(b.Status().Edited) == 1
	}, time.Minute, 10*time.Millisecond)
	assert.Contains(t, a.Status().Edited[0], "retention is not limits")

	editStream(t, js, "PUSH_LOG", func(c *jetstream.StreamConfig) {
		c.Retention = jetstream.LimitsPolicy
	})
	missing := func() (list []string) {
		told := make(map[string]int)
		svc.mu.Lock()
		for _, n := range svc.notes {
			told[n.Account] += n.Count
		}
		svc.mu.Unlock()
		for account, want := range accepted {
			if told[account] < want {
				list = append(list, fmt.Sprintf("%s %d of %d", account, told[account], want))
			}
		}
		return list
	}
	assert.Eventually(t, func() bool {
		return len(missing()) == 0
	}, time.Minute, 20*time.Millisecond)
	assert.Empty(t, missing(), "accepted messages did not notify their phones")
	assert.NotEmpty(t, accepted)
	require.Eventually(t, func() bool {
		return len(a.Status().Edited)+len(b.Status().Edited) == 0
	}, time.Minute, 10*time.Millisecond)
	handle(t, a, push.ArchiveAdded{
		Account: userAccount(0), Stanza: push.Stanza{
			ID: "after", From: "romeo@example.net/x", Class: push.ClassImportant,
		},
	})
}

// TestEditedCopies reduces the number of copies of the log. Nodes report this
// and continue.
func TestEditedCopies(t *testing.T) {
	skipShort(t)
	t.Parallel()
	addrs := freeAddrs(3)
	var first *embedded.Server
	for i, addr := range addrs {
		srv := start(t, embedded.Config{
			Node: fmt.Sprint("n", i), Cluster: addr, Routes: addrs, Secret: "s3cret",
		})
		if i == 0 {
			first = srv
		}
	}
	n := join(t, first, "a", newService())
	js := manage(t, first.Conn())
	require.Empty(t, n.Status().Edited)
	for name, copies := range map[string]int{"PUSH_LOG": 1, "KV_push_snapshots": 1} {
		editStream(t, js, name, func(c *jetstream.StreamConfig) { c.Replicas = copies })
		says := "the stream " + name + " has 1 of 3 copies"
		require.Eventually(t, func() bool {
			return strings.Contains(strings.Join(n.Status().Edited, "\n"), says)
		}, time.Minute, 20*time.Millisecond)
	}
	var err error
	for range 20 { // wait for the election of a leader
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		_, err = n.Handle(ctx,
			push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
		cancel()
		if !errors.Is(err, ErrUnreachable) {
			break
		}
	}
	require.NoError(t, err)
}
