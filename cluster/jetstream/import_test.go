package jetstream

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests Import and Export.

// all returns the registrations of some accounts in a store, like a database.
func all(s push.Store, accounts int) iter.Seq2[push.Registration, error] {
	return func(yield func(push.Registration, error) bool) {
		for i := range accounts {
			list, err := s.List(context.Background(), userAccount(i))
			for _, r := range list {
				if !yield(r, err) {
					return
				}
			}
		}
	}
}

// TestImportFromHangingStore checks that Import returns when its context ends.
func TestImportFromHangingStore(t *testing.T) {
	t.Parallel()
	hanging := double.NewStore(func(context.Context, string, string) error {
		<-t.Context().Done()
		return nil
	})
	n := join(t, restrictedConn(t), "a", acceptAll)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := n.Import(ctx, hanging,
			func(yield func(push.Registration, error) bool) {
				yield(push.Registration{Account: juliet, Key: phone}, nil)
			})
		done <- err
	}()
	select {
	case err := <-done:
		require.ErrorIs(t, err, context.DeadlineExceeded)
	case <-time.After(time.Minute):
		require.FailNow(t, "Import does not return")
	}
}

// Without its encryption key, store/sql lists no devices and returns no error.
func TestImportWarnsOfUnreadableDevices(t *testing.T) {
	t.Parallel()
	keyless := double.NewStore(func(ctx context.Context, _, _ string) error {
		hostcall.ReportUnreadable(ctx, hostcall.ErrUnreadable)
		return nil
	})
	var log double.Log
	n := join(t, restrictedConn(t), "a", acceptAll, func(c *Config) {
		c.Push.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	_, err := n.Import(t.Context(), keyless, func(yield func(push.Registration, error) bool) {
		yield(push.Registration{Account: juliet, Key: phone}, nil)
	})
	require.NoError(t, err)
	isLogged := func() bool { return strings.Contains(log.String(), "devices not imported") }
	require.Eventually(t, isLogged, 20*time.Second, 10*time.Millisecond)
}

// An event that no owner can read would stop its partition for ever.
func TestUnreadableWishes(t *testing.T) {
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll)
	old := push.NewMemoryStore()
	broken := &wishes.Wishes{Rooms: []wishes.Room{{Room: "room@example.net", Allow: 200}}}
	r := push.Registration{Account: userAccount(0), Key: phone, Wishes: broken}
	_, err := old.Enable(t.Context(), r, 0)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	_, err = n.Import(ctx, old, all(old, 1))
	require.ErrorIs(t, err, push.ErrUnstorable)
	ev := enable(r.Account)
	ev.Wishes = broken
	_, err = n.Handle(ctx, ev)
	require.ErrorIs(t, err, push.ErrEvent)
	handle(t, n, enable(r.Account))
}

// Each change moves an entry to the end of the bucket. Here the entry of
// the nurse escapes the reader several times.
func TestExportWhileEntriesMove(t *testing.T) {
	t.Parallel()
	n := &Node{streams: openStreams(t, restrictedConn(t), 1)}
	n.partitions = make([]*localPartition, 1)
	put := func(accounts ...string) {
		for _, account := range accounts {
			list := []push.Registration{{Account: account, Key: phone}}
			entry := bucketEntry{Account: account, Registrations: list}
			_, err := n.regs.Put(t.Context(), regKey(account), entry.encode(partition.First))
			assert.NoError(t, err)
		}
	}
	put(userAccount(0), juliet, nurse)
	moves := 8
	n.names.api = "push.interposed."
	_, err := n.conn.Subscribe("push.interposed.>", func(m *nats.Msg) {
		if moves > 0 {
			moves--
			put(juliet, nurse)
		}
		subject := strings.Replace(m.Subject, "push.interposed", "$JS.API", 1)
		oneEntry := strings.Replace(string(m.Data), fmt.Sprint(entriesBatch), "1", 1)
		_ = n.conn.PublishRequest(subject, m.Reply, []byte(oneEntry))
	})
	require.NoError(t, err)

	back := push.NewMemoryStore()
	sum, err := n.Export(t.Context(), back)
	require.NoError(t, err)
	assert.Equal(t, 3, sum)
	holders, err := back.Holders(t.Context(), phone)
	require.NoError(t, err)
	assert.ElementsMatch(t, []string{userAccount(0), juliet, nurse}, holders)
}

// TestImportAndExport imports the registrations of a single server into a
// cluster, and exports them again.
func TestImportAndExport(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const accounts = 300
	svc := new(double.Publisher)
	conn := restrictedConn(t)
	a, b := join(t, conn, "a", svc), join(t, conn, "b", svc)
	old := push.NewMemoryStore()
	now := time.Now().UTC().Truncate(time.Second)
	for i := range accounts {
		for d := range 1 + i%3 {
			r := push.Registration{
				Account: userAccount(i), Service: "push.example.net", Node: fmt.Sprint("n", d),
				Client: fmt.Sprint("c", d), Enabled: now,
				Options: []push.Field{{Var: "secret", Values: []string{fmt.Sprint("s", i)}}},
			}
			_, err := old.Enable(t.Context(), r, 0)
			require.NoError(t, err)
		}
	}
	gone := push.Key{Service: "push.example.net", Node: "n0"}
	require.NoError(t, old.Update(t.Context(), userAccount(1), gone, push.Update{Succeeded: now}))
	require.NoError(t, old.Update(t.Context(), userAccount(2), gone,
		push.Update{Disabled: now, Cause: "item-not-found", Errors: 3}))
	// A phone has enabled push at the cluster before the import.
	newer := []push.Field{{Var: "secret", Values: []string{"newer"}}}
	handle(t, b, push.PushEnable{
		Session: push.SessionID{Account: userAccount(0)}, Key: gone, Options: newer,
	})

	// A failed import can be repeated.
	broken := errors.New("the database went away")
	_, err := a.Import(t.Context(), old, func(yield func(push.Registration, error) bool) {
		n := 0
		for r := range all(old, accounts) {
			if n++; n == 100 {
				yield(push.Registration{}, broken)
				return
			}
			if !yield(r, nil) {
				return
			}
		}
	})
	require.ErrorIs(t, err, broken)
	panicking := &double.Store{Store: old, Before: func(_ context.Context, _, account string) error {
		if account == userAccount(200) {
			panic("the host's")
		}
		return nil
	}}
	_, err = a.Import(t.Context(), panicking, all(old, accounts))
	require.ErrorContains(t, err, "panicked")
	n, err := a.Import(t.Context(), old, all(old, accounts))
	require.NoError(t, err)
	assert.Equal(t, accounts*2, n)

	assert.Equal(t, accounts, b.Status().Accounts, "the other node must know all accounts at once")
	st, err := b.Inspect(t.Context(), userAccount(2))
	require.NoError(t, err)
	require.Len(t, st.Registrations, 3)
	assert.Equal(t, "item-not-found", st.Registrations[0].Health.Cause,
		"a disabled registration must stay disabled")
	handle(t, b, messageTo(userAccount(2), "m1"))
	keys := map[string]bool{}
	for i := range 2 {
		n := awaitSent(t, svc, i+1)
		assert.Equal(t, "s2", n.Options[0].Values[0])
		keys[n.Node] = true
	}
	assert.Equal(t, map[string]bool{"n1": true, "n2": true}, keys)

	back := push.NewMemoryStore()
	var sum int
	require.Eventually(t, func() bool { // health is written in the background
		sum, err = b.Export(t.Context(), back)
		list, _ := back.List(t.Context(), userAccount(2))
		return err == nil && len(list) == 3 && !list[1].Health.Succeeded.IsZero()
	}, time.Minute, 100*time.Millisecond)
	assert.Equal(t, accounts*2, sum)
	for i := range accounts {
		want, err := old.List(t.Context(), userAccount(i))
		require.NoError(t, err)
		got, err := back.List(t.Context(), userAccount(i))
		require.NoError(t, err)
		switch i {
		case 0:
			assert.Equal(t, newer, got[0].Options)
		case 2:
			assert.Equal(t, want[0], got[0])
		default:
			assert.Equal(t, want, got, userAccount(i))
		}
	}
}
