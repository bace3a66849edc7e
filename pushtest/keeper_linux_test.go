package pushtest

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKeeperNamesReadOnlyMemory(t *testing.T) {
	state, err := syscall.Mmap(-1, 0, 4096, syscall.PROT_READ, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	require.NoError(t, err)
	got := failing(t, func(t testing.TB) {
		(&keeperTest{TB: t}).run(func(*keeperTest) { copy(state, "SPOIL") })
	})
	assert.Contains(t, got, "Kept must copy")
	assert.NoError(t, syscall.Munmap(state))
}
