package sqlstore_test

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
)

// TestStoredTables opens data that earlier commits have stored, with and
// without encryption, and compares every field. Each version of the tables that
// was on the main branch has its own folder, which must be kept
// (CONTRIBUTING.md).
func TestStoredTables(t *testing.T) {
	testenv.Samples(t, "tables", writeStoredTables, func(t *testing.T, dir string) {
		isVersion1 := filepath.Base(dir) == "tables-1"
		want := tables1()
		if !isVersion1 {
			want = append(want, tables2()...)
		}
		backends(t, func(t *testing.T, d database) {
			d.fill(t, dir)
			s := d.open(t, &sqlstore.Options{
				Keys: keyring("k1", "k1"), CacheSize: -1,
				Corrupt: func(err *sqlstore.CorruptError) { t.Error(err) },
			})
			for _, sealed := range []string{"", "sealed-"} {
				accounts := make(map[string][]push.Registration)
				for _, r := range want {
					r.Account = sealed + r.Account
					accounts[r.Account] = append(accounts[r.Account], r)
				}
				for account, want := range accounts {
					got := mustList(t, s, account)
					if len(got) != len(want) {
						t.Errorf("%s has %d registrations, want %d", account, len(got),
							len(want))
						continue
					}
					order := func(a, b push.Registration) int { return a.Key.Compare(b.Key) }
					slices.SortFunc(got, order)
					slices.SortFunc(want, order)
					for i := range want {
						if !reflect.DeepEqual(got[i], want[i]) {
							t.Errorf("got  %+v\nwant %+v", got[i], want[i])
						}
					}
				}
			}
			checkLogGoesOn(t, d, s)
			if isVersion1 {
				return // this version did not store pending notifications
			}
			var kept []push.Kept
			for k, err := range s.Kept(ctx) {
				require.NoError(t, err)
				kept = append(kept, k)
			}
			if want := []push.Kept{kept2()}; !reflect.DeepEqual(kept, want) {
				t.Errorf("Kept returned %q, want %q", kept, want)
			}
		})
	})
}

// checkLogGoesOn checks that the Store reports a deletion by another program,
// and none of the changes that a sample's log already has.
func checkLogGoesOn(t *testing.T, d database, s *sqlstore.Store) {
	t.Helper()
	_, cursor, err := s.Changes(ctx, "")
	require.NoError(t, err)
	d.exec(t, "DELETE FROM "+d.table()+" WHERE account = 'juliet@example.com' AND node = 'gone'")
	entries, _, err := s.Changes(ctx, cursor)
	require.NoError(t, err)
	require.Equal(t, []push.FeedEntry{{Tag: push.FeedTag("juliet@example.com")}}, entries)
}

// fill copies the stored data of a folder into an empty database.
func (d database) fill(t *testing.T, folder string) {
	t.Helper()
	if d.serverOrNil == nil {
		data, err := os.ReadFile(filepath.Join(folder, "sqlite.db"))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(d.where, data, 0o600))
		return
	}
	dump, err := os.ReadFile(filepath.Join(folder, "postgres.sql"))
	require.NoError(t, err)
	var statements strings.Builder
	for line := range strings.Lines(string(dump)) {
		// Skip commands for psql and settings of its session.
		if !strings.HasPrefix(line, `\`) && !strings.HasPrefix(line, "SET ") &&
			!strings.Contains(line, "set_config") {
			statements.WriteString(strings.ReplaceAll(line, "push_", d.prefix))
		}
	}
	_, err = d.handle(t).Exec(statements.String())
	require.NoError(t, err)
}
