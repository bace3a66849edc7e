package namemap

import "sync/atomic"

// fingerprints is a set of short hashes of the keys in a map. Without a lock,
// it can report that a key is certainly not in the map. This makes most events
// faster, because most accounts are in no map, and a lock would make processors
// wait for each other. Several keys can have the same hash. The caller must
// hold a lock for add and remove, but not for has.
type fingerprints struct {
	slots atomic.Pointer[[]atomic.Uint32]
	// entries is the number of slots that contain a fingerprint.
	entries int
	// usedSlots is the number of slots that do not have the value freeSlot.
	usedSlots int
}

const (
	freeSlot         uint32 = iota // value of a slot that was never used
	removedSlot                    // value of a slot whose fingerprint was removed
	firstFingerprint               // the smallest fingerprint
)

func fingerprint(hash uint64) uint32 { return max(uint32(hash>>32), firstFingerprint) }

// has returns false if no key with this hash is in the set.
func (p *fingerprints) has(hash uint64) bool {
	slots := p.slots.Load()
	if slots == nil {
		return false
	}
	f := fingerprint(hash)
	for i := int(f); ; i++ {
		switch (*slots)[i&(len(*slots)-1)].Load() {
		case f:
			return true
		case freeSlot:
			return false
		}
	}
}

// add adds a hash. If the same hash is added several times, it must be removed
// as often.
func (p *fingerprints) add(hash uint64) {
	slots := p.slots.Load()
	if slots == nil || 4*(p.usedSlots+1) > 3*len(*slots) {
		slots = p.resize(slots)
	}
	p.store(*slots, fingerprint(hash))
	p.entries++
}

func (p *fingerprints) store(slots []atomic.Uint32, f uint32) {
	for i := int(f); ; i++ {
		s := &slots[i&(len(slots)-1)]
		switch s.Load() {
		case freeSlot:
			p.usedSlots++
			s.Store(f)
			return
		case removedSlot:
			s.Store(f)
			return
		}
	}
}

// resize replaces the table by one with room for twice the current entries. So
// the table grows after many additions, and shrinks after many removals. A
// goroutine that still reads the old table does not see hashes that are added
// later, but sees all others.
func (p *fingerprints) resize(old *[]atomic.Uint32) *[]atomic.Uint32 {
	size := 8
	for size < 2*(p.entries+1) {
		size *= 2
	}
	slots := make([]atomic.Uint32, size)
	p.usedSlots = 0
	if old != nil {
		for i := range *old {
			if f := (*old)[i].Load(); f >= firstFingerprint {
				p.store(slots, f)
			}
		}
	}
	p.slots.Store(&slots)
	return &slots
}

// remove removes a hash that was added.
func (p *fingerprints) remove(hash uint64) {
	slots := *p.slots.Load()
	f := fingerprint(hash)
	for i := int(f); ; i++ {
		if s := &slots[i&(len(slots)-1)]; s.Load() == f {
			s.Store(removedSlot)
			p.entries--
			if len(slots) >= minShrinkSize && 8*p.entries < len(slots) {
				p.resize(p.slots.Load())
			}
			return
		}
	}
}
