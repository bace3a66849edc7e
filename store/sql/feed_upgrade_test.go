package sqlstore_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
)

// This file tests PostgreSQL's log of changes in states in which it works, but
// differs from a new one.

// withOldTriggers returns a database of 74a572c2.
func withOldTriggers(t *testing.T) database {
	d := newPostgres(t)
	d.fill(t, "testdata/tables-74a572c2")
	// The sample has no rights, and the numbers of another server's transactions.
	d.exec(t, "GRANT SELECT ON "+d.prefix+"visible_changes TO PUBLIC",
		"DELETE FROM "+d.prefix+"changes WHERE txid > 0")
	return d
}

// asServerRole returns d for a new role with the rights that the manual names.
func (d database) asServerRole(t *testing.T) database {
	role := d.asNewRole(t)
	d.exec(t, fmt.Sprintf("GRANT SELECT, INSERT, UPDATE, DELETE "+
		"ON %[1]sregistrations, %[1]skept, %[1]sschema TO %[2]s", d.prefix, d.name()))
	return role
}

// assertReportsAtOnce checks that s reports a new phone, and no other change.
func assertReportsAtOnce(t *testing.T, d database, s *sqlstore.Store) {
	t.Helper()
	changes := follow(t, s)
	d.insertPhones(t, 0, 0)
	assert.Equal(t, tagsOf(account(0)), changes())
}

// The server may not replace the triggers, and nobody has run migrate yet.
func TestOutdatedTriggersStillServe(t *testing.T) {
	for name, ownsTable := range map[string]bool{"no owner": false, "owner of the table": true} {
		t.Run(name, func(t *testing.T) {
			d := withOldTriggers(t)
			role := d.asServerRole(t)
			if ownsTable {
				d.exec(t, "ALTER TABLE "+d.table()+" OWNER TO "+d.name())
			}
			synctest.Test(t, func(t *testing.T) {
				var s *sqlstore.Store
				assert.Contains(t, logOf(func() { s = role.open(t, nil) }), d.command("migrate"))
				assertReportsAtOnce(t, d, s)

				changes := follow(t, s)
				d.exec(t, "SET session_replication_role = replica; DELETE FROM "+d.table())
				assert.Empty(t, logOf(func() {
					synctest.Sleep(time.Minute)
					assert.Equal(t, []uint32{0}, changes())
					assert.Empty(t, changes())
				}))
			})
		})
	}
}

// pg_dump keeps the server from replacing the triggers. Each try also stalls
// the other servers.
func TestStartDoesNotWaitToReplaceWorkingTriggers(t *testing.T) {
	d := withOldTriggers(t)
	synctest.Test(t, func(t *testing.T) {
		dump, err := d.handle(t).Begin()
		require.NoError(t, err)
		defer func() { _ = dump.Rollback() }()
		_, err = dump.Exec("LOCK " + d.table() + " IN ACCESS SHARE MODE")
		require.NoError(t, err)

		var s *sqlstore.Store
		began := time.Now()
		assert.Contains(t, logOf(func() { s = d.open(t, nil) }), d.command("migrate"))
		assert.Zero(t, time.Since(began), "the pauses between tries")
		assertReportsAtOnce(t, d, s)

		require.NoError(t, dump.Rollback())
		assert.Empty(t, logOf(func() {
			d.open(t, nil)
			d.open(t, &sqlstore.Options{KeepSchema: true})
		}))
	})
}

// Autovacuum works on both tables, and is throttled so that it needs minutes.
func TestStartReplacesTriggersDuringAutovacuum(t *testing.T) {
	d := newServer(t)
	d.fill(t, "testdata/tables-74a572c2")
	d.insertPhones(t, 1, 20000)
	const throttle = " SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)"
	d.exec(t, "INSERT INTO push_changes SELECT 0, 0, 0 FROM generate_series(1, 100000)",
		"ALTER TABLE push_changes"+throttle, "ALTER TABLE push_registrations"+throttle,
		"ALTER SYSTEM SET autovacuum_naptime = 1", "SELECT pg_reload_conf()")
	db := d.handle(t)
	require.Eventually(t, func() bool {
		const query = `SELECT count(*) = 2 FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock'
			AND relation IN ('push_registrations'::regclass, 'push_changes'::regclass)`
		var areLocked bool
		return db.QueryRow(query).Scan(&areLocked) == nil && areLocked
	}, time.Minute, 50*time.Millisecond)

	assert.Empty(t, logOf(func() { d.open(t, nil) }))
}

// An administrator allows no rights for PUBLIC.
func TestLogStaysClosedToPublic(t *testing.T) {
	d := newPostgres(t)
	view := d.prefix + "visible_changes"
	d.open(t, nil)
	role := d.asServerRole(t)
	d.exec(t, "REVOKE ALL ON "+view+" FROM PUBLIC")

	var owner *sqlstore.Store
	assert.Empty(t, logOf(func() { owner = d.open(t, nil) }))
	assert.Contains(t, logOf(func() { role.open(t, nil) }), d.command("migrate"))
	changes := follow(t, owner)
	require.NoError(t, owner.AddTriggers(ctx))
	assert.Empty(t, changes(), "the triggers have stayed")
	assert.Empty(t, logOf(func() { assertReportsAtOnce(t, d, role.open(t, nil)) }))

	var isOpen bool
	const query = "SELECT has_table_privilege('public', $1::text, 'SELECT')"
	require.NoError(t, d.handle(t).QueryRow(query, view).Scan(&isOpen))
	assert.False(t, isOpen)
}

// An administrator lets a further column count as a change.
func TestFurtherTriggerKeepsLogInUse(t *testing.T) {
	d := newPostgres(t)
	d.open(t, nil)
	d.exec(t, "CREATE TRIGGER further AFTER UPDATE OF enabled ON "+d.table()+
		" FOR EACH ROW EXECUTE FUNCTION "+d.prefix+"log_change()")
	assert.Empty(t, logOf(func() { assertReportsAtOnce(t, d, d.open(t, nil)) }))
}

// The owner has its default rights on the registrations, which the catalog does
// not list.
func TestAdministratorOpensLogToItsOwner(t *testing.T) {
	d := newPostgres(t)
	administrator := d.open(t, nil)
	role := d.asNewRole(t)
	for _, table := range []string{"registrations", "kept", "schema"} {
		d.exec(t, "ALTER TABLE "+d.prefix+table+" OWNER TO "+d.name())
	}
	require.NoError(t, administrator.AddTriggers(ctx))
	d.exec(t, "REVOKE ALL ON "+d.prefix+"visible_changes FROM PUBLIC, "+d.name())

	start := func() { role.open(t, &sqlstore.Options{KeepSchema: true}) }
	assert.Contains(t, logOf(start), d.command("migrate"))
	require.NoError(t, administrator.AddTriggers(ctx))
	assert.Empty(t, logOf(start))
}
