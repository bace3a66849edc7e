package sqlstore_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// storeFaults cause faults of a database, and end them. They must not affect
// publishes.
var storeFaults = map[string]func(t *testing.T) (d database, fault func(t *testing.T) (mend func())){
	"sqlite/locked": func(t *testing.T) (database, func(*testing.T) func()) {
		d := newSQLite(t)
		return d, d.lock
	},
	"sqlite/full": func(t *testing.T) (database, func(*testing.T) func()) {
		d := newSQLite(t)
		dir := t.TempDir()
		if err := exec.Command("mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs",
			dir).Run(); err != nil {
			t.Skip("mounting a small disk requires root")
		}
		t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
		d.where = dir + "/push.db"
		return d, func(t *testing.T) func() {
			fill := filepath.Join(dir, "fill")
			f, err := os.Create(fill)
			if err != nil {
				t.Fatal(err)
			}
			for block := make([]byte, 4096); err == nil; {
				_, err = f.Write(block)
			}
			_ = f.Close()
			return func() { _ = os.Remove(fill) }
		}
	},
	"postgres/locked": func(t *testing.T) (database, func(*testing.T) func()) {
		d := newPostgres(t)
		return d, d.lock
	},
	"postgres/stopped": func(t *testing.T) (database, func(*testing.T) func()) {
		d := newServer(t)
		return d, func(*testing.T) func() { return d.serverOrNil.Pause() }
	},
	"postgres/crashed": func(t *testing.T) (database, func(*testing.T) func()) {
		d := newServer(t)
		return d, func(t *testing.T) func() {
			d.serverOrNil.Crash()
			return func() { d.serverOrNil.Start(t) }
		}
	},
}

// awaitSuccesses waits until a successful publish is stored for each
// registration.
func awaitSuccesses(t *testing.T, s *sqlstore.Store) {
	t.Helper()
	untried := func(r push.Registration) bool { return r.Health.Succeeded.IsZero() }
	require.Eventually(t, func() bool {
		return !slices.ContainsFunc(all(t, s, sqlstore.Filter{}), untried)
	}, time.Minute, 20*time.Millisecond, "not all successes were stored")
}

// TestPublishWithoutStore runs an Engine while its database is locked, stopped,
// full or missing. Publishes to other services must be as fast as usual, even
// if one service reports that its devices are gone, which must be stored. After
// the fault, the database must get all of it.
func TestPublishWithoutStore(t *testing.T) {
	if testing.Short() {
		t.Skip("takes some seconds")
	}
	t.Parallel()
	for name, fault := range storeFaults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, break_ := fault(t)
			const accounts, rounds = 40, 10
			var mu sync.Mutex
			sent := map[string]int{}
			var broken atomic.Bool // this service reports that its devices are gone
			all := make(chan struct{}, accounts*rounds*2)
			s := d.open(t, nil)
			e, err := push.New(push.Config{
				Host:   "example.com",
				Store:  s,
				Policy: push.Policy{MinInterval: -1},
				Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
					mu.Lock()
					defer mu.Unlock()
					if n.Service == "broken.example" {
						if broken.Load() {
							return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
						}
						return nil
					}
					sent[n.Account] += n.Count
					for range n.Count {
						all <- struct{}{}
					}
					return nil
				}),
			})
			if err != nil {
				t.Fatal(err)
			}
			closed := false
			defer func() {
				if !closed {
					ctx, cancel := context.WithTimeout(ctx, time.Second)
					defer cancel()
					_ = e.Close(ctx)
				}
			}()
			offline := func(i, j int) {
				st := push.Stanza{
					ID: fmt.Sprint("m", j), Kind: push.KindMessage, To: account(i),
					From: "romeo@example.net", Class: push.ClassImportant,
				}
				if _, err := e.Handle(ctx,
					push.Offline{Account: account(i), Stanza: st}); err != nil {
					t.Errorf("message %d of account %d: %v", j, i, err)
				}
			}
			wait := func(n int) {
				t.Helper()
				timeout := time.After(20 * time.Second)
				for range n {
					select {
					case <-all:
					case <-timeout:
						mu.Lock()
						defer mu.Unlock()
						t.Fatalf("after 20 s, %d accounts were notified, want all of %d messages each: %v",
							len(sent), rounds+1, sent)
					}
				}
			}
			for i := range accounts {
				session := push.SessionID{Account: account(i), ID: "s"}
				services := []string{"push.example"}
				if i%4 == 0 {
					services = append(services, "broken.example")
				}
				for _, service := range services {
					if _, err := e.Handle(ctx, push.SessionOpen{Session: session}); err != nil {
						t.Fatal(err)
					}
					if _, err := e.Handle(ctx, push.PushEnable{
						Session: session, Key: push.Key{Service: service, Node: "n"},
					}); err != nil {
						t.Fatal(err)
					}
				}
				offline(i, 0) // so that each device has a success
			}
			wait(accounts)
			awaitSuccesses(t, s)

			broken.Store(true)
			mend := sync.OnceFunc(break_(t))
			defer mend()
			begin := time.Now()
			for j := range rounds {
				for i := range accounts {
					offline(i, j+1)
				}
				time.Sleep(30 * time.Millisecond) // so that not all notifications are merged
			}
			wait(accounts * rounds)
			took := time.Since(begin)
			// A client that enables push in the meantime must get an error.
			short, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			begin = time.Now()
			k := push.Key{Service: "push.example", Node: "late"}
			if _, err := e.Handle(short, push.PushEnable{
				Session: push.SessionID{Account: account(1), ID: "s"}, Key: k,
			}); !errors.Is(err, push.ErrStore) && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("enable without the store: got %v, want a store error or a timeout", err)
			}
			if took := time.Since(begin); took > promptly {
				t.Errorf("an enable without the store took %v", took)
			}
			mend()
			late, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			if err := e.Close(late); err != nil {
				t.Error(err)
			}
			closed = true
			// The database must have the same state as the Engine.
			check := d.open(t, &sqlstore.Options{CacheSize: -1})
			for i := range accounts {
				for _, r := range mustList(t, check, account(i)) {
					if r.Service == "push.example" &&
						(r.Node == "n" && r.Health.Succeeded.IsZero() || r.Node == "late") {
						t.Errorf("account %d has %+v", i, r)
					}
					if r.Service == "broken.example" &&
						(r.Health.Cause != "item-not-found" || r.Health.Disabled.IsZero()) {
						t.Errorf("account %d has %+v", i, r)
					}
				}
			}
			t.Logf("%d messages were published in %v, including %v of pauses between the rounds",
				accounts*rounds, took, rounds*30*time.Millisecond)
		})
	}
}
