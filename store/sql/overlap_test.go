package sqlstore_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
)

// This file tests the warning about two processes with one Options.Owner.

// watchOverlaps is like watchLog, and lets no notice time out.
func watchOverlaps(t *testing.T) *double.Log {
	sqlstore.AwaitKeepNotices(t)
	return watchLog(t)
}

func overlapWarnings(log *double.Log) int {
	return strings.Count(log.String(), "has the same Options.Owner")
}

// keepNotices returns a function that waits for the next notice of Keep on the
// channel of s, and returns that notice.
func keepNotices(t *testing.T, d database, s *sqlstore.Store) (next func() string) {
	conn, err := pgx.Connect(ctx, d.where)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(ctx) })
	_, err = conn.Exec(ctx, "LISTEN "+s.Channel())
	require.NoError(t, err)
	return func() string {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		for {
			n, err := conn.WaitForNotification(ctx)
			require.NoError(t, err)
			if !strings.Contains(n.Payload, " ") {
				return n.Payload
			}
		}
	}
}

// catchUp returns when the Listener of s has handled all earlier notices.
func catchUp(t *testing.T, d database, s *sqlstore.Store, heard <-chan string) {
	d.exec(t, "NOTIFY "+s.Channel()+", 'test end'")
	want(t, heard, "end")
}

// TestOverlapIsLogged replaces a server whose push service is unavailable. The
// old server stores a waiting alert when its successor already runs.
func TestOverlapIsLogged(t *testing.T) {
	testenv.Long(t)
	for name, oldListens := range map[string]bool{
		"a rolling update": true,
		// The example server stops its Listener at the signal.
		"a start at the old server's SIGTERM": false,
	} {
		t.Run(name, func(t *testing.T) {
			d, log := newPostgres(t), watchOverlaps(t)
			o := &sqlstore.Options{Owner: "xmpp 0 / é"}
			oldDB, newStore := d.handle(t), d.open(t, o)
			oldDB.SetMaxIdleConns(1) // as on a quiet server
			oldStore, err := d.tryOpen(oldDB, o)
			require.NoError(t, err)
			mustEnable(t, oldStore, registration(account(0), "n1", 0), 5)
			old := newWaiting(t, oldStore, unavailable, push.KeepLate)
			if oldListens {
				listen(t, d, oldStore)
			}
			successor := newWaiting(t, newStore, unavailable, push.KeepLate)
			defer successor.Close(ctx)
			listen(t, d, newStore)
			hasRead := func() bool { return old.Resumed().Done && successor.Resumed().Done }
			require.Eventually(t, hasRead, time.Minute, time.Millisecond)

			_, err = old.Handle(ctx, offlineMessage(0))
			require.NoError(t, err)
			require.NoError(t, old.Close(ctx))
			require.NoError(t, oldDB.Close())
			hasWarned := func() bool { return overlapWarnings(log) == 1 }
			require.Eventually(t, hasWarned, time.Minute, time.Millisecond)
			assert.Contains(t, log.String(), "stop a server before its successor starts")
		})
	}
}

func TestOverlapIsLoggedOnce(t *testing.T) {
	d, log := newPostgres(t), watchOverlaps(t)
	here := d.open(t, nil)
	next := keepNotices(t, d, here)
	for range 2 {
		kept(t, here)
		mustKeep(t, d.open(t, nil), account(0), "state")
		_, isChange := here.Notice(next())
		assert.False(t, isChange)
	}
	assert.Equal(t, 1, overlapWarnings(log))
}

func TestNoOverlap(t *testing.T) {
	// Each function returns the Store that calls Keep while here listens.
	for name, keeper := range map[string]func(*testing.T, database, *sqlstore.Store) push.Keeper{
		"the server itself": func(t *testing.T, _ database, here *sqlstore.Store) push.Keeper {
			kept(t, here)
			return here
		},
		"another Owner": func(t *testing.T, d database, here *sqlstore.Store) push.Keeper {
			kept(t, here)
			return d.open(t, &sqlstore.Options{Owner: "other"})
		},
		"another schema": func(t *testing.T, d database, here *sqlstore.Store) push.Keeper {
			kept(t, here)
			d.exec(t, "CREATE SCHEMA "+d.name())
			d.where += "&search_path=" + d.name()
			return d.open(t, nil)
		},
		"here has no Engine": func(t *testing.T, d database, _ *sqlstore.Store) push.Keeper {
			return d.open(t, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			d, log := newPostgres(t), watchOverlaps(t)
			here := d.open(t, nil)
			heard := listen(t, d, here)
			next := keepNotices(t, d, here)
			mustKeep(t, keeper(t, d, here), account(0), "state")
			next()
			catchUp(t, d, here, heard)
			assert.Zero(t, overlapWarnings(log))
		})
	}
}

func TestNoOverlapWithAnotherPrefix(t *testing.T) {
	d, log := newPostgres(t), watchOverlaps(t)
	here, other := d.open(t, nil), newPostgres(t).open(t, nil)
	kept(t, here)
	next := keepNotices(t, d, other)
	mustKeep(t, other, account(0), "state")
	here.Notice(next())
	assert.Zero(t, overlapWarnings(log))
}

// TestNoOverlapAfterKill starts a server after its predecessor has stored
// alerts and was killed. Then it copies the data as pushstore does.
func TestNoOverlapAfterKill(t *testing.T) {
	testenv.Long(t)
	d, log := newPostgres(t), watchOverlaps(t)
	here := d.open(t, nil)
	mustEnable(t, here, registration(account(0), "n1", 0), 5)
	next := keepNotices(t, d, here)
	old := run(t, d, "wait", "PUSH_TEST_KEEP="+push.KeepAll.String())
	next()
	hasStored := func() bool { return kept(t, d.open(t, nil)) != "" }
	require.Eventually(t, hasStored, time.Minute, 100*time.Millisecond)
	require.NoError(t, old.Process.Kill())
	_ = old.Wait()

	heard := listen(t, d, here)
	require.NotEmpty(t, kept(t, here))
	tool, backup := d.open(t, nil), newSQLite(t).open(t, nil)
	_, err := backup.Replace(ctx, tool)
	require.NoError(t, err)
	_, err = tool.Replace(ctx, backup)
	require.NoError(t, err)
	want(t, heard, "")
	catchUp(t, d, here, heard)
	assert.Zero(t, overlapWarnings(log))
}

// TestOneKeepNoticeEachSecond calls Keep all the time, until three notices have
// arrived.
func TestOneKeepNoticeEachSecond(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := newPostgres(t)
	s := d.open(t, nil)
	next := keepNotices(t, d, s)
	ctx, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	began := time.Now()
	go func() {
		for ctx.Err() == nil {
			_ = s.Keep(ctx, account(0), []byte("state"))
		}
	}()
	for range 3 {
		next()
	}
	assert.GreaterOrEqual(t, time.Since(began), 2*time.Second)
}

// TestKeepNeedsNoNotice replaces the function that sends notices. The Store has
// one connection, which the notice must not occupy for long.
func TestKeepNeedsNoNotice(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, body := range map[string]string{
		"refused": "RAISE 'too many notifications'",
		"delayed": "PERFORM pg_sleep(600)",
	} {
		t.Run(name, func(t *testing.T) {
			d := newPostgres(t)
			d.exec(t, "CREATE SCHEMA "+d.name())
			d.where += "&search_path=" + d.name() + ",pg_catalog"
			mustEnable(t, d.open(t, nil), registration(account(0), "n1", 0), 5)
			d.exec(t, "CREATE FUNCTION pg_notify(text, text) RETURNS void LANGUAGE plpgsql AS "+
				"$$ BEGIN "+body+"; END $$")
			d.where += "&pool_max_conns=1"
			s := d.open(t, nil)

			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			require.NoError(t, s.Keep(ctx, account(1), nil))
			require.NoError(t, ctx.Err(), "Keep has waited for the notice")
			e := newWaiting(t, s, unavailable, push.KeepLate)
			_, err := e.Handle(ctx, offlineMessage(0))
			require.NoError(t, err)
			require.NoError(t, e.Close(ctx))
			assert.Len(t, snapshots(t, s), 1)
		})
	}
}
