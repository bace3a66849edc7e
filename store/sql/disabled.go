package sqlstore

import (
	"context"
	"fmt"

	"github.com/xmpp-push/push"
)

var _ push.DisabledLister = (*Store)(nil)

// Disabled implements push.DisabledLister. Each call reads the whole table.
func (s *Store) Disabled(ctx context.Context, limit int) (rs []push.Registration, err error) {
	query := s.fillTables("SELECT " + columns + ` FROM {registrations} WHERE disabled <> 0
		ORDER BY disabled DESC, account, service, node LIMIT $1`)
	err = s.retry(ctx, func() error {
		rows, err := s.db.QueryContext(ctx, query, max(limit, 0))
		if err != nil {
			return err
		}
		records, err := scan(rows)
		rs = make([]push.Registration, len(records))
		for i := range records {
			rs[i] = records[i].Registration
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("sqlstore: list disabled registrations: %w", err)
	}
	return rs, nil
}
