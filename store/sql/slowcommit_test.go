package sqlstore_test

import (
	"encoding/binary"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/xmpp-push/push/store/sql"
)

// slowStandby makes each commit of a server wait for a synchronous standby,
// which confirms it after the given delay. See
// https://www.postgresql.org/docs/current/protocol-replication.html
func slowStandby(t *testing.T, d database, delay time.Duration) {
	t.Helper()
	conn, err := pgconn.Connect(ctx, d.where+"&replication=1&application_name=slow")
	if err != nil {
		t.Fatal(err)
	}
	system, err := conn.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	standby := conn.Frontend()
	standby.Send(&pgproto3.Query{
		String: "START_REPLICATION PHYSICAL " + string(system[0].Rows[0][2]),
	})
	if err := standby.Flush(); err != nil {
		t.Fatal(err)
	}
	var confirms sync.WaitGroup
	var mu sync.Mutex
	confirm := func(end uint64) {
		reply := []byte{'r'}
		for range 3 { // written, flushed and applied
			reply = binary.BigEndian.AppendUint64(reply, end)
		}
		mu.Lock()
		defer mu.Unlock()
		standby.Send(&pgproto3.CopyData{Data: append(reply, make([]byte, 9)...)})
		_ = standby.Flush()
	}
	confirm(1) // otherwise the server does not wait for this standby
	t.Cleanup(func() {
		_ = conn.Conn().Close()
		confirms.Wait()
	})
	confirms.Go(func() {
		for {
			m, err := standby.Receive()
			if err != nil {
				return
			}
			data, ok := m.(*pgproto3.CopyData)
			if !ok || data.Data[0] != 'w' { // not a part of the log
				continue
			}
			end := binary.BigEndian.Uint64(data.Data[1:]) + uint64(len(data.Data)-25)
			confirms.Add(1)
			time.AfterFunc(delay, func() {
				defer confirms.Done()
				confirm(end)
			})
		}
	})
	db := d.handle(t)
	for _, q := range []string{
		"ALTER SYSTEM SET synchronous_standby_names = 'slow'", "SELECT pg_reload_conf()",
	} {
		if _, err := db.Exec(q); err != nil {
			t.Fatal(err)
		}
	}
	for begin := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		var state string
		if err := db.QueryRow(
			"SELECT sync_state FROM pg_stat_replication WHERE application_name = 'slow'").Scan(
			&state); err != nil {
			t.Fatal(err)
		}
		if state == "sync" {
			return
		}
		if time.Since(begin) > time.Minute {
			t.Fatal("the server does not wait for its standby, which is", state)
		}
	}
}

// TestSlowCommits lets three nodes enable many registrations on a server whose
// commits take longer than the lock timeout. The commits happen one after
// another, because they send notices.
func TestSlowCommits(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	d := newServer(t)
	var nodes []*sqlstore.Store
	for range 3 {
		nodes = append(nodes, d.open(t, nil))
	}
	const delay = 300 * time.Millisecond
	slowStandby(t, d, delay)
	const callers, each = 100, 3
	var mu sync.Mutex
	var took []time.Duration
	failed := map[string]int{}
	var wg sync.WaitGroup
	begin := time.Now()
	for c := range callers {
		wg.Go(func() {
			for i := range each {
				called := time.Now()
				_, err := nodes[c%len(nodes)].Enable(ctx,
					registration(account(c*each+i), "n1", 0), 5)
				mu.Lock()
				took = append(took, time.Since(called))
				if err != nil {
					_, reason, _ := strings.Cut(err.Error(), "example.com: ")
					failed[reason]++
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(took)
	t.Logf("%d enables in %v: p50 %v, at most %v", len(took), time.Since(begin), took[len(took)/2],
		took[len(took)-1])
	if took[0] < delay {
		t.Errorf("an enable took %v, so the standby does not delay commits", took[0])
	}
	for reason, n := range failed {
		t.Errorf("%d of %d enables failed: %s", n, len(took), reason)
	}
}
