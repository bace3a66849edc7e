package seen

import (
	"math/bits"
	"math/rand/v2"
)

// This package stores a hash of each stanza's ID instead of the ID. The hash
// depends on a secret key. Otherwise a sender could choose an ID with the same
// hash as that of another stanza, and so prevent a notification. Each account
// has a key, which is stored with the account. So the hashes stay valid after a
// restart and on another machine.

// Key is the key for the hashes of an account. The zero Key is not valid.
type Key [2]uint64

// NewKey returns a random key. The functions of math/rand/v2 use ChaCha8 with a
// seed from the system, like the hashes of maps, and need no system call.
func NewKey() Key { return Key{rand.Uint64() | 1, rand.Uint64()} }

// Hash returns the hash of an ID. The SpareBits of the result are zero, and at
// least one other bit is set.
func (k Key) Hash(id string) uint64 {
	if h := k.sipHash(id) &^ SpareBits; h != 0 {
		return h
	}
	return SpareBits + 1
}

// Short turns a hash into one of 32 bits. The result is odd, because snapshots
// use the lowest bit.
func Short(hash uint64) uint32 { return uint32(hash>>32) | 1 }

// sipHash is SipHash-2-4 (Aumasson, Bernstein: SipHash: a fast short-input PRF,
// 2012).
func (k Key) sipHash(s string) uint64 {
	v0 := k[0] ^ 0x736f6d6570736575
	v1 := k[1] ^ 0x646f72616e646f6d
	v2 := k[0] ^ 0x6c7967656e657261
	v3 := k[1] ^ 0x7465646279746573
	last := uint64(len(s)) << 56
	for ; len(s) >= 8; s = s[8:] {
		m := uint64(s[0]) | uint64(s[1])<<8 | uint64(s[2])<<16 | uint64(s[3])<<24 |
			uint64(s[4])<<32 | uint64(s[5])<<40 | uint64(s[6])<<48 | uint64(s[7])<<56
		v3 ^= m
		v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
		v0 ^= m
	}
	for i := range len(s) {
		last |= uint64(s[i]) << (8 * i)
	}
	v3 ^= last
	v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
	v0 ^= last
	v2 ^= 0xff
	v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
	v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
	return v0 ^ v1 ^ v2 ^ v3
}

func sipRound(v0, v1, v2, v3 uint64) (uint64, uint64, uint64, uint64) {
	v0 += v1
	v2 += v3
	v1 = bits.RotateLeft64(v1, 13) ^ v0
	v3 = bits.RotateLeft64(v3, 16) ^ v2
	v0 = bits.RotateLeft64(v0, 32)
	v2 += v1
	v0 += v3
	v1 = bits.RotateLeft64(v1, 17) ^ v2
	v3 = bits.RotateLeft64(v3, 21) ^ v0
	v2 = bits.RotateLeft64(v2, 32)
	return v0, v1, v2, v3
}
