//go:build linux

package main

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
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
	m.eraseLog()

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

// These pages have steps for a database.
const (
	operatorsPage = "../../../../docs/operators.md"
	runbookPage   = "../../../../docs/runbook.md"
	storePage     = "../../README.md"
	commandPage   = "README.md"
)

// A recipe is a database that the commands of docs/operators.md have created,
// with a shell in which PUSH_DATABASE is the URL that they have printed.
type recipe struct {
	*move
	server   *pgtest.Server
	database string
	adminURL string // the same database, for the role that has created it
}

// TestRecipe takes the manual's steps on the database of docs/operators.md. As
// with a hosted database, not even the administrator is a superuser.
func TestRecipe(t *testing.T) {
	server := pgtest.New(t, false)
	write(t, filepath.Join(server.Dir, "data", "pg_hba.conf"),
		"host all postgres,admin all trust\nhost all all all md5\n")
	server.Stop()
	server.Start(t)
	for name, steps := range map[string]func(*recipe, *testing.T){
		"devices":                (*recipe).testDevices,
		"move":                   (*recipe).testMove,
		"encryption":             (*recipe).testEncryption,
		"search_path":            (*recipe).testSearchPath,
		"dump of the tables":     (*recipe).testDumpOfTables,
		"old triggers":           (*recipe).testOldTriggers,
		"new owner":              (*recipe).testNewOwner,
		"administrator's tables": (*recipe).testAdministratorsTables,
		"closed schema":          (*recipe).testClosedSchema,
	} {
		t.Run(name, func(t *testing.T) { steps(newRecipe(t, server), t) })
	}
}

func newRecipe(t *testing.T, server *pgtest.Server) *recipe {
	isolateCache(t)
	address, err := url.Parse(server.URL)
	require.NoError(t, err)
	t.Setenv("PGPORT", address.Port())
	r := &recipe{
		move:     newMove(t, "postgresql-client openssl", "/usr/bin/psql", "/usr/bin/openssl"),
		server:   server,
		adminURL: "postgres://admin@" + address.Host + "/push",
	}
	r.env = append(r.env, "PGHOST=127.0.0.1", "PGUSER=admin")
	r.shell(`psql -U postgres -v ON_ERROR_STOP=1 <<-END
		DROP DATABASE IF EXISTS push WITH (FORCE);
		DROP DATABASE IF EXISTS push2 WITH (FORCE);
		DROP ROLE IF EXISTS xmpp, xmpp2, admin;
		CREATE ROLE admin LOGIN CREATEROLE CREATEDB;
	END`)
	r.create(commandsOf(t, operatorsPage, "CREATE ROLE"))
	return r
}

// create runs commands that print the URL of a database, and changes to it.
func (r *recipe) create(commands string) {
	out := strings.Fields(r.shell(commands))
	r.database = out[len(out)-1]
	r.env = append(r.env, "PUSH_DATABASE="+r.database)
}

// follow runs the commands of a page that contain a text. They must print
// nothing to stderr.
func (r *recipe) follow(page, text string) string {
	r.t.Helper()
	out := r.shell("exec 2>stderr; trap 'cat stderr' EXIT\n" + commandsOf(r.t, page, text))
	assert.Empty(r.t, r.shell("cat stderr"))
	return out
}

// sql runs statements, and returns their output.
func (r *recipe) sql(database, statements string) string {
	r.t.Helper()
	return r.shell(fmt.Sprintf("psql -XAt -v ON_ERROR_STOP=1 '%s' <<'END'\n%s\nEND",
		database, statements))
}

// warnings starts a server that repairs nothing, and returns its warnings.
func (r *recipe) warnings() []string {
	return r.warningsWith(&sqlstore.Options{KeepSchema: true})
}

func (r *recipe) warningsWith(o *sqlstore.Options) []string {
	d := deployment{database: r.database}
	return logOf(func() { d.open(r.t, o) })
}

// assertServes checks that a server starts without a warning, finds Juliet's
// phone, and may remove it.
func (r *recipe) assertServes() {
	r.t.Helper()
	assert.Empty(r.t, r.warnings())
	removed, err := store(r.t, r.database).Remove(r.t.Context(), juliet, push.Key{})
	require.NoError(r.t, err)
	assert.NotEmpty(r.t, removed)
}

func (r *recipe) testDevices(t *testing.T) {
	address, err := url.Parse(r.database)
	require.NoError(t, err)
	password, _ := address.User.Password()
	address.User = url.User(address.User.Username())
	r.env = append(r.env, "PUSH_DATABASE="+address.String(), "PGPASSWORD="+password)

	write(t, r.dir+"/push.csv", commandsOf(t, commandPage, "account,service,node"))
	r.follow(commandPage, "import -write")
	assert.Contains(t, r.follow(commandPage, "list -account"), juliet)
	r.follow(commandPage, "migrate -index-tokens")
	assert.Empty(t, r.warningsWith(&sqlstore.Options{KeepSchema: true, IndexTokens: true}))
	r.follow(commandPage, "pushstore backup")

	r.sql(r.database, "UPDATE push_registrations "+
		"SET cause = 'forbidden', disabled = extract(epoch FROM now()) * 1e9")
	r.follow(commandPage, "pushstore revive")
	assert.NotContains(t, r.shell("pushstore list -disabled"), juliet)

	for _, remove := range []func(){
		func() { r.follow(commandPage, "pushstore delete") },
		func() { r.sql(r.database, commandsOf(t, commandPage, "DELETE FROM")) },
		func() { r.follow(commandPage, "purge -older") },
	} {
		remove()
		assert.NotContains(t, r.shell("pushstore list"), juliet)
		r.follow(commandPage, "pushstore restore")
		assert.Contains(t, r.shell("pushstore list"), juliet)
	}
	r.eraseLog()
	r.assertServes()
}

func (r *recipe) testMove(t *testing.T) {
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	r.follow(operatorsPage, "pushstore backup")
	newNames := strings.NewReplacer("push", "push2", "xmpp", "xmpp2")
	r.create(newNames.Replace(commandsOf(t, operatorsPage, "CREATE ROLE")))
	assert.Empty(t, r.follow(operatorsPage, "pushstore migrate"))
	r.follow(operatorsPage, "pushstore restore")
	r.assertServes()
}

func (r *recipe) testEncryption(t *testing.T) {
	s := store(t, r.database)
	_, err := s.Enable(t.Context(), push.Registration{
		Account: juliet, Service: "push.example.net", Enabled: time.Now(),
		Options: []push.Field{{Var: "secret", Values: []string{secret}}},
	}, 0)
	require.NoError(t, err)
	filesWithSecret := func() string {
		return r.shell(fmt.Sprintf("psql -qU postgres -c CHECKPOINT; grep -rl %s %s/data/base || :",
			secret, r.server.Dir))
	}
	r.follow(commandPage, "pushstore key")
	require.NotEmpty(t, filesWithSecret())
	r.sql(r.database, commandsOf(t, commandPage, "VACUUM FULL"))
	assert.Empty(t, filesWithSecret())

	r.sql(r.database, "INSERT INTO push_kept VALUES ('', '"+juliet+"', 'lost', 'k1')")
	assert.Equal(t, "DELETE 1\n", r.sql(r.database, commandsOf(t, runbookPage, "DELETE FROM")))
}

func (r *recipe) testSearchPath(t *testing.T) {
	r.sql(r.adminURL, "CREATE SCHEMA other; GRANT USAGE, CREATE ON SCHEMA other TO xmpp")
	names := strings.NewReplacer("name", "xmpp", "schema", "other")
	r.sql(r.adminURL, names.Replace(commandsOf(t, storePage, "ALTER ROLE")))
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	assert.Contains(t, r.sql(r.database, "SELECT account FROM other.push_registrations"), juliet)
	r.assertServes()
}

func (r *recipe) testDumpOfTables(t *testing.T) {
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	r.shell(commandsOf(t, storePage, "pg_dump -t") + ` 'push_*' -f dump "$PUSH_DATABASE"`)
	r.shell(`psql -U postgres -c 'DROP DATABASE push WITH (FORCE)' -c 'DROP ROLE xmpp'`)
	r.create(commandsOf(t, operatorsPage, "CREATE ROLE"))
	r.shell(`psql -Xq -f dump "$PUSH_DATABASE"`)
	require.Len(t, r.warnings(), 1)
	assert.Empty(t, r.follow(storePage, "pushstore migrate"))
	r.assertServes()
}

// The changelog says what becomes of the triggers of 74a572c2.
func (r *recipe) testOldTriggers(t *testing.T) {
	dump, err := os.ReadFile("../../testdata/tables-74a572c2/postgres.sql")
	require.NoError(t, err)
	write(t, r.dir+"/dump", strings.ReplaceAll(string(dump), "public", "xmpp"))
	for _, replace := range []func(){
		func() { assert.Empty(t, r.warningsWith(nil), "a server's start") },
		func() { assert.Empty(t, r.follow(storePage, "pushstore migrate")) },
	} {
		r.shell(`psql -Xq -v ON_ERROR_STOP=1 -f dump "$PUSH_DATABASE"`)
		require.Len(t, r.warnings(), 1)
		_, err = command(t, "-database", r.adminURL, "migrate")
		require.ErrorContains(t, err, "in the schema xmpp")
		replace()
		assert.Empty(t, r.warnings())
		r.sql(r.adminURL, "DROP SCHEMA xmpp CASCADE; CREATE SCHEMA xmpp; "+
			"GRANT USAGE, CREATE ON SCHEMA xmpp TO xmpp")
	}
}

// The administrator takes over the server's tables, but not the triggers.
func (r *recipe) testNewOwner(t *testing.T) {
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	superuser := strings.Replace(r.adminURL, "admin@", "postgres@", 1)
	r.env = append(r.env, "PGOPTIONS=-c search_path=xmpp")
	for _, table := range []string{"registrations", "kept", "schema"} {
		r.sql(superuser, "ALTER TABLE push_"+table+" OWNER TO admin")
	}
	r.env = append(r.env, "PUSH_DATABASE="+superuser)
	r.follow(commandPage, "GRANT SELECT")
	r.assertServes()
}

// The server's role may not create tables, so an administrator does.
func (r *recipe) testAdministratorsTables(t *testing.T) {
	r.sql(r.adminURL, "REVOKE CREATE ON SCHEMA xmpp FROM xmpp")
	r.env = append(r.env, "PUSH_DATABASE="+r.adminURL)
	r.follow(commandPage, "GRANT SELECT")
	r.follow(commandPage, "migrate -index-tokens")
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	r.eraseLog()
	r.assertServes()
}

// The administrator creates the tables in a schema that the server may not use.
func (r *recipe) testClosedSchema(t *testing.T) {
	r.sql(r.adminURL, "REVOKE ALL ON SCHEMA xmpp FROM xmpp")
	r.env = append(r.env, "PUSH_DATABASE="+r.adminURL, "PGOPTIONS=-c search_path=xmpp")
	r.follow(commandPage, "GRANT SELECT")
	_, err := command(t, "-database", r.database, "list")
	require.Error(t, err)
	r.sql(r.adminURL, commandsOf(t, commandPage, "GRANT USAGE")+" xmpp TO xmpp")
	addDevice(t, store(t, r.database), juliet, "n1", 0)
	r.assertServes()
}

// eraseLog takes the README's step for the log of changes, which must then have
// lost its hashes and times.
func (m *move) eraseLog() {
	m.t.Helper()
	const count = `psql -At "$PUSH_DATABASE" ` +
		`-c 'SELECT count(*) FROM push_changes WHERE tag <> 0 OR enabled <> 0'`
	require.NotEqual(m.t, "0\n", m.shell(count))
	m.shell(commandsOf(m.t, commandPage, "UPDATE push_changes"))
	assert.Equal(m.t, "0\n", m.shell(count))
}
