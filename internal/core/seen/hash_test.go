package seen

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestSipHash uses test vectors of the reference implementation. The key is 00
// 01 … 0f, and the input 00 01 … with different lengths.
func TestSipHash(t *testing.T) {
	k := Key{0x0706050403020100, 0x0f0e0d0c0b0a0908}
	input := make([]byte, 64)
	for i := range input {
		input[i] = byte(i)
	}
	for n, want := range map[int]uint64{
		0: 0x726fdb47dd0e0e31, 1: 0x74f839c593dc67fd, 2: 0x0d6c8009d9a94f5a, 3: 0x85676696d7fb7e2d,
		8: 0x93f5f5799a932462, 15: 0xa129ca6149be45e5, 63: 0x958a324ceb064572,
	} {
		assert.Equal(t, want, k.sipHash(string(input[:n])), "%d bytes", n)
		assert.Equal(t, want&^SpareBits, k.Hash(string(input[:n])))
	}
	assert.NotEqual(t, NewKey(), NewKey())
}

func BenchmarkHash(b *testing.B) {
	k := NewKey()
	for b.Loop() {
		k.Hash("0123456789abcdef0123")
	}
}
