package freeport

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// Among 600 random ports of 20,000, two are almost certainly equal.
func TestPortsDiffer(t *testing.T) {
	seen := map[int]bool{}
	for i := range 600 {
		port := Addr().Port
		require.False(t, seen[port], "port %d was returned twice", port)
		if seen[port] = true; i%100 == 0 {
			runtime.GC() // closes sockets that nothing refers to
		}
	}
}
