package sqlstore_test

import (
	"slices"
	"testing"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

func TestDisabled(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.fast().open(t, nil)
		if rs, err := s.Disabled(ctx, 10); err != nil || len(rs) > 0 {
			t.Fatalf("Disabled of an empty store: %v, %v", rs, err)
		}
		populate(t, s, 300)
		var want []push.Registration
		for r, err := range s.All(ctx, sqlstore.Filter{Disabled: true}) {
			if err != nil {
				t.Fatal(err)
			}
			want = append(want, r)
		}
		slices.SortStableFunc(want, func(a, b push.Registration) int {
			return b.Health.Disabled.Compare(a.Health.Disabled)
		})
		same := func(a, b push.Registration) bool {
			return a.Account == b.Account && a.Key == b.Key && a.Health == b.Health &&
				a.Client == b.Client
		}
		for _, limit := range []int{1000, 3, 0, -1} {
			got, err := s.Disabled(ctx, limit)
			if n := max(min(limit, len(want)), 0); err != nil || len(want) < 3 ||
				!slices.EqualFunc(got, want[:n], same) {
				t.Errorf("Disabled(%d) = %v, %v, want %v", limit, got, err, want[:n])
			}
		}
	})
}
