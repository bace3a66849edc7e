package seen

import (
	"math"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/core/snapshot"
)

// A Memory is spread over several sections of a snapshot, because its entries
// have gained fields with time. The argument device is the index that the
// Memory has in these sections.

// unreadBit is the flag Unread in a snapshot. It is one of a hash's SpareBits.
const unreadBit = 1

// Code codes the entries, with their times and the flag Unread. If c reads, m
// must be empty.
func (m *Memory) Code(c *snapshot.Codec) {
	n := c.Count(m.Len(), 9)
	if c.Reading() {
		m.read(c, n)
		return
	}
	var at int64
	for s := range m.All() {
		packed := s.Hash
		if s.Has(Unread) {
			packed |= unreadBit
		}
		c.Fixed(&packed)
		at += c.Int(int64(s.At) - at)
	}
}

// read reads n entries.
func (m *Memory) read(c *snapshot.Codec, n int) {
	m.entries = slices.Grow(m.entries, n)
	var at int64
	for m.Len() < n && c.Err() == nil {
		var packed uint64
		c.Fixed(&packed)
		hash := packed &^ SpareBits
		if hash == 0 || packed&SpareBits > unreadBit || m.Has(hash) {
			c.Failf("invalid hash of a notified stanza")
		}
		var flags Flags
		if packed&unreadBit != 0 {
			flags = Unread
		}
		at += c.Int(0)
		m.Add(hash, flags, time.Unix(at, 0), math.MaxInt)
	}
}

// CodeFlags codes the flags ConnectedSince and NoRepeat.
func (m *Memory) CodeFlags(c *snapshot.Codec) {
	f := m.flags()
	c.Uint32(&f.connected)
	for i := range c.Length(&f.noRepeats, 1) {
		c.Uint32(&f.noRepeats[i])
	}
	if c.Reading() {
		m.setFlags(f)
	}
}

// storedFlags is the form in which CodeFlags codes the flags. If an entry has
// the flag ConnectedSince, all older entries have it too.
type storedFlags struct {
	connected uint32   // so many of the oldest entries have the flag ConnectedSince
	noRepeats []uint32 // the indexes of the entries with the flag NoRepeat
}

func (m *Memory) flags() (f storedFlags) {
	var i uint32
	for s := range m.All() {
		if s.Has(NoRepeat) {
			f.noRepeats = append(f.noRepeats, i)
		}
		if s.Has(ConnectedSince) {
			f.connected = i + 1
		}
		i++
	}
	return f
}

func (m *Memory) setFlags(f storedFlags) {
	var i uint32
	for s := range m.All() {
		if len(f.noRepeats) > 0 && f.noRepeats[0] == i {
			s.Flags |= NoRepeat
			f.noRepeats = f.noRepeats[1:]
		}
		if i < f.connected {
			s.Flags |= ConnectedSince
		}
		i++
	}
}

// CodeRepeats codes the field Repeats of each entry.
func (m *Memory) CodeRepeats(c *snapshot.Codec, device int) {
	i := 0
	for s := range m.All() {
		if c.Entry(device, s.Repeats > 0, i) {
			c.Number(&s.Repeats, math.MaxUint8)
		}
		i++
	}
}

// CodeRejected codes the field Rejected of each entry.
func (m *Memory) CodeRejected(c *snapshot.Codec, device int) {
	i := 0
	for s := range m.All() {
		c.Flag(&s.Rejected, device, i)
		i++
	}
}

// CodeFlag codes one flag of each entry. Neighbours usually agree, so it lists
// the entries at which the flag changes.
func (m *Memory) CodeFlag(c *snapshot.Codec, device int, flag Flags) {
	isSet := false
	i := 0
	for s := range m.All() {
		if c.Entry(device, s.Has(flag) != isSet, int(flag), i) {
			isSet = !isSet
		}
		if isSet && c.Reading() {
			s.Flags |= flag
		}
		i++
	}
}
