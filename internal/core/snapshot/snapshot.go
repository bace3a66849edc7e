// Package snapshot defines the format in which the state of an account is
// stored. It does not know what that state is.
//
// A snapshot begins with a version byte and a checksum of the rest. The rest
// consists of sections. Each section has a tag and a length, which are varints,
// and its content. The sections are in the order of their tags, and empty
// sections are left out. If a reader does not know a tag, it skips the section
// if the tag is odd, and rejects the snapshot if the tag is even.
//
// To code a value means to write it or to read it, whichever a [Codec] does. So
// one function describes a section for both directions:
//
//	func codeName(c *snapshot.Codec, p *person) {
//		c.String(&p.name)
//		c.Flags(&p.isNickname)
//	}
//
// With a separate reader and writer, each section would stand twice, and the
// two could disagree. Packages such as encoding/gob cannot be used, because the
// format is fixed by the snapshots that servers have stored.
package snapshot

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"
)

const (
	// version is the first byte of a snapshot. If the content of an existing
	// section changes, it needs a new version, and a reader for the old one.
	version = 1
	// headerSize is the size of the version and the checksum.
	headerSize = 5
	// hostTag is the tag of the section that AppendHost adds.
	hostTag = 127
)

// ErrUnusable is wrapped by the errors about an account's snapshot that cannot
// be read completely.
var ErrUnusable = errors.New("push: unusable snapshot")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Sections describes the snapshot of a T. The index of each function is the tag
// of its section. It must not be 0, nor 127, which belongs to [AppendHost].
//
// A function writes nothing if the T has nothing to store in its section. When
// it reads, the sections with lower tags have been read before.
type Sections[T any] []func(*Codec, T)

// Code writes a whole snapshot of v, or reads one into v.
func (s Sections[T]) Code(c *Codec, v T) {
	if c.reading {
		s.read(c, v)
	} else {
		s.write(c, v)
	}
}

func (s Sections[T]) write(c *Codec, v T) {
	head := len(c.b)
	c.b = append(c.b, version, 0, 0, 0, 0)
	for tag, code := range s {
		if code == nil {
			continue
		}
		start := len(c.b)
		code(c, v)
		if size := len(c.b) - start; size > 0 {
			tagged := binary.AppendUvarint(make([]byte, 0, 2*binary.MaxVarintLen64), uint64(tag))
			c.b = slices.Insert(c.b, start, binary.AppendUvarint(tagged, uint64(size))...)
		}
	}
	setChecksum(c.b[head:])
}

func (s Sections[T]) read(c *Codec, v T) {
	if got := c.take(1)[0]; got != version {
		c.Failf("unknown version %d", got)
	}
	if sum := c.take(4); crc32.Checksum(c.b, castagnoli) != binary.LittleEndian.Uint32(sum) {
		c.Failf("checksum mismatch")
	}
	if len(c.b) == 0 {
		c.Failf("no sections")
	}
	for last := uint64(0); len(c.b) > 0; {
		tag, content := c.nextSection()
		isKnown := tag < uint64(len(s)) && s[tag] != nil
		switch {
		case tag <= last:
			c.Failf("section %d follows section %d", tag, last)
		case isKnown:
			s.readSection(c, v, tag, content)
		case tag%2 == 0:
			c.Failf("unknown section %d", tag)
		}
		last = tag
	}
}

// readSection reads the content of a known section into v.
func (s Sections[T]) readSection(c *Codec, v T, tag uint64, content []byte) {
	if len(content) == 0 {
		c.Failf("section %d is empty", tag)
		return
	}
	rest := c.b
	c.b = content
	s[tag](c, v)
	if len(c.b) > 0 {
		c.Failf("%d unread bytes in section %d", len(c.b), tag)
	}
	if c.err == nil {
		c.b = rest
	}
}

// nextSection reads a section without decoding it.
func (c *Codec) nextSection() (tag uint64, content []byte) {
	tag = c.Uint(0, math.MaxUint64)
	return tag, c.take(c.Count(0, 1))
}

// setChecksum completes the header of a snapshot.
func setChecksum(data []byte) {
	binary.LittleEndian.PutUint32(data[1:], crc32.Checksum(data[headerSize:], castagnoli))
}

// AppendHost adds a section to the snapshot data, which names the server that
// has written it. [Sections.Code] skips that section.
func AppendHost(data []byte, host string) []byte {
	later := NewReader(data[headerSize:])
	for later.More() && later.b[0] < hostTag { // a larger tag begins with a larger byte
		later.nextSection()
	}
	head := append(make([]byte, 0, 64), hostTag) // a usual name fits, and stays on the stack
	head = binary.AppendUvarint(head, uint64(len(host)))
	data = slices.Insert(data, len(data)-len(later.b), append(head, host...)...)
	setChecksum(data)
	return data
}

// Host returns the name that [AppendHost] has added to a snapshot, or "" if it
// finds none.
func Host(data []byte) string {
	c := NewReader(data)
	c.take(headerSize)
	for len(c.b) > 0 {
		if tag, content := c.nextSection(); tag == hostTag && c.err == nil {
			return string(content)
		}
	}
	return ""
}
