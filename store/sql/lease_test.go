package sqlstore_test

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

// This file tests processes that overlap, as in a rolling update.

var servedDomains = []string{"example.com", "example.org"}

func init() {
	// deployed is a server with an Engine for each of servedDomains. It reads
	// commands, and confirms each with a line. Its push service is the folder
	// PUSH_TEST_SERVICE, which works while it has the file "up".
	roles["deployed"] = func() {
		_, store := roleDatabase()
		var engines []*push.Engine
		for _, domain := range servedDomains {
			e, err := push.New(push.Config{
				Host: domain, Store: store, Publisher: folderService(os.Getenv("PUSH_TEST_SERVICE")),
				Policy: push.Policy{RetryMin: time.Second, RetryMax: time.Second},
			})
			if err != nil {
				log.Fatal(err)
			}
			engines = append(engines, e)
		}
		for _, e := range engines {
			for !e.Resumed().Done {
				time.Sleep(time.Millisecond)
			}
		}
		fmt.Println("started")
		for in := bufio.NewScanner(os.Stdin); in.Scan(); fmt.Println("done") {
			var all sync.WaitGroup
			for _, e := range engines {
				all.Go(func() {
					if err := obey(e, store, in.Text()); err != nil {
						log.Fatal(err)
					}
				})
			}
			all.Wait()
		}
	}
}

// obey closes e for the command "stop". Any other command is a user, who gets a
// phone and a message.
func obey(e *push.Engine, s push.Store, command string) error {
	if command == "stop" {
		return e.Close(ctx)
	}
	user := command + "@" + e.Host()
	if _, err := s.Enable(ctx, registration(user, "phone", 0), 5); err != nil {
		return err
	}
	st := push.Stanza{ID: "1", From: "romeo@example.net", To: user, Class: push.ClassImportant}
	_, err := e.Handle(ctx, push.Offline{Account: user, Stanza: st})
	return err
}

// A folderService is a push service that several processes can use. It appends
// each notified account to the file "rings".
type folderService string

func (dir folderService) Publish(_ context.Context, n *push.Notification) error {
	if _, err := os.Stat(filepath.Join(string(dir), "up")); err != nil {
		return push.ErrNotReached
	}
	const flags = os.O_APPEND | os.O_CREATE | os.O_WRONLY
	f, err := os.OpenFile(filepath.Join(string(dir), "rings"), flags, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = fmt.Fprintln(f, n.Account)
	return err
}

// A site is a database and a push service, which is down at first.
type site struct {
	t       *testing.T
	d       database
	service string
}

// sites runs a story with each database, and behind a pooler.
func sites(t *testing.T, story func(s site)) {
	testenv.Long(t)
	testenv.Slow(t)
	t.Parallel()
	for name, open := range map[string]func(testing.TB) database{
		"sqlite":   newSQLite,
		"postgres": newPostgres,
		"pooler": func(tb testing.TB) database {
			d := newPostgres(tb)
			d.where = d.serverOrNil.Pooler(tb, "transaction")
			return d
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			story(site{t, open(t), t.TempDir()})
		})
	}
}

func (s site) start() *process {
	p := run(s.t, s.d, "deployed", "PUSH_TEST_SERVICE="+s.service)
	require.Equal(s.t, "started", <-p.lines)
	return p
}

func (s site) tell(p *process, command string) {
	_, _ = fmt.Fprintln(p.in, command)
	require.Equal(s.t, "done", <-p.lines, command)
}

// stop closes the Engines of p. The process stays, so only its leases show that.
func (s site) stop(p *process) { s.tell(p, "stop") }

func (s site) kill(p *process) {
	require.NoError(s.t, p.Process.Kill())
	_ = p.Wait()
}

// awaitStored waits until the given number of users have stored alerts.
func (s site) awaitStored(users int) {
	db := s.d.handle(s.t)
	require.Eventually(s.t, func() bool {
		var n int
		err := db.QueryRow("SELECT count(*) FROM " + s.d.prefix + "kept WHERE account <> ''").Scan(&n)
		return err == nil && n == users*len(servedDomains)
	}, time.Minute, 50*time.Millisecond)
}

func (s site) endOutage() {
	require.NoError(s.t, os.WriteFile(filepath.Join(s.service, "up"), nil, 0o600))
}

// ringsOnce ends the outage. The running process must alert each user once in
// each domain, and must leave nothing for the next one.
func (s site) ringsOnce(running *process, users ...string) {
	var want []string
	for _, domain := range servedDomains {
		for _, user := range users {
			want = append(want, user+"@"+domain)
		}
	}
	rings := func() []string {
		text, _ := os.ReadFile(filepath.Join(s.service, "rings"))
		return strings.Fields(string(text))
	}
	s.endOutage()
	hasRung := func() bool { return len(rings()) >= len(want) }
	require.Eventually(s.t, hasRung, time.Minute, 20*time.Millisecond)
	s.stop(running)
	s.stop(s.start())
	assert.ElementsMatch(s.t, want, rings())
}

func TestRollingUpdate(t *testing.T) {
	for _, end := range []string{"old stops", "old is killed", "new stops", "new is killed"} {
		t.Run(end, func(t *testing.T) {
			sites(t, func(s site) {
				ending := s.start()
				s.tell(ending, "before")
				s.awaitStored(1)
				staying := s.start()
				s.tell(ending, "old")
				s.tell(staying, "new")
				if strings.HasPrefix(end, "new") {
					ending, staying = staying, ending
				}
				if strings.HasSuffix(end, "killed") {
					s.awaitStored(3)
					s.kill(ending)
				} else {
					s.stop(ending)
				}
				s.ringsOnce(staying, "before", "old", "new")
			})
		})
	}
}

func TestOverlapWithThePushServiceUp(t *testing.T) {
	sites(t, func(s site) {
		old := s.start()
		s.tell(old, "juliet")
		s.awaitStored(1)
		next := s.start()
		s.endOutage()
		s.stop(old)
		s.ringsOnce(next, "juliet")
	})
}

func TestRestartAfterAKillDoesNotWait(t *testing.T) {
	sites(t, func(s site) {
		if runtime.GOOS != "linux" && s.d.dialect == sqlstore.Postgres {
			s.t.Skip("only Linux shows that the process is dead")
		}
		old := s.start()
		s.tell(old, "juliet")
		s.awaitStored(1)
		s.kill(old)
		next := newWaiting(s.t, s.d.open(s.t, nil), unavailable, push.KeepLate)
		isDone := func() bool { return next.Resumed().Done }
		require.Eventually(s.t, isDone, time.Minute, time.Millisecond)
		assert.Equal(s.t, 1, next.Resumed().Resumed)
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_ = next.Close(ended)
	})
}

// renew returns the result of a renewal, without the seed.
func renew(t *testing.T, l push.Lease) (shelves []int, shared bool) {
	t.Helper()
	status, err := l.Renew(ctx)
	require.NoError(t, err)
	return status.Shelves, status.Shared
}

// newLease returns a lease that has been renewed once, and its shelves.
func newLease(t *testing.T, s *sqlstore.Store, host string) (push.Lease, []int) {
	t.Helper()
	l := s.Lease(host)
	t.Cleanup(func() { _ = l.End(ctx) })
	shelves, _ := renew(t, l)
	return l, shelves
}

func TestLeases(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		a, shelves := newLease(t, s, "example.com")
		assert.Equal(t, []int{0}, shelves)
		b, shelves := newLease(t, s, "example.com")
		assert.Equal(t, []int{1}, shelves)
		_, shelves = newLease(t, s, "example.org")
		assert.Equal(t, []int{0}, shelves, "another Host")
		_, shelves = newLease(t, d.open(t, &sqlstore.Options{Owner: "other"}), "example.com")
		assert.Equal(t, []int{0}, shelves, "another Owner")

		first, err := a.Renew(ctx)
		require.NoError(t, err)
		second, err := b.Renew(ctx)
		require.NoError(t, err)
		assert.True(t, first.Shared)
		assert.NotEmpty(t, first.Seed)
		assert.Equal(t, first.Seed, second.Seed)

		require.NoError(t, a.End(ctx))
		_, err = a.Renew(ctx)
		assert.Error(t, err, "a renewal after the end")
		shelves, shared := renew(t, b)
		assert.Equal(t, []int{0, 1}, shelves)
		assert.False(t, shared)
		require.NoError(t, b.Vacate(ctx, 0))
		shelves, _ = renew(t, b)
		assert.Equal(t, []int{1}, shelves)
	})
}

func TestEndWithoutTimeIsKnownInTheProcess(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		l, _ := newLease(t, s, "example.com")
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_ = l.End(ended)
		_, shelves := newLease(t, s, "example.com")
		assert.Equal(t, []int{0}, shelves)
	})
}

func TestSimultaneousStartsGetAShelfEach(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		got := make([][]int, 4)
		var all sync.WaitGroup
		for i := range got {
			all.Go(func() { _, got[i] = newLease(t, s, "example.com") })
		}
		all.Wait()
		assert.ElementsMatch(t, []int{0, 1, 2, 3}, slices.Concat(got...))
	})
}

// A backup has the alerts of all shelves, but no leases.
func TestBackupInAnOverlap(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
		newLease(t, s, "example.com")
		mustEnable(t, s, registration(account(0), "n1", 0), 5)
		e := newWaiting(t, s, unavailable, push.KeepAll)
		_, err := e.Handle(ctx, offlineMessage(0))
		require.NoError(t, err)
		brief, cancel := context.WithTimeout(ctx, 4*time.Second)
		defer cancel()
		require.NoError(t, e.Close(brief))
		require.Empty(t, kept(t, s), "shelf 0")

		d.prefix += "copy_"
		if d.dialect == sqlstore.SQLite {
			d = newSQLite(t)
		}
		restored := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
		_, err = restored.Replace(ctx, s)
		require.NoError(t, err)
		l, shelves := newLease(t, restored, "example.com")
		assert.Equal(t, []int{0, 1}, shelves)
		require.NoError(t, l.End(ctx))
		phones := new(double.Publisher)
		require.NoError(t, newWaiting(t, restored, phones, push.KeepLate).Close(ctx))
		assert.Equal(t, 1, phones.Accepted(account(0)))
	})
}

// The holder neither renews its lease nor closes its connection.
func TestLeaseOfAFrozenProcessExpires(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := newPostgres(t)
	frozen, _ := newLease(t, d.open(t, nil), "example.com")
	began := time.Now()
	next, _ := newLease(t, d.open(t, nil), "example.com")
	require.Eventually(t, func() bool {
		status, err := next.Renew(ctx)
		return err == nil && len(status.Shelves) == 2
	}, time.Minute, 100*time.Millisecond)
	assert.Greater(t, time.Since(began), 9*time.Second)
	shelves, _ := renew(t, frozen)
	assert.Equal(t, []int{2}, shelves, "after the thaw")
}

// A pool can close the connection of a heartbeat at any time.
func TestClosedConnectionShowsNoDeath(t *testing.T) {
	d := newPostgres(t)
	db := d.handle(t)
	s, err := d.tryOpen(db, nil)
	require.NoError(t, err)
	newLease(t, s, "example.com")
	require.NoError(t, db.Close())
	_, shelves := newLease(t, d.open(t, nil), "example.com")
	assert.Equal(t, []int{1}, shelves)
}

// Earlier versions read six fields, and look for the connection in the third.
func TestHeartbeatKeepsItsFormat(t *testing.T) {
	d := newPostgres(t)
	newLease(t, d.open(t, nil), "example.com")
	var state string
	query := "SELECT state FROM " + d.prefix + "kept WHERE owner LIKE ' lease %'"
	require.NoError(t, d.handle(t).QueryRow(query).Scan(&state))
	assert.Regexp(t, `^\d{13} 0 0 \w+ \d+ \w+$`, state)
}

// Writes hang, as during a restore. The leases of many Hosts must leave
// connections for the reads that a call needs.
func TestHangingHeartbeatsLeaveConnections(t *testing.T) {
	d := newPostgres(t)
	db := d.handle(t)
	db.SetMaxOpenConns(8)
	s, err := d.tryOpen(db, nil)
	require.NoError(t, err)
	var leases []push.Lease
	for i := range 32 {
		l, _ := newLease(t, s, fmt.Sprint(i, ".example"))
		leases = append(leases, l)
	}
	restore, err := d.handle(t).Begin()
	require.NoError(t, err)
	_, err = restore.Exec("LOCK TABLE " + d.prefix + "kept IN SHARE MODE")
	require.NoError(t, err)
	var all sync.WaitGroup
	defer all.Wait()
	defer restore.Rollback()
	for _, l := range leases {
		all.Go(func() { _ = l.End(ctx) })
	}
	require.Eventually(t, func() bool { return db.Stats().InUse >= 4 }, time.Minute, time.Millisecond)
	limited, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for i := range 20 {
		_, err = s.List(limited, account(i))
		require.NoError(t, err)
	}
}

func TestRestartOfTheDatabaseShowsNoDeath(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := newPostgres(t)
	server := pgtest.New(t, true)
	d.where = server.URL
	newLease(t, d.open(t, nil), "example.com")
	began := time.Now()
	server.Stop()
	server.Start(t)
	_, shelves := newLease(t, d.open(t, nil), "example.com")
	if time.Since(began) > 9*time.Second {
		t.Skip("the lease has expired during the restart")
	}
	assert.Equal(t, []int{1}, shelves)
}

// Another program writes while the server starts.
func TestFirstAlertWaitsForNoWriter(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s, phones := d.open(t, nil), new(double.Publisher)
		mustEnable(t, s, registration(account(0), "n1", 0), 5)
		writer, err := d.handle(t).Begin()
		require.NoError(t, err)
		lock := "UPDATE " + d.table() + " SET errors = 0"
		if d.dialect == sqlstore.Postgres {
			testenv.Long(t)
			lock = "LOCK TABLE " + d.prefix + "kept IN SHARE MODE"
		}
		_, err = writer.Exec(lock)
		require.NoError(t, err)
		e := newWaiting(t, s, phones, push.KeepLate)
		_, err = e.Handle(ctx, offlineMessage(0))
		require.NoError(t, err)
		hasRung := func() bool { return phones.Accepted(account(0)) == 1 }
		assert.Eventually(t, hasRung, promptly, time.Millisecond)
		require.NoError(t, writer.Rollback())
		require.NoError(t, e.Close(ctx))
	})
}

func TestLoneServerLeavesNoLeaseFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSQLite(t)
		files := func() (n int) {
			entries, err := os.ReadDir(filepath.Dir(d.where))
			require.NoError(t, err)
			for _, entry := range entries {
				n += strings.Count(entry.Name(), "-lease-")
			}
			return n
		}
		e := newWaiting(t, d.open(t, nil), new(double.Publisher), push.KeepLate)
		time.Sleep(time.Minute)
		assert.Equal(t, 1, files())
		require.NoError(t, e.Close(ctx))
		assert.Zero(t, files())
	})
}

// The old holder ends without having seen the new one, and removes its file.
func TestShelfIsTakenAlthoughItsFileIsGone(t *testing.T) {
	d := newSQLite(t)
	s := d.open(t, nil)
	old, _ := newLease(t, s, "example.com")
	next, _ := newLease(t, s, "example.com")
	require.NoError(t, old.Vacate(ctx, 0))
	shelves, _ := renew(t, next)
	assert.Equal(t, []int{0, 1}, shelves)
}

// The new holder comes and goes between two renewals of the old one.
func TestShelfOfAnUnseenHolderIsTaken(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		old, _ := newLease(t, s, "example.com")
		next, _ := newLease(t, s, "example.com")
		require.NoError(t, next.End(ctx))
		shelves, _ := renew(t, old)
		assert.Equal(t, []int{0, 1}, shelves)
	})
}

// A killed server has left a device in the log, and the next one changes nothing.
func TestStartCompletesTheFile(t *testing.T) {
	d := newSQLite(t).fast()
	synctest.Test(t, func(t *testing.T) {
		mustEnable(t, d.open(t, nil), registration(account(0), "phone", 0), 5)
		killed := newSQLite(t).fast()
		copyFiles(t, d, killed, "", "-wal")
		newLease(t, killed.open(t, nil), "example.com")
		time.Sleep(time.Minute)
		assert.Equal(t, 1, devicesInCopy(t, killed))
	})
}

// Without triggers, nothing else says that the last holder has changed a device.
func TestTakeoverEmptiesTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // so that no check of the log is due
		d := newSQLite(t).fast()
		s := d.open(t, nil)
		old, _ := newLease(t, d.open(t, nil), "example.com")
		next, _ := newLease(t, s, "example.com")
		mustList(t, s, account(0))
		_, isCached := s.Cached(account(0))
		require.True(t, isCached)
		require.NoError(t, old.End(ctx))
		renew(t, next)
		_, isCached = s.Cached(account(0))
		assert.False(t, isCached)
	})
}
