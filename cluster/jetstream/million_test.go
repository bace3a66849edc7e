package jetstream

import (
	"context"
	"errors"
	"flag"
	"iter"
	"runtime"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

var manyAccounts = flag.Int("accounts", 500,
	"number of accounts in TestTakeoverOfMany; the README uses 1000000")

// made is a store with many accounts, each with one phone.
type made struct{ push.Store }

func (made) List(_ context.Context, account string) ([]push.Registration, error) {
	return []push.Registration{{Account: account, Key: push.Key{
		Service: "push.example.net", Node: "b2f0c7d4-7f5e-4d6e-9a45-4b2f21a9d7be",
	}, Enabled: time.Now(),
		Options: []push.Field{{Var: "FORM_TYPE", Values: []string{"http://jabber.org/protocol/pubsub#publish-options"}}, {Var: "secret", Values: []string{"0123456789abcdef"}}}}}, nil
}

func (made) all(n int) iter.Seq2[push.Registration, error] {
	return func(yield func(push.Registration, error) bool) {
		for i := range n {
			if !yield(push.Registration{Account: userAccount(i)}, nil) {
				return
			}
		}
	}
}

// TestTakeoverOfMany permanently cuts off one of two nodes with many accounts.
// It measures how long it takes until the other node owns all partitions and
// notifies one of these phones.
func TestTakeoverOfMany(t *testing.T) {
	skipShort(t)
	t.Parallel()
	svc := newService()
	srv := start(t, embedded.Config{Listen: "127.0.0.1:0", Secret: "s3cret"})
	own := func(c *Config) { c.Partitions, c.Lease = 64, 4*time.Second }
	a := join(t, srv, "a", svc, own)
	conn, err := nats.Connect(srv.URL(), nats.UserInfo("push", "s3cret"), nats.Timeout(time.Minute))
	require.NoError(t, err)
	b, err := Join(t.Context(), Config{
		Conn: conn, Node: "b", Partitions: 64,
		Push: push.Config{Host: "example.com", Publisher: svc},
	})
	require.NoError(t, err)
	defer func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // it can no longer hand over its partitions
		_ = b.Close(ctx)
	}()
	owned := func(n *Node) int {
		st := n.Status()
		return st.Sum().Owned
	}
	require.Eventually(t, func() bool {
		return owned(a)+owned(b) == 64 && owned(b) > 0
	}, time.Minute, 10*time.Millisecond)
	began := time.Now()
	n, err := a.Import(t.Context(), made{}, made{}.all(*manyAccounts))
	// An overloaded machine may need longer.
	for errors.Is(err, ErrUnreachable) && time.Since(began) < 2*time.Minute {
		n, err = a.Import(t.Context(), made{}, made{}.all(*manyAccounts))
	}
	require.NoError(t, err)
	require.Equal(t, *manyAccounts, n)
	imported := time.Since(began)
	js := manage(t, srv.Conn())
	info, err := js.AccountInfo(t.Context())
	require.NoError(t, err)
	var mem runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&mem)
	t.Logf("NATS stores %d MB; the server and both nodes use %d MB of memory", info.Store>>20,
		mem.HeapInuse>>20)

	var account string
	for _, p := range b.Status().Partitions {
		for i := 0; p.Owned && account == ""; i++ {
			if partition.Of(userAccount(i), 64) == p.Partition {
				account = userAccount(i)
			}
		}
	}
	moved := owned(b)
	conn.Close()
	killed := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = a.Handle(ctx, push.ArchiveAdded{
		Account: account, Stanza: push.Stanza{ID: "m1", To: account, Class: push.ClassImportant},
	})
	require.NoError(t, err)
	svc.next(t, time.Minute)
	rang := time.Since(killed)
	require.Eventually(t, func() bool { return owned(a) == 64 }, time.Minute, 10*time.Millisecond)
	t.Logf("%d accounts; %d of 64 partitions moved; import took %v (%.0f per second); first phone notified %v after the cut; all partitions owned after %v; slowest takeover %v",
		*manyAccounts, moved, imported.Round(time.Millisecond), float64(*manyAccounts)/imported.Seconds(),
		rang.Round(time.Millisecond), time.Since(killed).Round(time.Millisecond),
		func() time.Duration { st := a.Status(); return st.Sum().Slowest }())
}
