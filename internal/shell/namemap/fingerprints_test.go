package namemap

import (
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestFingerprints adds and removes many names. A name that was added and not
// removed must always be found, and others almost never.
func TestFingerprints(t *testing.T) {
	var p fingerprints
	r := rand.New(rand.NewPCG(1, 2))
	in := map[uint64]int{}
	var hashes []uint64
	for range 20_000 {
		if r.IntN(3) > 0 || len(hashes) == 0 {
			h := r.Uint64()
			if r.IntN(50) == 0 {
				h &= 1<<32 - 1 // the value 0 stands for an empty slot
			}
			p.add(h)
			in[h]++
			hashes = append(hashes, h)
		} else {
			i := r.IntN(len(hashes))
			h := hashes[i]
			hashes[i] = hashes[len(hashes)-1]
			hashes = hashes[:len(hashes)-1]
			p.remove(h)
			if in[h]--; in[h] == 0 {
				delete(in, h)
			}
		}
	}
	for h := range in {
		require.True(t, p.has(h))
	}
	found := 0
	for range 100_000 {
		if p.has(r.Uint64()) {
			found++
		}
	}
	require.Less(t, found, 10)
	for _, h := range hashes {
		p.remove(h)
	}
	require.Zero(t, p.entries)
	require.LessOrEqual(t, len(*p.slots.Load()), 1<<16)
}

func TestFingerprintsConcurrent(t *testing.T) {
	var p fingerprints
	const stays = 0xabcdef0123456789
	p.add(stays)
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for range 4 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					if !p.has(stays) {
						t.Error("has() = false for a name that is present")
						return
					}
				}
			}
		})
	}
	r := rand.New(rand.NewPCG(3, 4))
	for range 200 {
		var hs []uint64
		for range 100 {
			hs = append(hs, r.Uint64())
			p.add(hs[len(hs)-1])
		}
		for _, h := range hs {
			p.remove(h)
		}
	}
	close(stop)
	wg.Wait()
}

// TestFingerprintsSize adds and removes many names. There must always be an
// empty slot to end a search, few errors in the count, and no unused memory.
func TestFingerprintsSize(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var p fingerprints
	var in []uint64
	most, grown, last := 0, 0, p.slots.Load()
	for i := range 20_000 {
		// The number of names first grows, then stays the same, and then falls.
		if len(in) == 0 || r.IntN(1000) < 900-400*(i/10_000) && i < 19_000 {
			in = append(in, r.Uint64())
			p.add(in[len(in)-1])
		} else {
			j := r.IntN(len(in))
			p.remove(in[j])
			in[j] = in[len(in)-1]
			in = in[:len(in)-1]
		}
		most = max(most, len(in))
		if slots := p.slots.Load(); slots != last {
			last = slots
			grown++
		}
	}
	for _, h := range in {
		p.remove(h)
	}
	slots := *p.slots.Load()
	full := 0
	for i := range slots {
		if slots[i].Load() != freeSlot {
			full++
		}
	}
	assert.Equal(t, full, p.usedSlots)
	assert.Zero(t, p.entries)
	assert.Less(t, len(slots), minShrinkSize, "the memory for %d names was not released", most)
	assert.Less(t, grown, 40, "the table was resized too often")
}

// TestFingerprintIsNeverFreeSlot checks that a fingerprint never equals the
// value for an empty slot.
func TestFingerprintIsNeverFreeSlot(t *testing.T) {
	for _, hash := range []uint64{0, 1, 1 << 32, 1<<33 - 1, 1 << 33, 1<<64 - 1} {
		assert.GreaterOrEqual(t, fingerprint(hash), firstFingerprint, "%x", hash)
	}
}
