package xmpp

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// upgrade moves the data of format 1, which is a single file of JSON, into db.
// If it is interrupted, the next start repeats it. A new server needs none of
// this.
func upgrade(db *sql.DB, file string) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var old struct {
		Accounts map[string]struct{ Archive []archived }
		Room     []archived
	}
	if err := json.Unmarshal(text, &old); err != nil {
		return fmt.Errorf("reading %s: %w", file, err)
	}
	archives := make(map[string][]archived) // by owner
	for address, account := range old.Accounts {
		archives[address] = account.Archive
	}
	for _, m := range old.Room {
		room := Bare(Parse(m.Message).From)
		archives[room] = append(archives[room], m)
	}

	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	_, err = tx.Exec(`INSERT OR IGNORE INTO accounts
		SELECT key, json_remove(value, '$.Archive') FROM json_each(?, '$.Accounts')`, string(text))
	if err != nil {
		return err
	}
	for owner, messages := range archives {
		for _, m := range messages {
			if _, err := tx.Exec(insert, m.row(owner, false)...); err != nil {
				return err
			}
		}
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	return os.Remove(file)
}
