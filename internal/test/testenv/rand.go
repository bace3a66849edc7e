package testenv

import (
	"math/rand/v2"
	"sync"
)

// Rand returns a generator with a fixed seed, which goroutines can share.
func Rand() *rand.Rand {
	return rand.New(&lockedSource{source: rand.NewPCG(1, 0)})
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
