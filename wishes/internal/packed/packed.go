// Package packed encodes numbers and strings as bytes, and decodes them. It
// detects damaged data.
package packed

import "encoding/binary"

// AppendInts appends numbers, which must not be negative.
func AppendInts(b []byte, ns ...int) []byte {
	for _, n := range ns {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// AppendStrings appends strings with their lengths.
func AppendStrings(b []byte, ss ...string) []byte {
	for _, s := range ss {
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)
	}
	return b
}

// Decoder decodes bytes that can be damaged. After the first error, its methods
// return zero values.
type Decoder struct {
	Rest string // the bytes that have not been decoded
	Bad  bool   // set after an error
}

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if d.Bad || d.Rest == "" {
		d.Bad = true
		d.Rest = ""
		return 0
	}
	c := d.Rest[0]
	d.Rest = d.Rest[1:]
	return c
}

// Uint reads a number of up to 63 bits. Such a number stays positive when it is
// converted to int.
func (d *Decoder) Uint() (n uint64) {
	for shift := 0; shift < 63; shift += 7 {
		c := d.Byte()
		n |= uint64(c&0x7f) << shift
		if c < 0x80 {
			return n
		}
	}
	d.Bad = true
	return 0
}

// Int reads a number.
func (d *Decoder) Int() int { return int(d.Uint()) }

// Count reads the number of elements that follow. Each element must have at
// least one byte, so a number greater than the number of remaining bytes is an
// error.
func (d *Decoder) Count() int {
	n := d.Uint()
	if n > uint64(len(d.Rest)) {
		d.Bad = true
		return 0
	}
	return int(n)
}

// String reads a string that AppendStrings has written.
func (d *Decoder) String() string {
	n := d.Count()
	if n == 0 {
		return "" // a substring would keep the whole string in memory
	}
	s := d.Rest[:n]
	d.Rest = d.Rest[n:]
	return s
}
