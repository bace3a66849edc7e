package recent

import (
	"errors"
	"math"
	"slices"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/seen"
	"github.com/xmpp-push/push/internal/core/snapshot"
)

// This file writes a List and Deliveries into a snapshot, and reads them back.
// "To code" means either; see package snapshot.

// Code codes l as a whole section of a snapshot.
func (l *List) Code(c *snapshot.Codec) {
	for i := 0; c.HasElement(&l.entries, i); i++ {
		e := &l.entries[i]
		c.Fixed(&e.ID)
		c.HashAndFlag(&e.Chat, &e.read)
		c.HashAndFlag(&e.Message, &e.ByOriginID)
		c.Uint32(&e.RoomID)
		e.codeSenderOrKind(c)
	}
	if c.Reading() {
		l.entries = seen.Shrunk(l.entries)
	}
}

// CodeDomains codes Entry.Domain in a later section. It has only the domains
// that differ from that of the previous entry.
func (l *List) CodeDomains(c *snapshot.Codec) {
	var domain uint32
	for i := range l.entries {
		e := &l.entries[i]
		if c.Entry(i, e.Domain != domain) {
			c.Uint32(&e.Domain)
			domain = e.Domain
		} else if c.Reading() {
			e.Domain = domain
		}
	}
}

// CodeOld reads the section that older versions wrote, and writes nothing. Each
// entry there has a longer hash of the chat, and a time.
func (l *List) CodeOld(c *snapshot.Codec) {
	for i := 0; c.Reading() && c.HasElement(&l.entries, i); i++ {
		e := &l.entries[i]
		var chat uint64
		c.Fixed(&e.ID)
		c.Fixed(&chat)
		c.HashAndFlag(&e.Message, &e.ByOriginID)
		c.Uint32(&e.RoomID)
		e.codeSenderOrKind(c)
		c.Seconds(new(unixtime.Seconds))
		e.Chat = seen.Short(chat)
	}
}

// kindCodes contains the numbers that stand for the kinds in a snapshot. They
// are even, so that they never equal a hash.
var kindCodes = [...]uint32{
	KindMessage:   0,
	KindCall:      2,
	kindCallOver:  4,
	kindSkipped:   6,
	KindRequest:   8,
	kindCallTaken: 10,
}

// codeSenderOrKind codes one number: the hash of the sender, or one of
// kindCodes. Older versions also wrote 12, which becomes a sender that matches
// nobody.
func (e *Entry) codeSenderOrKind(c *snapshot.Codec) {
	v := e.Sender
	if e.Kind != KindMessage {
		v = kindCodes[e.Kind]
	}
	c.Uint32(&v)
	if !c.Reading() {
		return
	}
	if kind := slices.Index(kindCodes[:], v); kind >= 0 {
		e.Kind = Kind(kind)
	} else {
		e.Sender = v
	}
}

// Check returns an error if a snapshot has given l an impossible entry.
func (l *List) Check() error {
	if slices.ContainsFunc(l.entries, func(e Entry) bool { return e.lacksID() }) {
		return errors.New("remembered stanza without a hash")
	}
	return nil
}

func (h *Hashes) lacksID() bool { return h.ID&^seen.SpareBits == 0 }

// Code codes ds as the entry of a device in a section. Each obsolete message
// counts as Read or Retracted there.
func (ds *Deliveries) Code(c *snapshot.Codec, device int) {
	if !c.Entry(device, len(ds.list) > 0) {
		return
	}
	if c.Length(&ds.list, 14) == 0 {
		c.Failf("empty list of deliveries")
	}
	for i := range ds.list {
		ds.list[i].code(c)
	}
}

func (d *delivery) code(c *snapshot.Codec) {
	c.Fixed(&d.ID)
	c.Uint32(&d.Chat, &d.Message, &d.RoomID, &d.Sender)
	c.Seconds(&d.at)
	obsolete := d.status != Needed
	retracted := d.status == Retracted
	c.Flags(&d.waits, &obsolete, &retracted)
	switch {
	case !c.Reading():
	case d.lacksID(), retracted && !obsolete:
		c.Failf("invalid delivery")
	case retracted:
		d.status = Retracted
	case obsolete:
		d.status = Read
	}
}

// CodeStatus codes in a later section which messages have one of the given
// statuses.
func (ds *Deliveries) CodeStatus(c *snapshot.Codec, device int, statuses ...Status) {
	for i := range ds.list {
		d := &ds.list[i]
		for j, status := range statuses {
			if c.Entry(device, d.status == status, i, j) && c.Reading() {
				d.status = status
			}
		}
	}
}

// CodeToOtherClient codes in a later section which messages were addressed to
// another client.
func (ds *Deliveries) CodeToOtherClient(c *snapshot.Codec, device int) {
	for i := range ds.list {
		c.Flag(&ds.list[i].toOtherClient, device, i)
	}
}

// An Abridgement is a shorter form in which to write the Deliveries of an
// account's devices. If a message has notified a device, its delivery has the
// same hashes as its entry in the List. Such a delivery is written as a
// reference to that entry.
//
// The zero Abridgement abridges nothing. Use it to read either form.
type Abridgement struct {
	// These slices have an element for each device.
	full []Deliveries  // the deliveries that are coded as usual
	refs [][]reference // the others
}

// reference describes a delivery by its entry in a List.
type reference struct {
	skip  int // the deliveries in full between the previous reference and this one
	entry int // the index of the entry
	at    unixtime.Seconds
	read  bool
}

// resolve returns the delivery that ref describes.
func (ref reference) resolve(l *List) delivery {
	d := delivery{Hashes: l.entries[ref.entry].Hashes, at: ref.at}
	if ref.read {
		d.status = Read
	}
	return d
}

// Abridge returns the Abridgement of n devices. The function device returns the
// deliveries of a device, and the stanzas that it was notified of.
func Abridge(l *List, n int, device func(int) (*Deliveries, *seen.Memory)) Abridgement {
	indexes := make(map[uint64]int, len(l.entries)) // of the last entry of each stanza
	for i := range l.entries {
		indexes[l.entries[i].ID] = i
	}
	x := Abridgement{full: make([]Deliveries, n), refs: make([][]reference, n)}
	for i := range n {
		ds, notified := device(i)
		x.full[i].list, x.refs[i] = ds.split(l, indexes, notified)
	}
	return x
}

// split returns the deliveries that need their full form, and references to the
// others. The map indexes leads from a stanza to its entry in l.
func (ds *Deliveries) split(l *List, indexes map[uint64]int,
	notified *seen.Memory) (full []delivery, refs []reference) {
	refs = make([]reference, 0, min(len(ds.list), notified.Len()))
	full = make([]delivery, 0, len(ds.list)-cap(refs))
	skip := 0
	for _, d := range ds.list {
		i, found := indexes[d.ID]
		ref := reference{skip: skip, entry: i, at: d.at, read: d.status == Read}
		if found && ref.resolve(l) == d && notified.FindUnrejected(d.ID) != nil {
			refs = append(refs, ref)
			skip = 0
		} else {
			full = append(full, d)
			skip++
		}
	}
	return full, refs
}

// Full returns the part of a device's deliveries ds that is coded as usual.
func (x *Abridgement) Full(ds *Deliveries, device int) *Deliveries {
	if device < len(x.full) {
		return &x.full[device]
	}
	return ds
}

// CodeReferences codes the rest of a device's deliveries ds, in a section after
// all others. If c reads, it puts them back in their places in ds.
func (x *Abridgement) CodeReferences(c *snapshot.Codec, ds *Deliveries, device int, l *List) {
	var refs []reference
	if device < len(x.refs) {
		refs = x.refs[device]
	}
	if !c.Entry(device, len(refs) > 0) {
		return
	}
	codeReferences(c, &refs)
	if c.Reading() {
		ds.join(c, refs, l)
	}
}

// join is the inverse of split. It adds the deliveries of refs to ds.
func (ds *Deliveries) join(c *snapshot.Codec, refs []reference, l *List) {
	if len(refs) == 0 {
		c.Failf("empty list of deliveries")
	}
	full := ds.list
	all := make([]delivery, 0, len(full)+len(refs))
	for _, ref := range refs {
		if ref.skip > len(full) || ref.entry < 0 || ref.entry >= len(l.entries) {
			c.Failf("invalid reference to a delivery")
			return
		}
		all = append(all, full[:ref.skip]...)
		all = append(all, ref.resolve(l))
		full = full[ref.skip:]
	}
	ds.list = append(all, full...)
}

func codeReferences(c *snapshot.Codec, refs *[]reference) {
	var previous reference
	for i := range c.Length(refs, 4) {
		ref := &(*refs)[i]
		c.Number(&ref.skip, math.MaxInt32)
		c.Difference(&ref.entry, previous.entry)
		c.Difference(&ref.at, previous.at)
		c.Flags(&ref.read)
		previous = *ref
	}
}
