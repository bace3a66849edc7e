package main

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/xmpp-push/push"
	"mellium.im/sasl"
)

// The accounts come from flags, so the server has to find out when one has
// ended. An account that is missing at a start keeps its data, because the
// operator may have forgotten its flag. If its name returns with another
// password, it has a new owner, who must get nothing of the old one. A password
// that changes without a start in between belongs to the same owner.

// ownerSchema is a step of the schema. It adds the accounts that have data.
const ownerSchema = `
CREATE TABLE owner (
	account TEXT NOT NULL PRIMARY KEY,
	salt    TEXT NOT NULL DEFAULT '',
	hash    BLOB, -- of the password; null if that is unknown
	missing INTEGER NOT NULL DEFAULT 0 -- set if the account was missing at a start
) WITHOUT ROWID;
INSERT INTO owner (account) SELECT account FROM message UNION SELECT account FROM session
	UNION SELECT account FROM contact UNION SELECT account FROM preference
	UNION SELECT account FROM pep_node UNION SELECT account FROM upload`

// checkOwners ends the old accounts of the names that have a new owner. It must
// be called before the data of the accounts is read.
func (s *Server) checkOwners() error {
	if !s.db.Durable {
		return nil
	}
	ended, err := s.findEndedAccounts()
	if err != nil {
		return err
	}
	if len(ended) > 0 {
		if err := s.endAccounts(ended); err != nil {
			return err
		}
	}
	for a := range s.allAccounts() {
		if s.cfg.DefaultAccounts { // their passwords say nothing about the owner
			s.db.Do("INSERT OR IGNORE INTO owner (account) VALUES (?)", a.jid)
		} else {
			salt := newID()
			s.db.Do("INSERT OR REPLACE INTO owner VALUES (?, ?, ?, 0)", a.jid, salt, a.hash(salt))
		}
	}
	return s.db.Settle()
}

// hash returns the hash of the account's password.
func (a *account) hash(salt string) []byte {
	return sasl.SCRAMSaltPassword(sha256.New, []byte(a.password), []byte(salt), scramRounds)
}

// findEndedAccounts returns the bare JIDs that have returned with another
// password. It also records which accounts are missing now.
func (s *Server) findEndedAccounts() ([]string, error) {
	var ended []string
	err := s.db.Read(func(scan func(...any) error) error {
		var bare, salt string
		var old []byte
		var missing bool
		if err := scan(&bare, &salt, &old, &missing); err != nil {
			return err
		}
		a := s.owner(bare)
		switch {
		case a == nil:
			s.db.Do("UPDATE owner SET missing = 1 WHERE account = ?", bare)
		case missing && !s.cfg.DefaultAccounts && !hmac.Equal(old, a.hash(salt)):
			ended = append(ended, bare)
		}
		return nil
	}, "SELECT account, salt, hash, missing FROM owner")
	return ended, err
}

// endAccounts removes all data of accounts. The operator may have mistyped a
// password, so endAccounts first makes a copy of the database.
func (s *Server) endAccounts(bares []string) error {
	backup, err := s.copyDatabase()
	if err != nil {
		return fmt.Errorf("copying the database: %w", err)
	}
	for _, bare := range bares {
		s.log.Warn("the name has a new owner, and its old data is removed",
			"account", bare, "copy", backup)
		if err := s.endAccount(bare); err != nil {
			return fmt.Errorf("removing %s: %w", bare, err)
		}
	}
	return nil
}

// copyDatabase copies the database to a new file, and returns its path.
func (s *Server) copyDatabase() (string, error) {
	file, err := os.CreateTemp(s.cfg.Data, "server.db."+time.Now().UTC().Format("20060102")+"-")
	if err != nil {
		return "", err
	}
	file.Close()
	path, err := filepath.Abs(file.Name())
	if err != nil {
		return "", err
	}
	return path, s.db.Read(nil, "VACUUM INTO ?", path)
}

// endAccount removes an account's push registrations and its other data.
func (s *Server) endAccount(bare string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := s.push.Handle(ctx, push.AccountRemoved{Account: bare}); err != nil {
		return err
	}
	return s.deleteData(bare)
}

// deleteData deletes an account's rows from each table that has the column
// "account". It also ends the trust that other accounts had in the account.
func (s *Server) deleteData(bare string) error {
	err := s.db.Read(func(scan func(...any) error) error {
		var owner, text string
		var c contact
		if err := scan(&owner, &text); err != nil {
			return err
		}
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			return err
		}
		s.db.Do("UPDATE contact SET json = ? WHERE account = ? AND jid = ?",
			toJSON(contact{Name: c.Name}), owner, bare)
		return nil
	}, "SELECT account, json FROM contact WHERE jid = ?", bare)
	if err != nil {
		return err
	}
	defer s.db.Whole()()
	s.db.Do("DELETE FROM queue WHERE session IN (SELECT id FROM session WHERE account = ?)", bare)
	return s.db.Read(func(scan func(...any) error) error {
		var table string
		if err := scan(&table); err != nil {
			return err
		}
		s.db.Do("DELETE FROM "+table+" WHERE account = ?", bare)
		return nil
	}, `SELECT t.name FROM sqlite_schema t, pragma_table_info(t.name) c
		WHERE t.type = 'table' AND c.name = 'account'`)
}
