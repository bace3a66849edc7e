package sqlstore

import (
	"context"
	"fmt"

	"github.com/xmpp-push/push"
)

var _ push.Reviver = (*Store)(nil)

// Revive implements push.Reviver. It changes the rows page by page and can be
// used while servers run. Other nodes are notified in the same way as after a
// change by an Engine.
func (s *Store) Revive(ctx context.Context, r push.Revival) (accounts []string, err error) {
	statement := `UPDATE {registrations}
		SET errors = 0, refusals = 0, failing = 0, disabled = 0, cause = ''
		WHERE disabled <> 0 AND disabled >= $7 AND service = $8 AND ` + inSpan
	args := []any{nanos(r.Since), r.Service}
	if r.Cause != "" {
		statement += " AND cause = $9"
		args = append(args, r.Cause)
	}
	for changed, err := range s.changePages(ctx, "", statement, args...) {
		for _, c := range changed {
			// The rows are ordered by account.
			if len(accounts) == 0 || accounts[len(accounts)-1] != c.account {
				accounts = append(accounts, c.account)
			}
		}
		if err != nil {
			return accounts, fmt.Errorf("sqlstore: revive: %w", err)
		}
	}
	return accounts, nil
}
