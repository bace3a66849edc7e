package sqlstore

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"time"
)

// ErrNewerSchema is returned by Open if a newer release has upgraded the
// tables. Run that release on all nodes, or restore a backup.
var ErrNewerSchema = errors.New(
	"sqlstore: the database has a newer schema than this release knows")

// ErrOlderSchema is returned by Open with Options.KeepSchema if the tables are
// missing, were made by an older release, or lack the index that
// Options.IndexTokens asks for.
var ErrOlderSchema = errors.New("sqlstore: the database has no tables of this release")

// migrations holds the upgrades of the tables for each dialect, in the order of
// their names. A released file must not change. There are no downgrades.
//
//go:embed migrations
var migrations embed.FS

// setUp upgrades the tables, prepares statements, and checks the database.
func (s *Store) setUp(ctx context.Context) error {
	created, err := migrate(ctx, s.db, s.dialect, s.options.Prefix, migrations,
		s.options.KeepSchema)
	if err != nil {
		return err
	}
	if s.options.IndexTokens {
		if err := s.indexTokens(ctx); err != nil {
			return err
		}
	}
	if s.dialect.name == postgresDialect.name {
		if err := s.checkPostgres(ctx, created); err != nil {
			return err
		}
		return s.checkPooler(ctx)
	}
	s.prepared = make(map[string]*sql.Stmt)
	for _, query := range frequentStatements {
		s.prepared[query], err = s.db.PrepareContext(ctx, s.fillTables(query))
		if err != nil {
			return err
		}
	}
	return nil
}

// explainOpenError returns the error of Open, with the remedy if one is known.
func (s *Store) explainOpenError(ctx context.Context, err error) error {
	if isWrongDialect(err) {
		return fmt.Errorf("sqlstore: the database does not fit the Dialect %s "+
			"that was passed to Open: %w", s.dialect.name, err)
	}
	isForbidden := sqlState(err) == "42501" // insufficient_privilege
	lacksSchema := sqlState(err) == "3F000" // no schema to create tables in
	if isForbidden || lacksSchema || errors.Is(err, ErrOlderSchema) {
		if advice := s.explainHiddenTables(ctx); advice != "" {
			return fmt.Errorf("sqlstore: open: %w; %s", err, advice)
		}
	}
	if isForbidden {
		return fmt.Errorf("sqlstore: open: %w; as an administrator, run `%s` and %s",
			err, s.migrateCommand(), s.grantStatement("ROLE"))
	}
	if lacksSchema {
		return fmt.Errorf("sqlstore: open: %w; the schema in search_path must exist, and needs "+
			"`GRANT USAGE ON SCHEMA name TO ROLE`; as an administrator, also run `%s` and %s",
			err, s.migrateCommand(), s.grantStatement("ROLE"))
	}
	// SQLite cannot read a file in WAL mode before it has made a second file
	// with an index (SQLITE_IOERR_SHMSIZE).
	if strings.Contains(err.Error(), "disk I/O error (4874)") {
		return fmt.Errorf("sqlstore: open: %w; the disk is probably full, "+
			"and SQLite needs 32 kB on it even for reading", err)
	}
	return fmt.Errorf("sqlstore: open: %w", err)
}

// findHiddenTables is the query of explainHiddenTables. $1 is a table's name.
const findHiddenTables = `SELECT relnamespace::regnamespace::text, quote_ident(current_user)
	FROM pg_catalog.pg_class WHERE relname = $1::text AND relkind IN ('r', 'p')
	AND has_table_privilege(oid, 'SELECT') AND to_regclass($1::text) IS NULL ORDER BY 1`

// explainHiddenTables returns advice for a role that has rights to tables, but
// does not see them. Otherwise it returns "". PostgreSQL silently skips a
// schema in search_path if the role lacks the right USAGE for it.
func (s *Store) explainHiddenTables(ctx context.Context) string {
	if s.dialect.name != postgresDialect.name {
		return ""
	}
	var schema, role string
	row := s.db.QueryRowContext(ctx, findHiddenTables, s.options.Prefix+"registrations")
	if err := row.Scan(&schema, &role); err != nil {
		return ""
	}
	return fmt.Sprintf("the role does not see the tables in the schema %[1]s; to use them, put "+
		"that schema into search_path, and as an administrator run "+
		"`GRANT USAGE ON SCHEMA %[1]s TO %[2]s`", schema, role)
}

// migrateCommand returns the command that prepares the tables for s.
func (s *Store) migrateCommand() string {
	if s.options.IndexTokens {
		return "pushstore migrate -index-tokens"
	}
	return "pushstore migrate"
}

// grantStatement returns the statement that lets a role use the tables.
func (s *Store) grantStatement(role string) string {
	return fmt.Sprintf("`GRANT SELECT, INSERT, UPDATE, DELETE "+
		"ON %[1]sregistrations, %[1]skept, %[1]sschema TO %[2]s`", s.options.Prefix, role)
}

// warn logs a fault of the setup that does not keep the Store from starting.
func warn(format string, args ...any) { slog.Warn("sqlstore: " + fmt.Sprintf(format, args...)) }

// describePostgres is the query of checkPostgres. $1 is the prefix.
const describePostgres = `SELECT getdatabaseencoding(), pg_client_encoding(),
	quote_ident(current_user),
	(SELECT bool_and(has_table_privilege($1::text || name, privilege))
		FROM unnest(ARRAY['registrations', 'kept']) AS name,
		unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege),
	(SELECT coalesce(string_agg(relnamespace::regnamespace::text, ', '), '')
		FROM pg_catalog.pg_class WHERE relname = $1::text || 'registrations'
		AND relkind IN ('r', 'p') AND NOT pg_table_is_visible(oid)),
	EXISTS (SELECT FROM pg_catalog.pg_description
		WHERE objoid = to_regclass($1::text || 'registrations')
		AND description = 'client_encoding=UTF8')`

// checkPostgres sets s.lacksCharacters, and warns of settings with which the
// Store does not work as intended. created is set if the tables are new.
func (s *Store) checkPostgres(ctx context.Context, created bool) error {
	var encoding, clientEncoding, role, otherSchemas string
	var mayChange bool
	var converted bool // see Dialect.markConverted
	row := s.db.QueryRowContext(ctx, describePostgres, s.options.Prefix)
	err := row.Scan(&encoding, &clientEncoding, &role, &mayChange, &otherSchemas, &converted)
	if err != nil {
		return err
	}
	s.lacksCharacters = encoding != "UTF8"
	switch {
	case clientEncoding == "UTF8" || encoding == "SQL_ASCII":
	case converted:
		warn("the connection uses %s, but the tables were made for connections in UTF8, so names "+
			"beyond ASCII are garbled; add client_encoding=UTF8 to the URL", clientEncoding)
	default:
		warn("texts are stored as if they were in %s, so other programs see names beyond ASCII "+
			"garbled; move the data to a database in UTF8 with `pushstore backup` and "+
			"`pushstore restore`", clientEncoding)
	}
	if !mayChange && !s.options.KeepSchema { // a program that inspects needs only SELECT
		warn("the role %s lacks rights to the tables; as an administrator, run %s",
			role, s.grantStatement(role))
	}
	if created && otherSchemas != "" {
		warn("new tables were created, although the schema %s already has tables with the "+
			"prefix %q; to use those, set search_path, and GRANT USAGE on that schema",
			otherSchemas, s.options.Prefix)
	}
	_, err = s.db.ExecContext(ctx, "SELECT $1::text, $2::text", s.options.Owner, s.sealer.current)
	if isCharacterError(err) {
		warn("changes will fail, because the database cannot store the characters of "+
			"Options.Owner or Options.Keys.Current: %v", err)
		return nil
	}
	return err
}

// checkPooler runs the same query on two connections, and returns the error if
// a pooler confuses their prepared statements. A pooler that is busy with other
// clients can pass this check. Other errors are ignored, because the Store can
// work with a single connection.
func (s *Store) checkPooler(ctx context.Context) error {
	if s.db.Stats().MaxOpenConnections == 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for range 2 {
		conn, err := s.db.Conn(ctx)
		if err != nil {
			break
		}
		defer conn.Close() // only then, so that the next connection is another one
		_, err = conn.ExecContext(ctx, "SELECT $1::text", "sqlstore")
		if isPoolerError(err) {
			return err
		}
	}
	return nil
}

// migrate upgrades the tables if necessary. If several nodes start at the same
// time, only one of them upgrades the tables. If the tables are up to date,
// migrate only reads, so the node needs no right to create tables. If
// keepSchema is set, migrate returns ErrOlderSchema instead of upgrading.
// created reports whether there were no tables before.
func migrate(ctx context.Context, db *sql.DB, d *Dialect, prefix string, files fs.FS,
	keepSchema bool) (created bool, err error) {
	steps, err := fs.Glob(files, "migrations/"+d.name+"/*.sql")
	if err != nil {
		return false, err
	}
	conn, err := db.Conn(ctx)
	if err != nil {
		return false, err
	}
	defer func() { release(conn, err) }()

	version, err := schemaVersion(ctx, conn, d, prefix, len(steps))
	if err != nil || version == len(steps) {
		return false, err
	}
	if keepSchema && version == 0 {
		return false, fmt.Errorf("%w: there are none with the prefix %q; check the name of the "+
			"database and the prefix, or for a new server run `pushstore migrate`",
			ErrOlderSchema, prefix)
	}
	if keepSchema {
		return false, fmt.Errorf("%w: the tables with the prefix %q have version %d, "+
			"and this release needs version %d; "+
			"run `pushstore migrate` to upgrade them", ErrOlderSchema, prefix, version, len(steps))
	}
	if _, err := conn.ExecContext(ctx, d.beginUpgrade); err != nil {
		return false, err
	}
	done := false
	defer func() {
		if !done {
			_, _ = conn.ExecContext(context.WithoutCancel(ctx), "ROLLBACK")
		}
	}()
	if d.lockUpgrade != "" {
		if _, err := conn.ExecContext(ctx, fillPrefix(d.lockUpgrade, prefix)); err != nil {
			return false, err
		}
	}
	// Another node may have upgraded the tables in the meantime.
	if version, err = schemaVersion(ctx, conn, d, prefix, len(steps)); err != nil {
		return false, err
	}
	if err := upgrade(ctx, conn, d, prefix, files, steps, version); err != nil {
		return false, err
	}
	_, err = conn.ExecContext(ctx, "COMMIT")
	done = err == nil
	return version == 0, err
}

// upgrade runs the steps that tables of the given version lack. conn must be in
// a transaction.
func upgrade(ctx context.Context, conn *sql.Conn, d *Dialect, prefix string, files fs.FS,
	steps []string, version int) error {
	if version == len(steps) {
		return nil
	}
	run := func(statements string) error {
		_, err := conn.ExecContext(ctx, fillPrefix(statements, prefix))
		return err
	}
	if version == 0 {
		err := run("CREATE TABLE IF NOT EXISTS {prefix}schema (version BIGINT NOT NULL)")
		if err != nil {
			return err
		}
		if err := run("INSERT INTO {prefix}schema (version) VALUES (0)"); err != nil {
			return err
		}
	}
	for _, step := range steps[version:] {
		statements, err := fs.ReadFile(files, step)
		if err != nil {
			return err
		}
		if err := run(string(statements)); err != nil {
			return fmt.Errorf("%s: %w", step, explainNameConflict(err, prefix))
		}
	}
	if version == 0 && d.markConverted != "" {
		if err := run(d.markConverted); err != nil {
			return err
		}
	}
	if d.allowVersionUpdate != "" {
		if err := run(d.allowVersionUpdate); err != nil {
			return err
		}
	}
	return run(fmt.Sprintf("UPDATE {prefix}schema SET version = %d", len(steps)))
}

func fillPrefix(statements, prefix string) string {
	return strings.ReplaceAll(statements, "{prefix}", prefix)
}

// schemaVersion returns the version of the tables, or 0 if there are none. It
// returns ErrNewerSchema if the version is higher than maxVersion, the latest
// version that this release supports.
func schemaVersion(ctx context.Context, conn *sql.Conn, d *Dialect, prefix string,
	maxVersion int) (version int, err error) {
	tables := 0
	err = conn.QueryRowContext(ctx, d.hasTable, prefix+"schema").Scan(&tables)
	if err != nil || tables == 0 {
		return 0, err
	}
	err = conn.QueryRowContext(ctx, "SELECT version FROM "+prefix+"schema").Scan(&version)
	if err != nil {
		return 0, explainNameConflict(err, prefix)
	}
	if version > maxVersion {
		return 0, fmt.Errorf("%w: it has version %d, "+
			"and this release supports up to version %d; start a newer release, "+
			"or set Options.Prefix if table %sschema belongs to another program",
			ErrNewerSchema, version, maxVersion, prefix)
	}
	return version, nil
}

// explainNameConflict adds an explanation to errors that occur if another
// program has a table with the same name. It returns other errors unchanged.
func explainNameConflict(err error, prefix string) error {
	taken := errors.Is(err, sql.ErrNoRows)
	switch sqlState(err) {
	case "42P07", "42703": // duplicate_table, undefined_column
		taken = true
	case "": // SQLite's drivers have no common error type
		text := err.Error()
		taken = taken || strings.Contains(text, "already exists") ||
			strings.Contains(text, "no such column")
	}
	if !taken {
		return err
	}
	return fmt.Errorf("%w: another program has a table whose name begins with %q; "+
		"set Options.Prefix to a prefix that no other table has", err, prefix)
}
