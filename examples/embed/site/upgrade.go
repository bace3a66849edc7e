package site

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/xmpp-push/push/examples/embed/xmpp"
)

// upgrade moves the data of format 1, which is a single file of JSON, into db.
// If it is interrupted, the next start repeats it. A new server needs none of
// this.
func upgrade(db *sql.DB, file string) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var old struct {
		Accounts map[string]struct{ Archive []xmpp.Archived }
		Room     []xmpp.Archived
	}
	if err := json.Unmarshal(text, &old); err != nil {
		return fmt.Errorf("reading %s: %w", file, err)
	}
	rows := [][]any{}
	for address, account := range old.Accounts {
		for _, m := range account.Archive {
			rows = append(rows, row(address, m, false))
		}
	}
	for _, m := range old.Room {
		rows = append(rows, row(xmpp.Bare(xmpp.Parse(m.Message).From), m, false))
	}
	archive, _ := json.Marshal(rows) // each column can be marshalled
	_, err = db.Exec(`
		INSERT OR IGNORE INTO accounts
			SELECT key, json_remove(value, '$.Archive') FROM json_each(?1, '$.Accounts');
		INSERT OR IGNORE INTO archive
			SELECT NULL, value->>0, value->>1, value->>2, value->>3, value->>4, value->>5
			FROM json_each(?2)`, string(text), string(archive))
	if err != nil {
		return err
	}
	return os.Remove(file)
}
