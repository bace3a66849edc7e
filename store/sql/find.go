package sqlstore

import (
	"context"
	"fmt"
	"strings"

	"github.com/xmpp-push/push"
)

// This file finds devices by the ends of their tokens, for operators.

var _ push.NodeFinder = (*Store)(nil)

// FindNodes implements push.NodeFinder. Each call can read the whole table.
func (s *Store) FindNodes(ctx context.Context, prefix, suffix string,
	limit int) (rs []push.Registration, err error) {
	const query = "SELECT " + columns + ` FROM {registrations}
		WHERE lower(substr(node, 1, length($1))) = $1
		AND lower(substr(node, length(node) - length($2) + 1)) = $2 LIMIT $3`
	rs, err = s.queryRegistrations(ctx, query,
		strings.Map(lowerASCII, prefix), strings.Map(lowerASCII, suffix), max(limit, 0))
	if isCharacterError(err) {
		return nil, nil // the database cannot contain such a node
	}
	if err != nil {
		return nil, fmt.Errorf("sqlstore: find a token: %w", err)
	}
	return rs, nil
}

// lowerASCII converts a letter as the SQL function lower does in SQLite, and in
// PostgreSQL with the collation "C".
func lowerASCII(r rune) rune {
	if 'A' <= r && r <= 'Z' {
		return r - 'A' + 'a'
	}
	return r
}
