package site

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/xmpp-push/push/store/sql/sqlite"
)

// A Database has the server's accounts and its archive. If one of its methods
// succeeds, the change is on the disk. If it fails, nothing has changed.
type Database struct{ db *sql.DB }

const schema = `
	PRAGMA busy_timeout = 10000; -- the operator may be deleting old messages
	PRAGMA user_version = 2;     -- the format; upgrade reads the first one
	CREATE TABLE IF NOT EXISTS accounts (
		address TEXT PRIMARY KEY,  -- the bare JID
		data    TEXT NOT NULL);    -- in JSON
	CREATE TABLE IF NOT EXISTS archive (
		number  INTEGER PRIMARY KEY,
		owner   TEXT NOT NULL,     -- the bare JID of the account or the room
		contact TEXT NOT NULL,     -- the bare JID of the other party
		id      TEXT NOT NULL UNIQUE,
		time    INTEGER NOT NULL,  -- in milliseconds since 1970
		message TEXT NOT NULL,
		waits   BOOLEAN NOT NULL); -- set until a client confirms the message
	CREATE INDEX IF NOT EXISTS by_owner ON archive (owner);
	CREATE INDEX IF NOT EXISTS waiting ON archive (owner) WHERE waits;`

// OpenDatabase opens the database in the folder dir, and creates its file if
// necessary. The caller must close it.
func OpenDatabase(dir string) (*Database, error) {
	file := filepath.Join(dir, "server.db")
	db, err := sqlite.Open(file)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // busy_timeout applies to one connection
	_, err = db.Exec(schema)
	if err == nil {
		err = upgrade(db, filepath.Join(dir, "server.json"))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("opening %s: %w", file, err), db.Close())
	}
	return &Database{db}, nil
}

// Close closes the database.
func (d *Database) Close() error { return d.db.Close() }

// Load reads all accounts into a map, by bare JID.
func (d *Database) Load[A any](accounts *map[string]*A) error {
	var text []byte
	row := d.db.QueryRow(`SELECT json_group_object(address, json(data)) FROM accounts`)
	if err := row.Scan(&text); err != nil {
		return fmt.Errorf("reading the accounts: %w", err)
	}
	return json.Unmarshal(text, accounts)
}

// Save adds or replaces an account. If that is unchanged, Save writes nothing,
// and so succeeds even with a full disk.
func (d *Database) Save(address string, account any) error {
	text, err := json.Marshal(account)
	if err != nil {
		return err
	}
	_, err = d.db.Exec(`INSERT INTO accounts VALUES (?1, ?2)
		ON CONFLICT DO UPDATE SET data = ?2 WHERE data != ?2`, address, string(text))
	return err
}
