//go:build linux

package main

import (
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
	"github.com/xmpp-push/push/store/sql/postgres"
)

// TestSeparateAdministrator follows README.md with two roles. The
// server must find what the administrator has imported, and be able to change
// it.
func TestSeparateAdministrator(t *testing.T) {
	admin := pgtest.New(t, false).URL
	isolateCache(t)
	server := strings.Replace(admin, "postgres@", "xmpp@", 1)
	db, err := postgres.Open(admin)
	require.NoError(t, err)
	defer db.Close()
	execute := func(statements string) {
		t.Helper()
		_, err := db.Exec(statements)
		require.NoError(t, err)
	}
	m := newMove(t, "postgresql-client", "/usr/bin/psql")
	m.env = append(m.env, "PUSH_DATABASE="+admin)
	write(t, m.dir+"/push.csv", "account,service,node\n"+juliet+",push.example.net,n1")
	followPage := func() {
		t.Helper()
		m.page("GRANT")
		m.page("import -write")
		removed, err := store(t, server).Remove(t.Context(), juliet, push.Key{})
		require.NoError(t, err)
		assert.Len(t, removed, 1)
	}

	execute("CREATE ROLE xmpp LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
	followPage()
	m.eraseLog("README.md")

	// The server has made its own tables, in its own schema.
	execute("CREATE SCHEMA AUTHORIZATION xmpp; ALTER ROLE xmpp SET search_path = xmpp")
	store(t, server)
	execute("ALTER ROLE xmpp RESET search_path; REVOKE ALL ON push_registrations FROM xmpp")
	const hint = "in the schema xmpp"
	_, err = command(t, "-database", admin, "import", "-write", m.dir+"/push.csv")
	assert.ErrorContains(t, err, hint)
	assert.Contains(t, must(t, "-database", admin, "list"), hint)
	assert.Contains(t, must(t, "-database", server, "purge", "-disabled"), "in the schema public")

	execute("DROP TABLE push_registrations, push_kept, push_schema")
	_, err = command(t, "-database", admin, "migrate")
	assert.ErrorContains(t, err, hint)
	m.env = append(m.env, "PGOPTIONS=-c search_path=xmpp")
	followPage()
}

// TestRecipe runs the commands for PostgreSQL in docs/operators.md. As with a
// hosted database, not even the administrator is a superuser.
func TestRecipe(t *testing.T) {
	server := pgtest.New(t, false)
	m := newMove(t, "postgresql-client openssl", "/usr/bin/psql", "/usr/bin/openssl")
	write(t, filepath.Join(server.Dir, "data", "pg_hba.conf"),
		"host all postgres,admin all trust\nhost all all all md5\n")
	server.Stop()
	server.Start(t)
	address, err := url.Parse(server.URL)
	require.NoError(t, err)
	t.Setenv("PGPORT", address.Port())
	m.env = append(m.env, "PGHOST=127.0.0.1", "PGPORT="+address.Port(), "PGUSER=admin")
	m.shell("psql -U postgres -c 'CREATE ROLE admin LOGIN CREATEROLE CREATEDB'")

	out := strings.Fields(m.shell(commandsOf(t, "../../../../docs/operators.md", "CREATE ROLE")))
	database := out[len(out)-1]
	readme, err := filepath.Abs("README.md")
	require.NoError(t, err)
	s := use(t, database)
	addDevice(t, s, juliet, "n1", 0)
	silently(t, "migrate", "-index-tokens")
	silently(t, "backup", "saved.db")
	silently(t, "purge", "-service", "push.example.net")
	silently(t, "restore", "saved.db")
	assert.Contains(t, silently(t, "list"), juliet)

	silently(t, "purge", "-account", juliet)
	m.env = append(m.env, "PUSH_DATABASE="+database)
	m.eraseLog(readme)
}

// eraseLog takes the README's step for the log of changes, which must then have
// lost its hashes and times.
func (m *move) eraseLog(readme string) {
	m.t.Helper()
	const count = `psql -At "$PUSH_DATABASE" ` +
		`-c 'SELECT count(*) FROM push_changes WHERE tag <> 0 OR enabled <> 0'`
	require.NotEqual(m.t, "0\n", m.shell(count))
	m.shell(commandsOf(m.t, readme, "UPDATE push_changes"))
	assert.Equal(m.t, "0\n", m.shell(count))
}
