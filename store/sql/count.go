package sqlstore

import (
	"context"
	"fmt"

	"github.com/xmpp-push/push"
)

// Count returns the number of registrations in each state. Each call reads the
// whole table. For metrics, call Count about once a minute.
func (s *Store) Count(ctx context.Context) (c push.RegistrationCounts, err error) {
	err = s.retry(ctx, func() error {
		return s.db.QueryRowContext(ctx, s.fillTables(`SELECT
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals = 0 AND succeeded <> 0),
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals = 0 AND succeeded = 0),
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals > 0),
	count(*) FILTER (WHERE disabled <> 0)
FROM {registrations}`)).Scan(&c.Enabled, &c.Untried, &c.Failing, &c.Disabled)
	})
	if err != nil {
		return c, fmt.Errorf("sqlstore: count: %w", err)
	}
	return c, nil
}
