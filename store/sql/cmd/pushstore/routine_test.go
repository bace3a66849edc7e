//go:build linux

package main

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

// This file crosses an operator's routine work on the database with what must
// hold afterwards. A server runs all the time, in virtual time.

// A routine is some work of an operator. At its start, only Juliet has a phone.
type routine struct {
	name string
	// steps are shell scripts, which can use the functions of shellFunctions.
	// The server gets messages after each one.
	steps []string
	// breaksLog is set if the server must warn.
	breaksLog bool
}

// shellFunctions precedes each script. With give NAME, only NAME has a phone.
const shellFunctions = `
sql() { $SHELL_OF_DATABASE "$1"; }
phone() {
	echo "DELETE FROM ${2:-push_registrations};
	INSERT INTO ${2:-push_registrations} (account, service, node, key_id, client, enabled, errors,
		refusals, succeeded, disabled, cause)
	VALUES ('$1@example.com', 'push.example.net', 'n1', '', '', 1, 0, 0, 0, 0, '')"
}
give() { sql "$(phone "$@")"; }
alter() { for table in $1; do sql "ALTER TABLE push_$table $2"; done; }
grant() {
	sql 'GRANT USAGE ON SCHEMA push TO xmpp;
	GRANT SELECT, INSERT, UPDATE, DELETE ON push_registrations, push_kept, push_schema TO xmpp'
}
`

// These steps are no scripts. They copy and replace all of PostgreSQL's files.
const (
	backUpFiles  = "back up the files"
	recoverFiles = "recover the files"
)

// commonRoutines are for each database.
var commonRoutines = []routine{
	{name: "a row is deleted and put back", steps: []string{
		`sql 'CREATE TABLE saved AS SELECT * FROM push_registrations'
		sql 'DELETE FROM push_registrations'`,
		"sql 'INSERT INTO push_registrations SELECT * FROM saved'",
	}},
	{name: "the table has another name for a time", steps: []string{`
		alter registrations 'RENAME TO aside'
		give romeo aside
		sql 'ALTER TABLE aside RENAME TO push_registrations'`,
	}},
	{name: "the log is renamed", breaksLog: true, steps: []string{
		"alter changes 'RENAME TO aside'",
	}},
	{name: "the log is replaced by a copy", breaksLog: true, steps: []string{`
		alter changes 'RENAME TO aside'
		if [ -f push.db ]; then
			sql 'CREATE TABLE push_changes (id INTEGER PRIMARY KEY, tag, enabled)'
		else
			sql 'CREATE TABLE push_changes (LIKE aside); ALTER TABLE push_changes OWNER TO xmpp'
		fi
		sql 'INSERT INTO push_changes SELECT * FROM aside'`,
	}},
	{name: "the log is emptied", steps: []string{
		"give romeo; sql 'DELETE FROM push_changes'",
		"give juliet; sql 'DELETE FROM push_changes'",
	}},
	{name: "the log is blanked, as for an erasure", steps: []string{
		`give romeo; sql "$(grep -o "UPDATE push_changes[^']*" "$README")"`,
	}},
}

var sqliteRoutines = []routine{
	{name: "the log is dropped", breaksLog: true, steps: []string{"sql 'DROP TABLE push_changes'"}},
	{name: "the weights are dropped", breaksLog: true, steps: []string{
		"sql 'DROP TABLE push_tag_weights'",
	}},
	{name: "the view is dropped", breaksLog: true, steps: []string{
		"sql 'DROP VIEW push_log_change'",
	}},
	{name: "the trigger of the view is dropped", breaksLog: true, steps: []string{
		"sql 'DROP TRIGGER push_log_change_body'",
	}},
	{name: "the emptied log grows to its former length", steps: []string{`
		last=$(sql 'SELECT max(id) FROM push_changes')
		give romeo
		sql "DELETE FROM push_changes; INSERT INTO push_changes VALUES ($last, 1, 0)"`,
	}},
	{name: "the tables are put aside, and made anew", steps: []string{`
		for table in registrations kept schema; do alter $table "RENAME TO old_$table"; done
		pushstore migrate`,
	}},
	{name: "the file is vacuumed, as for an erasure", steps: []string{
		`give romeo; $(grep -o 'sqlite3 FILE [A-Z]*' "$README" | sed s/FILE/push.db/)`,
	}},
	{name: "a dump with triggers is restored", steps: []string{
		"sql .dump | sqlite3 copy.db; give romeo",
		"sql '.restore copy.db'",
	}},
	{name: "a dump without triggers is restored", breaksLog: true, steps: []string{
		"sql '.dump push_registrations' >dump; give romeo",
		"sql 'DROP TABLE push_registrations'; sql '.read dump'",
	}},
	{name: "a backup of the file is recovered", steps: []string{
		"sql '.backup copy.db'; give romeo",
		"sql '.restore copy.db'; sql \"$(phone juliet); $(phone juliet)\"",
	}},
}

// With PostgreSQL, the role xmpp of the server owns the schema push and all that
// is in it. The operator is a superuser. Both have the schema moved in their
// search_path too.
var postgresRoutines = []routine{
	{name: "all tables get a new owner", breaksLog: true, steps: []string{`
		sql 'GRANT USAGE ON SCHEMA push TO heir'
		alter 'registrations kept schema changes' 'OWNER TO heir'
		grant`,
	}},
	{name: "only the registrations get a new owner", breaksLog: true, steps: []string{`
		sql 'GRANT USAGE ON SCHEMA push TO heir'
		alter registrations 'OWNER TO heir'
		grant`,
	}},
	{name: "everything gets a new owner", steps: []string{
		"sql 'REASSIGN OWNED BY xmpp TO heir'; grant; give romeo",
	}},
	{name: "only the view gets a new owner", breaksLog: true, steps: []string{
		"alter visible_changes 'OWNER TO heir'",
	}},
	{name: "the log has another owner for a time", steps: []string{
		"alter changes 'OWNER TO heir'; give romeo; alter changes 'OWNER TO xmpp'",
	}},
	{name: "the owner keeps only the documented rights", breaksLog: true, steps: []string{
		"sql 'REVOKE ALL ON ALL TABLES IN SCHEMA push FROM xmpp'; grant",
	}},
	{name: "PUBLIC loses its rights", steps: []string{
		"sql 'REVOKE ALL ON ALL TABLES IN SCHEMA push FROM PUBLIC'; give romeo",
	}},
	{name: "row security is forced on the log", breaksLog: true, steps: []string{
		"alter changes 'ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY'",
	}},
	{name: "the schema is renamed", breaksLog: true, steps: []string{
		"sql 'ALTER SCHEMA push RENAME TO moved'; give romeo",
	}},
	{name: "the schema has another name for a time", steps: []string{`
		sql 'ALTER SCHEMA push RENAME TO moved'
		give romeo
		sql 'ALTER SCHEMA moved RENAME TO push'`,
	}},
	{name: "all tables are moved", breaksLog: true, steps: []string{`
		sql 'CREATE SCHEMA moved AUTHORIZATION xmpp'
		alter 'registrations kept schema changes' 'SET SCHEMA moved'`,
	}},
	{name: "the tables are moved without the log", breaksLog: true, steps: []string{`
		sql 'CREATE SCHEMA moved AUTHORIZATION xmpp'
		alter 'registrations kept schema' 'SET SCHEMA moved'`,
	}},
	{name: "the tables are put aside, and made anew", steps: []string{`
		for table in registrations kept schema; do alter $table "RENAME TO old_$table"; done
		pushstore migrate
		grant`,
	}},
	{name: "the log is dropped", breaksLog: true, steps: []string{
		"sql 'DROP TABLE push_changes CASCADE'",
	}},
	{name: "a dump is restored", steps: []string{
		"pg_dump -Fc -f dump; give romeo",
		"pg_restore --clean --single-transaction -d $PGDATABASE dump",
	}},
	{name: "a dump without owners is restored", steps: []string{
		"pg_dump -Fc -f dump; give romeo",
		"pg_restore --clean --no-owner -d $PGDATABASE dump; grant",
	}},
	{name: "a dump without owners and rights is restored", breaksLog: true, steps: []string{
		"pg_dump -Fc -f dump; give romeo",
		"pg_restore --clean --no-owner --no-acl -d $PGDATABASE dump; grant",
	}},
	{name: "a dump of the tables alone is restored", breaksLog: true, steps: []string{
		"pg_dump -t 'push_*' -f dump; give romeo",
		"sql 'DROP SCHEMA push CASCADE; CREATE SCHEMA push AUTHORIZATION xmpp'; psql -Xq -f dump",
	}},
	{name: "rows are restored with disabled triggers", breaksLog: true, steps: []string{
		"pg_dump -Fc -f dump; sql 'DELETE FROM push_registrations'",
		"pg_restore --data-only --disable-triggers -t push_registrations -d $PGDATABASE dump",
	}},
	{name: "rows are changed in the mode of a replica", steps: []string{
		`sql "SET session_replication_role = replica; $(phone romeo)"`,
	}},
	{name: "the database subscribes to one that is then upgraded", steps: []string{`
		origin() { psql -Xqtd origin -c "$1"; }
		migrate_origin() { pushstore -database "$ORIGIN" migrate; }
		createdb origin
		origin 'CREATE SCHEMA push'
		migrate_origin
		origin "$(phone juliet); DROP TABLE push_changes CASCADE"
		origin 'CREATE PUBLICATION everything FOR ALL TABLES'
		origin "SELECT pg_create_logical_replication_slot('copy', 'pgoutput')"
		sql "CREATE SUBSCRIPTION copy
			CONNECTION 'host=$PGHOST port=$PGPORT user=postgres dbname=origin'
			PUBLICATION everything WITH (create_slot = false, copy_data = false)"
		migrate_origin
		sql 'ALTER SUBSCRIPTION copy REFRESH PUBLICATION WITH (copy_data = false)'
		# The log of another server would be of no use, because it has other txids.
		origin 'ALTER TABLE push_registrations DISABLE TRIGGER ALL'
		origin "$(phone romeo)"
		has_arrived() { sql 'SELECT account FROM push_registrations' | grep -q romeo; }
		for _ in $(seq 600); do has_arrived && break || sleep 0.1; done
		sql 'DROP SUBSCRIPTION copy'
		dropdb origin
		has_arrived`,
	}},
	{name: "a backup of the files is recovered", steps: []string{
		backUpFiles, "give romeo", recoverFiles,
	}},
}

func TestRoutine(t *testing.T) {
	for name, keepSchema := range map[string]bool{"sqlite": false, "sqlite KeepSchema": true} {
		t.Run(name, func(t *testing.T) {
			for _, r := range slices.Concat(sqliteRoutines, commonRoutines) {
				t.Run(r.name, func(t *testing.T) { newSQLiteDeployment(t, keepSchema).play(t, r) })
			}
		})
	}
	for name, start := range map[string]func(testing.TB) *pgtest.Server{
		"postgres":   func(tb testing.TB) *pgtest.Server { return pgtest.New(tb, false) },
		"postgres18": pgtest.New18,
	} {
		t.Run(name, func(t *testing.T) {
			server := start(t)
			newPostgresDeployment(t, server).do(t, "sql 'ALTER SYSTEM SET wal_level = logical'")
			server.Stop()
			server.Start(t)
			for _, r := range slices.Concat(postgresRoutines, commonRoutines) {
				t.Run(r.name, func(t *testing.T) { newPostgresDeployment(t, server).play(t, r) })
			}
		})
	}
}

// A deployment is a database, with an operator's shell and a server.
type deployment struct {
	operator   *move
	database   string // as the server opens it
	keepSchema bool
	// postgres is nil for SQLite. Sending to recoveries calls its method Recover
	// outside of virtual time, and the result arrives in recovered.
	postgres   *pgtest.Server
	recoveries chan struct{}
	recovered  chan error

	engine   *push.Engine
	store    *sqlstore.Store
	phones   double.Publisher
	messages int
}

func newOperator(t *testing.T, packages string, programs ...string) *move {
	m := newMove(t, packages, programs...)
	readme, err := filepath.Abs("README.md")
	require.NoError(t, err)
	m.env = append(m.env, "README="+readme)
	return m
}

func newSQLiteDeployment(t *testing.T, keepSchema bool) *deployment {
	m := newOperator(t, "sqlite3", "/usr/bin/sqlite3")
	m.env = append(m.env, "SHELL_OF_DATABASE=sqlite3 -bail push.db")
	m.shell("pushstore migrate")
	return &deployment{operator: m, database: filepath.Join(m.dir, "push.db"), keepSchema: keepSchema}
}

func newPostgresDeployment(t *testing.T, server *pgtest.Server) *deployment {
	address, err := url.Parse(server.URL)
	require.NoError(t, err)
	address.Path = "chat"
	m := newOperator(t, "postgresql")
	m.env = append(m.env, "PATH="+m.dir+":"+server.Programs()+":/usr/bin:/bin",
		"PGHOST="+address.Hostname(), "PGPORT="+address.Port(), "PGUSER=postgres", "PGDATABASE=chat",
		"PUSH_DATABASE="+address.String(), "SHELL_OF_DATABASE=psql -Xqtc",
		"ORIGIN=postgres://postgres@"+address.Host+"/origin?sslmode=disable")
	m.shell(`psql -Xq -d postgres -v ON_ERROR_STOP=1 <<-'END'
		DROP DATABASE IF EXISTS chat WITH (FORCE);
		DROP ROLE IF EXISTS xmpp, heir;
		CREATE ROLE xmpp LOGIN;
		CREATE ROLE heir;
		CREATE DATABASE chat;
		ALTER ROLE xmpp SET search_path = push, moved;
		ALTER ROLE postgres SET search_path = push, moved;
		\connect chat
		CREATE SCHEMA push AUTHORIZATION xmpp;
	END`)
	address.User = url.User("xmpp")
	d := &deployment{
		operator: m, database: address.String(), postgres: server,
		recoveries: make(chan struct{}), recovered: make(chan error),
	}
	go func() {
		for range d.recoveries {
			d.recovered <- server.Recover()
		}
	}()
	t.Cleanup(func() { close(d.recoveries) })
	return d
}

// play does the work of a routine, and checks what must hold afterwards.
func (d *deployment) play(t *testing.T, r routine) {
	synctest.Test(t, func(t *testing.T) {
		d.operator.t = t
		d.startServer(t)
		warnings := warningsOf(func() {
			for _, step := range r.steps {
				d.do(t, step)
				if r.breaksLog { // before the Engine looks at the log, and can repair it
					d.assertStartAndWritesWork(t)
				}
				d.assertPhonesRing(t, 3*time.Second, "after "+step)
			}
			if r.breaksLog {
				d.assertChangesCount(t, 63*time.Second)
			} else { // an earlier write would hide that the log is empty
				d.assertStartAndWritesWork(t)
				d.assertChangesCount(t, 3*time.Second)
			}
		})
		if r.breaksLog {
			require.Len(t, warnings, 1)
			d.do(t, regexp.MustCompile("`(.*)`").FindStringSubmatch(warnings[0])[1])
		} else {
			require.Empty(t, warnings)
		}

		assert.Empty(t, warningsOf(func() {
			d.open(t, &sqlstore.Options{KeepSchema: true})
			d.assertChangesCount(t, 3*time.Second)
		}))
		d.assertFunctionsBelongToOwner(t)
		d.assertMigrateIsNeedless(t)
	})
}

// do takes a step of a routine.
func (d *deployment) do(t *testing.T, step string) {
	t.Helper()
	switch step {
	case backUpFiles:
		require.NoError(t, d.postgres.BackUp())
	case recoverFiles:
		d.recoveries <- struct{}{}
		require.NoError(t, <-d.recovered)
		// Other programs work on, so the numbers of transactions do not go back.
		d.do(t, `sql 'DO $$ BEGIN
			FOR i IN 1..99 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$'`)
	default:
		d.operator.shell(shellFunctions + step)
	}
}

// warningsOf is like logOf, but in virtual time, where it also waits for the
// goroutines of a server.
func warningsOf(f func()) []string {
	return logOf(func() {
		f()
		synctest.Wait()
	})
}

// logOf returns the lines that f has logged to slog.Default.
func logOf(f func()) []string {
	var out strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&out, nil)))
	f()
	return strings.FieldsFunc(out.String(), func(r rune) bool { return r == '\n' })
}

// connect connects with the server's role.
func (d *deployment) connect(t *testing.T) (*sql.DB, *sqlstore.Dialect) {
	db, dialect, err := open(d.database, false)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db, dialect
}

func (d *deployment) open(t *testing.T, o *sqlstore.Options) *sqlstore.Store {
	t.Helper()
	db, dialect := d.connect(t)
	store, err := sqlstore.Open(t.Context(), db, dialect, o)
	require.NoError(t, err)
	return store
}

var lovers = []string{juliet, "romeo@example.com"}

// startServer starts an Engine. The laptops of the lovers keep their accounts in
// its memory. Juliet's phone enables push, and later repeats that request.
func (d *deployment) startServer(t *testing.T) {
	t.Cleanup(func() { synctest.Sleep(time.Minute) }) // for the Store's timers
	d.store = d.open(t, &sqlstore.Options{KeepSchema: d.keepSchema, Owner: "a", CacheFor: time.Hour})
	var err error
	d.engine, err = push.New(push.Config{
		Host: "example.com", Store: d.store, Publisher: &d.phones,
		Policy: push.Policy{MinInterval: -1},
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, d.engine.Close(context.Background())) })
	for _, account := range lovers {
		d.handle(t, push.SessionOpen{Session: push.SessionID{Account: account, ID: "laptop"}})
	}
	enable := push.PushEnable{
		Session: push.SessionID{Account: juliet, ID: "laptop"},
		Service: "push.example.net", Node: "n1",
	}
	d.handle(t, enable)
	d.assertPhonesRing(t, 0, "at the start")
	synctest.Sleep(20 * time.Second)
	d.handle(t, enable)
}

func (d *deployment) handle(t *testing.T, ev push.Event) {
	t.Helper()
	_, err := d.engine.Handle(t.Context(), ev)
	require.NoError(t, err)
}

// assertPhonesRing waits, and then writes to the lovers. The phones that are in
// the database must ring, and no others.
func (d *deployment) assertPhonesRing(t *testing.T, wait time.Duration, when string) {
	t.Helper()
	synctest.Sleep(wait)
	var want, got []string
	for r, err := range d.store.All(t.Context(), sqlstore.Filter{}) {
		require.NoError(t, err)
		want = append(want, r.Account)
	}
	for _, account := range lovers {
		d.messages++
		d.handle(t, push.Offline{Account: account, Stanza: push.Stanza{
			ID: fmt.Sprint("m", d.messages), Kind: push.KindMessage, Class: push.ClassImportant,
			To: account, From: fmt.Sprintf("friend%d@example.net/x", d.messages),
		}})
	}
	synctest.Sleep(time.Second)
	for _, n := range d.phones.Take() {
		got = append(got, n.Account)
	}
	require.ElementsMatch(t, want, got, when)
}

// assertChangesCount deletes and adds the phone of each lover by plain SQL.
func (d *deployment) assertChangesCount(t *testing.T, within time.Duration) {
	t.Helper()
	for _, step := range []string{"give romeo", "give juliet"} {
		d.do(t, step)
		d.assertPhonesRing(t, within, "after "+step)
	}
}

// assertStartAndWritesWork starts a program that repairs nothing, and lets the
// server enable and remove a phone.
func (d *deployment) assertStartAndWritesWork(t *testing.T) {
	t.Helper()
	warningsOf(func() { d.open(t, &sqlstore.Options{KeepSchema: true}) })
	addDevice(t, d.store, "nurse@example.com", "n1", 0)
	removed, err := d.store.Remove(t.Context(), "nurse@example.com", push.Key{})
	require.NoError(t, err)
	require.Len(t, removed, 1)
}

func (d *deployment) assertFunctionsBelongToOwner(t *testing.T) {
	t.Helper()
	if d.postgres == nil {
		return
	}
	const query = `SELECT bool_and(proowner = relowner) FROM pg_proc, pg_class
		WHERE proname LIKE 'push\_%' AND pg_class.oid = 'push_registrations'::regclass`
	db, _ := d.connect(t)
	var belong bool
	require.NoError(t, db.QueryRow(query).Scan(&belong))
	assert.True(t, belong)
}

// assertMigrateIsNeedless runs migrate while another transaction keeps everybody
// from changing a table.
func (d *deployment) assertMigrateIsNeedless(t *testing.T) {
	t.Helper()
	_, cursor, err := d.store.Changes(t.Context(), "")
	require.NoError(t, err)
	if d.postgres == nil {
		d.do(t, `sqlite3 -bail push.db 'BEGIN IMMEDIATE' '.shell pushstore migrate && touch ok'
			test -f ok`)
	} else {
		d.do(t, `lock='LOCK push_registrations, push_changes, push_schema IN EXCLUSIVE MODE'
			psql -Xq -c BEGIN -c "$lock" -c '\! pushstore migrate && touch ok'
			test -f ok`)
	}
	entries, _, err := d.store.Changes(t.Context(), cursor)
	require.NoError(t, err)
	assert.Empty(t, entries)
}
