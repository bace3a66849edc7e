package sqlstore

import (
	"context"
	"fmt"
)

// Reseal encrypts all rows that are not yet encrypted with the current key of
// Options.Keys, and returns the number of these rows. Call Reseal after a
// change of the current key. Reseal can be used while servers run.
//
// Rows that cannot be read are reported to Options.Corrupt and stay as they
// are. After encrypting all other rows, Reseal returns an error that wraps
// ErrCorrupt. Keep the old keys until Reseal returns no error.
//
// The replaced data stays in the database's files until the space is used
// again. If the old rows were not encrypted, run VACUUM on SQLite or VACUUM
// FULL on PostgreSQL. Files opened by sqlite.Open need no VACUUM. PostgreSQL's
// write-ahead log and backups keep the old data for longer.
func (s *Store) Reseal(ctx context.Context) (resealed int, err error) {
	unreadable := 0
	for p, err := range s.pages(ctx, "") {
		if err != nil {
			return resealed, fmt.Errorf("sqlstore: reseal: %w", err)
		}
		n, bad, err := s.resealPage(ctx, p)
		if err != nil {
			return resealed, fmt.Errorf("sqlstore: reseal: %w", err)
		}
		resealed += n
		unreadable += bad
	}
	n, bad, err := s.resealKept(ctx)
	resealed += n
	unreadable += bad
	if err != nil {
		return resealed, fmt.Errorf("sqlstore: reseal: %w", err)
	}
	if unreadable > 0 {
		return resealed, fmt.Errorf("%w: %d of them stay as they are", ErrCorrupt, unreadable)
	}
	return resealed, nil
}

func (s *Store) resealPage(ctx context.Context, p span) (resealed, unreadable int, err error) {
	const outdated = "key_id <> $7 AND (options IS NOT NULL OR wishes IS NOT NULL)"
	olds, err := s.readPage(ctx, p, outdated, s.sealer.current)
	if err != nil || len(olds) == 0 {
		return 0, 0, err
	}
	var news []secrets
	for _, old := range olds {
		r := old.Registration
		if err := s.sealer.unsealSecrets(old.secrets, &r); err != nil {
			s.reportCorrupt(&CorruptError{r.Account, r.Key, err})
			unreadable++
			news = append(news, old.secrets)
			continue
		}
		sec, err := s.sealer.sealSecrets(&r)
		if err != nil {
			return 0, 0, err
		}
		news = append(news, sec)
	}
	// The condition excludes rows that have changed in the meantime.
	query := fmt.Sprintf(`UPDATE {registrations}
		SET options = $1, wishes = $2, key_id = $3
		WHERE account = $4 AND service = $5 AND node = $6
		AND key_id = $7 AND options %[1]s $8 AND wishes %[1]s $9`, s.dialect.equalOrNull)
	resealed, err = writeWithResult(ctx, s, "", func(ctx context.Context, t *tx) (int, error) {
		changed := 0
		for i, old := range olds {
			if news[i].keyID == old.keyID {
				continue
			}
			n, err := t.exec(ctx, query, news[i].options, news[i].wishes, news[i].keyID,
				old.Account, old.Service, old.Node, old.keyID,
				old.options, old.wishes)
			if err != nil {
				return 0, err
			}
			changed += n
		}
		return changed, nil
	})
	return resealed, unreadable, err
}

// resealKept is the part of Reseal for pending notifications. It encrypts the
// rows of all owners, except for the Store's own, which have no account.
func (s *Store) resealKept(ctx context.Context) (resealed, unreadable int, err error) {
	const outdated = `(owner, account) > ($1, $2) AND key_id <> $3 AND account <> ''
		ORDER BY owner, account`
	rows := s.keptRows(ctx, outdated, func(last keptRow) []any {
		return []any{last.owner, last.account, s.sealer.current}
	})
	for r, err := range rows {
		if err != nil {
			return resealed, unreadable, err
		}
		state, err := s.sealer.unseal(r.state, r.keyID, "kept", r.owner, r.account)
		if err != nil {
			s.reportCorrupt(&CorruptError{Account: r.account, Err: err})
			unreadable++
			continue
		}
		reseal := func(ctx context.Context, t *tx) (int, error) {
			sealed := s.sealer.seal(state, "kept", r.owner, r.account)
			return t.exec(ctx, replaceKept,
				sealed, s.sealer.current, r.owner, r.account, r.keyID, r.state)
		}
		n, err := writeWithResult(ctx, s, r.account, reseal)
		if err != nil {
			return resealed, unreadable, err
		}
		resealed += n
	}
	return resealed, unreadable, nil
}
