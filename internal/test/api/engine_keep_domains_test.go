package api

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file tests the Engines of several domains with one database.

// accountsByHost lists accounts for each value of Config.Host.
type accountsByHost map[string][]string

// TestDomainsShareKeeper stops Engines with pending notifications, and checks
// which Engine sends each of them after a restart.
func TestDomainsShareKeeper(t *testing.T) {
	const a, b, other = "a.test", "b.test", "other.test"
	const ann, bob = "ann@" + a, "bob@" + b
	two := accountsByHost{a: {ann}, b: {bob}}
	one := accountsByHost{a: {ann, bob}}
	for name, c := range map[string]struct {
		kept, sent accountsByHost
		noHost     bool // the snapshots do not name their Host, as in 181dc785
		left       []string
	}{
		"an Engine for each domain":    {kept: two, sent: two},
		"one Engine for both":          {kept: one, sent: one},
		"one domain does not start":    {kept: two, sent: accountsByHost{a: {ann}}, left: []string{bob}},
		"a domain gets its own Engine": {kept: one, sent: accountsByHost{a: {ann, bob}, b: nil}},
		"Host becomes the domain":      {kept: accountsByHost{other: {ann, bob}}, sent: two},
		"a new domain starts alone":    {kept: one, sent: accountsByHost{other: nil}, left: one[a]},
		"no Host, an Engine for each":  {kept: two, sent: two, noHost: true},
		"no Host, one Engine for both": {kept: one, sent: one, noHost: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := NewMemoryStore()
				keepPending(t, store, c.kept)
				if c.noHost {
					removeHosts(t, store)
				}
				var log strings.Builder
				logger := slog.New(slog.NewTextHandler(&log, nil))
				services := map[*Engine]*double.Publisher{}
				for host := range c.sent {
					svc := new(double.Publisher)
					e, err := New(Config{Host: host, Store: store, Publisher: svc, Logger: logger})
					require.NoError(t, err)
					services[e] = svc
				}
				pass(time.Hour)
				for e, svc := range services {
					require.NoError(t, e.Close(t.Context()))
					var sent []string
					for _, n := range svc.Published() {
						sent = append(sent, n.Account)
					}
					assert.ElementsMatch(t, c.sent[e.Host()], sent, "sent by %s", e.Host())
				}
				var left []string
				for k := range store.Kept(t.Context()) {
					left = append(left, k.Account)
				}
				assert.Equal(t, c.left, left)
				if c.left != nil {
					assert.Equal(t, 1, strings.Count(log.String(), "another Config.Host"))
				}
			})
		})
	}
}

// TestChangedHost follows the advice in the comment of Keeper.
func TestChangedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := NewMemoryStore()
		keepPending(t, store, accountsByHost{"example.com": {juliet}})
		sentBy := func(host string) []string {
			var svc double.Publisher
			e, err := New(Config{Host: host, Store: store, Publisher: &svc})
			require.NoError(t, err)
			for !e.Resumed().Done || len(e.Waiting()) > 0 {
				pass(time.Second)
			}
			require.NoError(t, e.Close(t.Context()))
			return accounts(svc.Take())
		}
		assert.Empty(t, sentBy("xmpp.example.com"))
		assert.Equal(t, []string{juliet}, sentBy("example.com"))
		assert.Empty(t, snapshots(t, store))
	})
}

// keepPending lets an Engine for each Host keep a notification for its accounts.
func keepPending(t *testing.T, store Store, hosts accountsByHost) {
	down := PublisherFunc(func(context.Context, *Notification) error { return ErrNotReached })
	for host, accounts := range hosts {
		e, err := New(Config{Host: host, Store: store, Publisher: down})
		require.NoError(t, err)
		raise(t, e, message("m1"), accounts...)
		require.NoError(t, e.Close(t.Context()))
	}
}

// removeHosts replaces each snapshot by one that does not name its Host.
func removeHosts(t *testing.T, store *MemoryStore) {
	for k := range store.Kept(t.Context()) {
		a, err := RestoreAccount(k.Account, nil, k.State)
		require.NoError(t, err)
		state, err := a.MarshalBinary()
		require.NoError(t, err)
		require.Less(t, len(state), len(k.State))
		require.NoError(t, store.Keep(t.Context(), k.Account, state))
	}
}

// Juliet's laptop is online, so her Engine keeps her disabled phone in memory.
// That Engine serves several domains, and its Host is not hers.
func TestReviveAtEngineOfOtherDomain(t *testing.T) {
	type noKeeper struct {
		Store
		Reviver
	}
	for name, wrap := range map[string]func(*MemoryStore) Store{
		"Keeper":    func(s *MemoryStore) Store { return s },
		"no Keeper": func(s *MemoryStore) Store { return noKeeper{s, s} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := wrap(NewMemoryStore())
				var svc double.Publisher
				svc.Reply = func(context.Context, *Notification) error {
					return &ReplyError{Type: "cancel", Condition: "item-not-found"}
				}
				own, err := New(Config{Host: "own.test", Store: store, Publisher: &svc})
				require.NoError(t, err)
				defer own.Close(t.Context())
				other, err := New(Config{Host: "other.test", Store: store, Publisher: accept})
				require.NoError(t, err)
				defer other.Close(t.Context())
				laptop := SessionID{Account: juliet, ID: "laptop"}
				handle(t, own, SessionOpen{Session: laptop, JID: juliet + "/laptop"})
				handle(t, own, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
				handle(t, own, offline("m1"))
				pass(time.Hour)
				before := len(svc.Published())

				n, err := other.Revive(t.Context(), Revival{Service: phone.Service})
				require.NoError(t, err)
				require.Equal(t, 1, n)
				handle(t, own, offline("m2"))
				pass(time.Minute)
				assert.Greater(t, len(svc.Published()), before)
			})
		})
	}
}
