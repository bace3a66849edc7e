package seen

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/base/unixtime"
)

// TestMemory compares a Memory with a list, while entries are added, removed
// and expire. The number of entries is sometimes large enough for an index.
func TestMemory(t *testing.T) {
	const hashes = 4 * maxLinear
	const maxAge = 5 * maxLinear * time.Second
	for seed := range uint64(12) {
		r := rand.New(rand.NewPCG(seed, 0))
		var m Memory
		var model []Stanza
		now := time.Unix(1e9, 0)
		limit := 1 + r.IntN(3*maxLinear)
		find := func(h uint64) int {
			return slices.IndexFunc(model, func(s Stanza) bool { return s.Hash == h })
		}
		for step := range 12 * maxLinear {
			h := uint64(1+r.IntN(hashes)) << 3
			switch r.IntN(8) {
			case 0:
				now = now.Add(time.Duration(r.IntN(20)) * time.Second)
				if r.IntN(200) == 0 {
					now = now.Add(maxAge * 3 / 4)
				}
			case 1:
				m.Forget(h)
				if i := find(h); i >= 0 {
					model = slices.Delete(model, i, i+1)
				}
			case 2:
				counted := int32(0)
				for len(model) > 0 && now.Sub(time.Unix(int64(model[0].At), 0)) > maxAge {
					counted += int32(model[0].Flags & Unread)
					model = model[1:]
				}
				require.Equal(t, counted, m.Prune(now, maxAge),
					"Prune returned a wrong number of counted entries")
			default:
				if find(h) >= 0 {
					continue
				}
				flags := Flags(h >> 3 & 7)
				model = append(model, Stanza{Hash: h, Flags: flags, At: unixtime.Seconds(now.Unix())})
				var oldest Stanza
				if len(model) > limit {
					oldest, model = model[0], model[1:]
				}
				require.Equal(t, oldest, m.Add(h, flags, now, limit),
					"Add returned a wrong removed entry")
			}
			var all []Stanza
			for s := range m.All() {
				all = append(all, *s)
			}
			require.Equal(t, len(model), m.Len())
			require.True(t, slices.Equal(model, all), "seed %d: %v, want %v", seed, all, model)
			require.LessOrEqual(t, len(m.entries), 2*limit+maxLinear,
				"the memory of removed entries was not released")
			if x := m.hashIndex; x == nil {
				require.LessOrEqual(t, m.Len(), maxLinear,
					"there is no index for this many entries")
			} else {
				require.LessOrEqual(t, 2*len(m.entries), len(x.table),
					"the index is more than half full")
				require.LessOrEqual(t, len(x.table), max(8*2*limit, 4*maxLinear))
			}
			for n := uint64(step % 64); n <= hashes; n += 64 {
				h := n<<3 + 8
				s, i := m.Find(h), find(h)
				if (i >= 0) != (s != nil) || m.Has(h) != (s != nil) || s != nil && model[i] != *s {
					t.Fatalf("seed %d: Find for entry %d = %v, want index %d of the list",
						seed, n, s, i)
				}
			}
		}
	}
}

// TestRoom checks that the usual number of entries needs little memory, and
// that memory is released after there were many.
func TestRoom(t *testing.T) {
	var m Memory
	now := time.Unix(1e9, 0)
	for n := range uint64(5000) {
		m.Add((n+1)<<3, 0, now, 1024)
		switch n {
		case 2:
			require.Equal(t, 4, cap(m.entries))
		case maxLinear - 1:
			require.Nil(t, m.hashIndex)
		}
	}
	require.LessOrEqual(t, cap(m.entries), 3*1024)
	require.Len(t, m.hashIndex.table, 4*1024)
	m.Prune(now.Add(time.Hour), time.Minute)
	require.Zero(t, cap(m.entries))
	require.Nil(t, m.hashIndex)
}

func BenchmarkMemory(b *testing.B) {
	for name, n := range map[string]int{"few": 8, "many": 1024} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			var m Memory
			k := Key{1, 2}
			now := time.Unix(1e9, 0)
			hash := func(i int) uint64 { return max((uint64(i)*k[1]*0x9e3779b97f4a7c15)&^SpareBits, 8) }
			for i := range 3 * n {
				m.Add(hash(i), 0, now, n)
			}
			for i := 3 * n; b.Loop(); i++ {
				if h := hash(i); !m.Has(h) {
					m.Add(h, 0, now, n)
				}
			}
		})
	}
}
