package sqlstore

import (
	"context"
	"errors"
	"fmt"

	"github.com/xmpp-push/push"
)

// This file finds the accounts that have a device token.
//
// The index for that is not a migration, because older releases refuse tables
// of a higher version, and most servers do not need the index.

// Holders returns the accounts that have a registration with the key k, even a
// disabled or unreadable one. It is for Config.Holders of package ownapp, and
// does not use the cache.
//
// Without Options.IndexTokens, Holders returns an error that wraps
// errors.ErrUnsupported.
func (s *Store) Holders(ctx context.Context, k push.Key) (accounts []string, err error) {
	if !s.options.IndexTokens {
		return nil, fmt.Errorf("sqlstore: Holders needs Options.IndexTokens: %w",
			errors.ErrUnsupported)
	}
	values := func(account *string) []any { return []any{account} }
	accounts, err = queryAll(ctx, s, values, selectHolders, k.Node, k.Service)
	if isCharacterError(err) {
		return nil, nil // the database cannot contain such a key
	}
	if err != nil {
		return nil, fmt.Errorf("sqlstore: list the holders of a token: %w", err)
	}
	return accounts, nil
}

const selectHolders = "SELECT account FROM {registrations} " +
	"WHERE node = $1 AND service = $2 ORDER BY account"

// indexTokens creates the index for Holders. If the index exists, indexTokens
// only reads, so the role need not own the table.
func (s *Store) indexTokens(ctx context.Context) (err error) {
	var indexes int
	table := s.options.Prefix + "registrations"
	row := s.db.QueryRowContext(ctx, s.dialect.hasIndex, table+"_token", table)
	if err := row.Scan(&indexes); err != nil {
		return err
	}
	if indexes > 0 {
		return nil
	}
	if s.options.KeepSchema {
		return fmt.Errorf("%w: the index for Options.IndexTokens is missing; run `%s`",
			ErrOlderSchema, s.migrateCommand())
	}
	t, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer func() { t.close(err) }()
	if err := s.allowBulk(ctx, t.Tx); err != nil {
		return err
	}
	// In PostgreSQL, IF NOT EXISTS does not see an index that another node is
	// still building.
	if err := t.runScript(ctx, s.dialect.lockUpgrade); err != nil {
		return err
	}
	if err := t.runScript(ctx, createTokenIndex); err != nil {
		return err
	}
	return t.Commit()
}

// createTokenIndex creates the index of Options.IndexTokens. The index has all
// columns of the primary key. PostgreSQL may choose it to find a single row,
// and that must stay fast even if many accounts have the same node.
const createTokenIndex = "CREATE INDEX IF NOT EXISTS {prefix}registrations_token " +
	"ON {prefix}registrations (node, service, account)"
