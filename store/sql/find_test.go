package sqlstore_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFindNodes(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		for i, node := range []string{"7c1d0f-9e21", "7C1D0F-9E21", "7c1d0f-0000", "Ä%_", "21"} {
			mustEnable(t, s, registration(account(i), node, 0), 5)
		}
		find := func(prefix, suffix string, limit int) (accounts []string) {
			rs, err := s.FindNodes(ctx, prefix, suffix, limit)
			require.NoError(t, err)
			for _, r := range rs {
				accounts = append(accounts, r.Account)
			}
			return accounts
		}
		both := []string{account(0), account(1)}
		assert.ElementsMatch(t, both, find("7c1d0f", "9E21", 9))
		assert.ElementsMatch(t, both, find("7c1d0f-9e21", "7c1d0f-9e21", 9))
		assert.ElementsMatch(t, both, find("", "9e21", 9))
		assert.Len(t, find("7c1d0f", "", 9), 3)
		assert.Len(t, find("7c1d0f", "", 2), 2)
		assert.Equal(t, []string{account(3)}, find("Ä", "%_", 9))
		assert.Empty(t, find("%", "", 9))
		assert.Empty(t, find("a\x00", "\xff", 9))
	})
}
