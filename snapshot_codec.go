package push

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
)

// This file encodes and decodes the values in a snapshot.

// A codec writes or reads the values of a snapshot. To code a value means to do
// whichever of the two the codec does. So one function describes a section for
// both directions.
//
// Most methods take pointers to variables. A codec that writes appends the
// variables to b, and does not modify them. A codec that reads consumes b, and
// sets the variables. Other methods take the value to write, and return the
// value that was written or read.
//
// After an error, b is empty and all values read as zero. So all loops end.
type codec struct {
	b       []byte
	reading bool
	base    instant // times are relative to base
	err     error   // the first error
}

// fail records an error. It does nothing if c writes.
func (c *codec) fail(format string, args ...any) {
	if c.reading && c.err == nil {
		c.b = nil
		c.err = fmt.Errorf(format, args...)
	}
}

// take reads n bytes.
func (c *codec) take(n int) (b []byte) {
	if n > len(c.b) {
		c.fail("unexpected end")
		return make([]byte, n)
	}
	b = c.b[:n]
	c.b = c.b[n:]
	return b
}

// uint codes a number. It is an error to read a number greater than limit.
func (c *codec) uint(u, limit uint64) uint64 {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, u)
		return u
	}
	u, n := binary.Uvarint(c.b)
	if n <= 0 || u > limit {
		c.fail("truncated or too large number")
		return 0
	}
	c.b = c.b[n:]
	return u
}

// int codes a number that can be negative.
func (c *codec) int(i int64) int64 { return unzigzag(c.uint(zigzag(i), math.MaxUint64)) }

// zigzag maps numbers near zero to small numbers, as binary.AppendVarint does.
func zigzag(i int64) uint64 { return uint64(i)<<1 ^ uint64(i>>63) }

func unzigzag(u uint64) int64 { return int64(u>>1) ^ -int64(u&1) }

// count codes the length n of a list whose elements take at least size bytes
// each. It is an error if the remaining bytes are too few for the list.
func (c *codec) count(n, size int) int { return int(c.uint(uint64(n), uint64(len(c.b)/size))) }

// codeNumber codes a number from zero to limit.
func codeNumber[T ~uint8 | ~int | ~int32 | ~uint32 | ~int64 | ~uint64](c *codec, v *T, limit T) {
	if c.reading {
		*v = T(c.uint(0, uint64(limit)))
	} else {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
	}
}

// codeSigned codes a number that can be negative.
func codeSigned[T ~int64](c *codec, v *T) {
	i := c.int(int64(*v))
	if c.reading {
		*v = T(i)
	}
}

func (c *codec) uint32(values ...*uint32) {
	for _, v := range values {
		codeNumber(c, v, math.MaxUint32)
	}
}

// fixed codes a number in eight bytes.
func (c *codec) fixed(v *uint64) {
	if c.reading {
		*v = binary.LittleEndian.Uint64(c.take(8))
	} else {
		c.b = binary.LittleEndian.AppendUint64(c.b, *v)
	}
}

func (c *codec) string(values ...*string) {
	for _, v := range values {
		n := c.count(len(*v), 1)
		if c.reading {
			*v = string(c.take(n))
		} else {
			c.b = append(c.b, *v...)
		}
	}
}

func (c *codec) key(k *Key) { c.string(&k.Service, &k.Node) }

// instant codes times. The zero instant takes one byte.
func (c *codec) instant(values ...*instant) {
	for _, v := range values {
		if !c.reading && *v == 0 {
			c.b = append(c.b, 0)
			continue
		}
		u := c.uint(zigzag(int64(*v-c.base))+1, math.MaxUint64)
		if !c.reading || u == 0 {
			continue
		}
		*v = c.base + instant(unzigzag(u-1))
		if *v == 0 {
			c.fail("invalid time")
		}
	}
}

// bits codes a byte in which bit i is flags[i]. The bits without a flag, or
// with a nil one, come from the argument rest. The result contains these bits.
func (c *codec) bits(rest byte, flags ...*bool) byte {
	if c.reading {
		rest = c.take(1)[0]
		for i, f := range flags {
			if f != nil {
				*f = rest&(1<<i) != 0
				rest &^= 1 << i
			}
		}
		return rest
	}
	b := rest
	for i, f := range flags {
		if f != nil && *f {
			b |= 1 << i
		}
	}
	c.b = append(c.b, b)
	return rest
}

// flags codes a byte in which bit i is flags[i], and no other bit is set.
func (c *codec) flags(flags ...*bool) {
	if c.bits(0, flags...) != 0 {
		c.fail("unknown flags")
	}
}

// entry reports whether an optional entry is in the snapshot. If so, the caller
// must code the rest of the entry. An entry begins with an index, and with a
// subindex if there is one. It is written if present is set.
//
// The caller tries all indexes in order. An entry with another index remains
// unread, which is an error.
func (c *codec) entry(index int, present bool, subindex ...int) bool {
	return (present || c.reading) && c.indexes(index, subindex)
}

// indexes implements entry, which is short enough to be inlined.
func (c *codec) indexes(index int, subindex []int) (present bool) {
	var buf [2 * binary.MaxVarintLen64]byte
	prefix := binary.AppendUvarint(buf[:0], uint64(index))
	for _, i := range subindex {
		prefix = binary.AppendUvarint(prefix, uint64(i))
	}
	if c.reading {
		c.b, present = bytes.CutPrefix(c.b, prefix)
		return present
	}
	c.b = append(c.b, prefix...)
	return true
}

// codeLength codes the length of a list whose elements take at least size bytes
// each, and returns it. If c reads, codeLength sets the list to that many zero
// elements.
func codeLength[T any](c *codec, list *[]T, size int) int {
	n := c.count(len(*list), size)
	if c.reading && n > 0 {
		*list = make([]T, n)
	}
	return n
}

// hasElement reports whether a list has an element i. The list has no length in
// the snapshot, and ends with the section. If c reads, hasElement appends a
// zero element.
func hasElement[T any](c *codec, list *[]T, i int) bool {
	if !c.reading {
		return i < len(*list)
	}
	if len(c.b) == 0 {
		return false
	}
	var zero T
	*list = append((*list)[:i], zero)
	return true
}

// chats returns a.chats, and creates it if there is something to read. If the
// account has no chats, the result is empty and must not be modified.
func (c *codec) chats(a *Account) *chats {
	if a.chats == nil && c.reading && len(c.b) > 0 {
		a.chats = new(chats)
	}
	return cmp.Or(a.chats, &noChats)
}

var noChats chats
