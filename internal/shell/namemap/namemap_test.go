package namemap

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMap compares a Map with a Go map while names are added, changed and
// removed.
func TestMap(t *testing.T) {
	var m Map[int]
	want := make(map[string]int)
	r := rand.New(rand.NewPCG(1, 2))
	for i := range 30_000 {
		name := fmt.Sprint(r.IntN(2000))
		if r.IntN(10) < 8-6*(i/15_000) { // first the number grows, and then falls
			m.Set(name, i)
			want[name] = i
		} else {
			m.Delete(name)
			delete(want, name)
		}
		if got, ok := want[name]; m.Get(name) != got || ok && m.Lacks(Hash(name)) {
			t.Fatal("Get or Lacks returned a wrong result for", name)
		}
		require.Equal(t, len(want), m.Len())
		require.Equal(t, len(want), m.Fingerprints())
	}
	assert.Equal(t, want, maps.Collect(m.All()))
	for name := range m.All() {
		m.Delete(name)
		assert.True(t, m.Lacks(Hash(name)))
	}
	assert.Zero(t, m.Len())
	assert.Zero(t, m.Fingerprints())
	for range m.All() {
		t.Fatal("All returned a name of an empty Map")
	}
}

// TestMapReleasesMemory checks that a Map releases memory when most of its
// names were removed.
func TestMapReleasesMemory(t *testing.T) {
	for _, c := range []struct{ most, left, want int }{
		{15, 0, 15}, {16, 5, 16}, {16, 4, 4}, {1000, 251, 1000}, {1000, 250, 250}, {1000, 0, 15},
	} {
		var m Map[int]
		for i := range c.most {
			m.Set(fmt.Sprint(i), i)
		}
		for i := c.left; i < c.most; i++ {
			m.Delete(fmt.Sprint(i))
		}
		assert.Equal(t, c.want, m.maxNames, "after removing all but %d of %d names", c.left, c.most)
		assert.Len(t, maps.Collect(m.All()), c.left)
	}
}
