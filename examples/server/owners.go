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

	"mellium.im/sasl"

	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// This file handles accounts that have a new owner or a new password.
//
// The accounts come from flags, so the server has to find out when one has
// ended. An account that is missing at a start keeps its data, because the
// operator may have forgotten its flag. If its name returns with another
// password, it has a new owner, who must get nothing of the old one. A password
// that changes without a start in between belongs to the same owner, who may
// have lost a phone.

// checkOwners ends the old accounts of the names that have a new owner, and
// signs out the accounts that have a new password. It must be called before the
// data of the accounts is read.
func (s *Server) checkOwners() error {
	if !s.db.Durable {
		return nil
	}
	ended, changed, err := s.compareOwners()
	if err != nil {
		return err
	}
	// The new hashes are stored last, so the next start repeats what has failed.
	for _, bare := range changed {
		if err := s.changePassword(bare); err != nil {
			return err
		}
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

// compareOwners returns the bare JIDs that have returned with another password,
// and those that have changed theirs. It also records which accounts are
// missing now.
func (s *Server) compareOwners() (ended, changed []string, err error) {
	var bare, salt string
	var old []byte
	var missing bool
	err = s.db.Read([]any{&bare, &salt, &old, &missing}, func() error {
		a := s.account(bare)
		switch {
		case a == nil:
			s.db.Do("UPDATE owner SET missing = 1 WHERE account = ?", bare)
		case s.cfg.DefaultAccounts || hmac.Equal(old, a.hash(salt)):
			// The password is the same, or says nothing about the owner.
		case missing:
			ended = append(ended, bare)
		case len(old) > 0: // otherwise the last password is unknown
			changed = append(changed, bare)
		}
		return nil
	}, "SELECT account, salt, hash, missing FROM owner")
	return ended, changed, err
}

// changePassword removes the devices of an account that has a new password, and
// lets its stored sessions end.
func (s *Server) changePassword(bare string) error {
	// Each node notices the change at its own start. It would remove the
	// devices that have used the new password on other nodes by then.
	if s.cluster != nil {
		s.log.Warn("the password has changed, but a cluster keeps the account's devices; "+
			"switch a lost phone off in the inspector", "account", bare)
		return nil
	}
	s.log.Warn("the password has changed, so all devices must enable push again", "account", bare)
	// An app that resumed its session would not enable push.
	s.db.Do("UPDATE session SET resume = '' WHERE account = ?", bare)
	return s.signOut(bare)
}

// signOut removes the devices of an account. The operator may have mistyped a
// password, so signOut first copies them.
func (s *Server) signOut(bare string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	backup, err := s.copyDevices(ctx, bare)
	if err != nil {
		return fmt.Errorf("copying the devices of %s: %w", bare, err)
	}
	if backup != "" {
		s.log.Warn("the account's devices are removed; pushstore restore brings them back",
			"account", bare, "copy", backup)
	}
	if err := s.push.SignOut(ctx, bare); err != nil {
		return fmt.Errorf("signing out %s: %w", bare, err)
	}
	return nil
}

// undoPrefix makes "pushstore restore" add the devices of a file, and keep all
// others.
const undoPrefix = "pushstore_undo_"

// copyDevices copies the registrations of an account to a new file, and returns
// its path. It returns "" if the Store has none, or is not used.
func (s *Server) copyDevices(ctx context.Context, bare string) (string, error) {
	if s.cfg.Store == nil || s.cluster != nil {
		return "", nil
	}
	devices, err := s.cfg.Store.List(ctx, bare)
	if err != nil || len(devices) == 0 {
		return "", err
	}
	path, err := s.createCopy("push.db")
	if err != nil {
		return "", err
	}
	db, err := sqlite.Open(path)
	if err != nil {
		return "", err
	}
	defer db.Close()
	options := &sqlstore.Options{Prefix: undoPrefix, IgnoreTriggers: true}
	saved, err := sqlstore.Open(ctx, db, sqlstore.SQLite, options)
	if err != nil {
		return "", err
	}
	return path, saved.Import(ctx, devices)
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
		if err := s.signOut(bare); err != nil {
			return err
		}
		if err := s.deleteData(bare); err != nil {
			return fmt.Errorf("removing %s: %w", bare, err)
		}
	}
	return nil
}

// copyDatabase copies the database to a new file, and returns its path.
func (s *Server) copyDatabase() (string, error) {
	path, err := s.createCopy("server.db")
	if err != nil {
		return "", err
	}
	return path, s.db.ReadValue(nil, "VACUUM INTO ?", path)
}

// createCopy creates an empty file for a copy, and returns its path. If the
// copy then fails, the file stays, and the server does not start.
func (s *Server) createCopy(name string) (string, error) {
	file, err := os.CreateTemp(s.cfg.Data, name+"."+time.Now().UTC().Format("20060102")+"-")
	if err != nil {
		return "", err
	}
	file.Close()
	return filepath.Abs(file.Name())
}

// deleteData deletes an account's rows from each table that has the column
// "account". It also ends the trust that other accounts had in the account.
func (s *Server) deleteData(bare string) error {
	var owner, text string
	err := s.db.Read([]any{&owner, &text}, func() error {
		var c contact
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
	var table string
	return s.db.Read([]any{&table}, func() error {
		s.db.Do("DELETE FROM "+table+" WHERE account = ?", bare)
		return nil
	}, `SELECT t.name FROM sqlite_schema t, pragma_table_info(t.name) c
		WHERE t.type = 'table' AND c.name = 'account'`)
}
