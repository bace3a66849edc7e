package snapshot

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/xmpp-push/push/internal/base/unixtime"
)

// A Codec writes or reads the values in a snapshot.
//
// Most methods take pointers to variables. A Codec that writes does not modify
// the variables, and a Codec that reads sets them. The other methods take the
// value to write, and return the value that was written or read.
//
// Only reading can fail. After an error, all values read as zero, so that all
// loops end.
type Codec struct {
	b       []byte // what was written, or what is left to read
	reading bool
	base    unixtime.Instant // see Base
	err     error            // the first error
}

// NewWriter returns a Codec that appends to b.
func NewWriter(b []byte) *Codec { return &Codec{b: b} }

// NewReader returns a Codec that reads data.
func NewReader(data []byte) *Codec { return &Codec{b: data, reading: true} }

// Bytes returns the buffer of a Codec that writes.
func (c *Codec) Bytes() []byte { return c.b }

// Reading reports whether c reads.
func (c *Codec) Reading() bool { return c.reading }

// More reports whether c reads, and has not reached the end of the section.
func (c *Codec) More() bool { return c.reading && len(c.b) > 0 }

// Err returns the first error, or nil.
func (c *Codec) Err() error { return c.err }

// Failf records that the data is invalid. It does nothing if c writes.
func (c *Codec) Failf(format string, args ...any) {
	if c.reading && c.err == nil {
		c.b = nil
		c.err = fmt.Errorf(format, args...)
	}
}

// take reads n bytes.
func (c *Codec) take(n int) (b []byte) {
	if n > len(c.b) {
		c.Failf("unexpected end")
		return make([]byte, n)
	}
	b = c.b[:n]
	c.b = c.b[n:]
	return b
}

// Uint codes a number. It is an error to read a number greater than limit.
func (c *Codec) Uint(u, limit uint64) uint64 {
	if !c.reading {
		c.b = binary.AppendUvarint(c.b, u)
		return u
	}
	u, n := binary.Uvarint(c.b)
	if n <= 0 || u > limit {
		c.Failf("truncated or too large number")
		return 0
	}
	c.b = c.b[n:]
	return u
}

// Int codes a number that can be negative.
func (c *Codec) Int(i int64) int64 { return unzigzag(c.Uint(zigzag(i), math.MaxUint64)) }

// zigzag maps numbers near zero to small numbers, as binary.AppendVarint does.
func zigzag(i int64) uint64 { return uint64(i)<<1 ^ uint64(i>>63) }

func unzigzag(u uint64) int64 { return int64(u>>1) ^ -int64(u&1) }

// Number codes a number from zero to limit.
func (c *Codec) Number[T ~uint8 | ~int | ~int32 | ~uint32 | ~int64 | ~uint64](v *T, limit T) {
	if c.reading {
		*v = T(c.Uint(0, uint64(limit)))
	} else {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
	}
}

// Signed codes a number that can be negative.
func (c *Codec) Signed[T ~int64](v *T) {
	i := c.Int(int64(*v))
	if c.reading {
		*v = T(i)
	}
}

// Difference codes a number as its difference from the number previous.
func (c *Codec) Difference[T ~int | ~uint32](v *T, previous T) {
	difference := c.Int(int64(*v) - int64(previous))
	if c.reading {
		*v = previous + T(difference)
	}
}

// Uint32 codes numbers in as few bytes as possible.
func (c *Codec) Uint32(values ...*uint32) {
	for _, v := range values {
		c.uint32(v)
	}
}

// uint32 is Number for a uint32. If Uint32 called the generic function, its
// arguments would escape to the heap wherever another package inlines it.
func (c *Codec) uint32(v *uint32) {
	if c.reading {
		*v = uint32(c.Uint(0, math.MaxUint32))
	} else {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
	}
}

// Fixed codes a number in eight bytes.
func (c *Codec) Fixed(v *uint64) {
	if c.reading {
		*v = binary.LittleEndian.Uint64(c.take(8))
	} else {
		c.b = binary.LittleEndian.AppendUint64(c.b, *v)
	}
}

// HashAndFlag codes a hash and a flag as one number. The hash must be odd or
// zero, and an even number means that the flag is set. Zero has no flag.
func (c *Codec) HashAndFlag(hash *uint32, flag *bool) {
	v := *hash
	if *flag {
		v &^= 1
	}
	c.Uint32(&v)
	if c.reading && v != 0 {
		*hash = v | 1
		*flag = v&1 == 0
	}
}

// String codes strings with their lengths.
func (c *Codec) String(values ...*string) {
	for _, v := range values {
		n := c.Count(len(*v), 1)
		if c.reading {
			*v = string(c.take(n))
		} else {
			c.b = append(c.b, *v...)
		}
	}
}

// StringIf codes v if wanted is set. Otherwise it writes an empty string, or
// skips a string.
func (c *Codec) StringIf(wanted bool, v *string) {
	if !wanted {
		v = new(string)
	}
	c.String(v)
}

// Seconds codes times in whole seconds.
func (c *Codec) Seconds(values ...*unixtime.Seconds) {
	for _, v := range values {
		c.uint32((*uint32)(v))
	}
}

// Base codes the time to which all later instants are relative. The nearer they
// are to it, the fewer bytes they take.
func (c *Codec) Base(t unixtime.Instant) { c.base = unixtime.Instant(c.Int(int64(t))) }

// Instant codes exact times. The zero Instant takes one byte.
func (c *Codec) Instant(values ...*unixtime.Instant) {
	for _, v := range values {
		if !c.reading && *v == 0 {
			c.b = append(c.b, 0)
			continue
		}
		u := c.Uint(zigzag(int64(*v-c.base))+1, math.MaxUint64)
		if !c.reading || u == 0 {
			continue
		}
		*v = c.base + unixtime.Instant(unzigzag(u-1))
		if *v == 0 {
			c.Failf("invalid time")
		}
	}
}

// Flags codes a byte in which bit i is flags[i], and no other bit is set.
func (c *Codec) Flags(flags ...*bool) {
	if c.Bits(0, flags...) != 0 {
		c.Failf("unknown flags")
	}
}

// Bits codes a byte in which bit i is flags[i]. The bits without a flag, or
// with a nil one, come from the argument rest. The result contains these bits.
func (c *Codec) Bits(rest byte, flags ...*bool) byte {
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

// Entry reports whether an optional entry is in the snapshot. If so, the caller
// must code the rest of the entry. An entry begins with an index, and with a
// subindex if there is one. It is written if present is set.
//
// The caller tries all indexes in order. An entry with another index remains
// unread, which is an error.
func (c *Codec) Entry(index int, present bool, subindex ...int) bool {
	return (present || c.reading) && c.indexes(index, subindex)
}

// Flag codes a variable as an entry without content, which is present if the
// variable is true.
func (c *Codec) Flag(v *bool, index int, subindex ...int) {
	if c.Entry(index, *v, subindex...) && c.reading {
		*v = true
	}
}

// indexes implements Entry, which is short enough to be inlined.
func (c *Codec) indexes(index int, subindex []int) (present bool) {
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

// Count codes the length n of a list whose elements take at least size bytes
// each. It is an error if the remaining bytes are too few for the list.
func (c *Codec) Count(n, size int) int { return int(c.Uint(uint64(n), uint64(len(c.b)/size))) }

// Length is like [Codec.Count], for a slice. If c reads, Length sets the slice
// to that many zero elements.
func (c *Codec) Length[S ~[]E, E any](list *S, size int) int {
	n := c.Count(len(*list), size)
	if c.reading && n > 0 {
		*list = make(S, n)
	}
	return n
}

// HasElement reports whether a list has an element i. The list has no length in
// the snapshot, and ends with the section. If c reads, HasElement appends a
// zero element.
func (c *Codec) HasElement[T any](list *[]T, i int) bool {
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
