package push

import (
	"math"

	"github.com/xmpp-push/push/internal/seen"
)

// This file contains the sections of a snapshot that describe deliveries.
//
// If a message has notified the device, its delivery has the same hashes as its
// entry in Account.recent. Such deliveries are a quarter of a busy account's
// snapshot. So a snapshot for the Keeper has short references in their place.
// A snapshot for a cluster has none, because older nodes would skip them.

// codeDeliveries codes the deliveries of each registration. Without this
// section, a device is notified of an unacknowledged message even if the user
// has read it elsewhere.
func codeDeliveries(c *codec, a *Account) {
	for i := range a.regs {
		list := c.fullDeliveries(a, i)
		if !c.entry(i, len(*list) > 0) {
			continue
		}
		if codeLength(c, list, 14) == 0 {
			c.fail("empty list of deliveries")
		}
		for j := range *list {
			codeDelivery(c, &(*list)[j])
		}
	}
}

func codeDelivery(c *codec, d *delivery) {
	c.fixed(&d.hash)
	c.uint32(&d.chat, &d.message, &d.roomID, &d.sender)
	c.seconds(&d.at)
	obsolete := d.obsolete != ReasonNone
	retracted := d.obsolete == ReasonRetracted
	c.flags(&d.waits, &obsolete, &retracted)
	switch {
	case !c.reading:
	case d.hash&^seen.SpareBits == 0, retracted && !obsolete:
		c.fail("invalid delivery")
	case retracted:
		d.obsolete = ReasonRetracted
	case obsolete:
		d.obsolete = ReasonRead
	}
}

// codeObsoleteReasons codes which deliveries were acknowledged, and which are
// echoes. Without this section, they count as read.
func codeObsoleteReasons(c *codec, a *Account) {
	for i := range a.regs {
		list := *c.fullDeliveries(a, i)
		for j := range list {
			d := &list[j]
			for k, reason := range [...]Reason{ReasonAcknowledged, ReasonEcho} {
				if c.entry(i, d.obsolete == reason, j, k) && c.reading {
					d.obsolete = reason
				}
			}
		}
	}
}

// codeToOtherClient codes delivery.toOtherClient. Without this section, such a
// message notifies the device if the host reports it as not queued.
func codeToOtherClient(c *codec, a *Account) {
	for i := range a.regs {
		list := *c.fullDeliveries(a, i)
		for j := range list {
			c.flag(&list[j].toOtherClient, i, j)
		}
	}
}

// deliveryRef describes a delivery by its entry in Account.recent.
type deliveryRef struct {
	skip   int // the deliveries in full between the previous reference and this one
	recent int // the index of the entry
	at     unixSeconds
	read   bool
}

// splitDeliveries holds the deliveries of a registration in their two forms.
type splitDeliveries struct {
	full []delivery
	refs []deliveryRef
}

// useReferences makes c write deliveries of a as references where it can.
func (c *codec) useReferences(a *Account) {
	entries := make(map[uint64]int, len(a.recent))
	for i := range a.recent {
		entries[a.recent[i].hash] = i
	}
	c.split = make([]splitDeliveries, len(a.regs))
	for i, r := range a.regs {
		s := &c.split[i]
		s.refs = make([]deliveryRef, 0, min(len(r.deliveries), r.notified.Len()))
		s.full = make([]delivery, 0, len(r.deliveries)-cap(s.refs))
		skip := 0
		for _, d := range r.deliveries {
			index, found := entries[d.hash]
			ref := deliveryRef{skip: skip, recent: index, at: d.at, read: d.obsolete == ReasonRead}
			if found && ref.resolve(a) == d && r.findNotified(d.hash) != nil {
				s.refs = append(s.refs, ref)
				skip = 0
			} else {
				s.full = append(s.full, d)
				skip++
			}
		}
	}
}

// resolve returns the delivery that ref describes.
func (ref deliveryRef) resolve(a *Account) delivery {
	d := delivery{stanzaHashes: a.recent[ref.recent].stanzaHashes, at: ref.at}
	if ref.read {
		d.obsolete = ReasonRead
	}
	return d
}

// fullDeliveries returns the deliveries of a.regs[i] that are coded in full.
func (c *codec) fullDeliveries(a *Account, i int) *[]delivery {
	if c.split != nil {
		return &c.split[i].full
	}
	return &a.regs[i].deliveries
}

// codeDeliveryRefs codes the other deliveries. Without this section, a device
// still remembers that it was notified of their messages. But if the user reads
// up to a later message that has notified nobody, they stay unread, and can
// alert again.
func codeDeliveryRefs(c *codec, a *Account) {
	for i, r := range a.regs {
		var refs []deliveryRef
		if c.split != nil {
			refs = c.split[i].refs
		}
		if !c.entry(i, len(refs) > 0) {
			continue
		}
		var previous deliveryRef
		for j := range codeLength(c, &refs, 4) {
			ref := &refs[j]
			codeNumber(c, &ref.skip, math.MaxInt32)
			codeDifference(c, &ref.recent, previous.recent)
			codeDifference(c, &ref.at, previous.at)
			c.flags(&ref.read)
			previous = *ref
		}
		if c.reading {
			r.deliveries = joinDeliveries(c, a, r.deliveries, refs)
		}
	}
}

// joinDeliveries returns the deliveries of both forms, in their original order.
func joinDeliveries(c *codec, a *Account, full []delivery, refs []deliveryRef) []delivery {
	if len(refs) == 0 {
		c.fail("empty list of deliveries")
	}
	all := make([]delivery, 0, len(full)+len(refs))
	for _, ref := range refs {
		if ref.skip > len(full) || ref.recent < 0 || ref.recent >= len(a.recent) {
			c.fail("invalid reference to a delivery")
			return nil
		}
		all = append(all, full[:ref.skip]...)
		all = append(all, ref.resolve(a))
		full = full[ref.skip:]
	}
	return append(all, full...)
}
