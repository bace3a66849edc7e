package sendqueue

import "hash/fnv"

// This file keeps the waiting notifications in their lanes.

// A Lane contains one kind of notification. Lower lanes usually go first.
type Lane uint8

const (
	// Call is for a phone call or its end. It has slots of its own, and is also
	// sent to a broken service.
	Call Lane = iota
	// Known is for a device for which the service has accepted a publish.
	Known
	// Further is for a device for which the service has answered a moment ago.
	// Some services then hold their reply back: fpush for up to 20 seconds, and
	// mod_push_appserver for 5. Together with the lane Ignored, it leaves a
	// quarter of the slots to the others.
	Further
	// New is for a device without an accepted publish.
	New
	// Retry is for a notification that the service has answered with an error.
	// It gets a slot only while a quarter of them are free; but see isStarved
	// and mayRetryInWindow.
	Retry
	// Ignored is for a device that the service seems to ignore. It gets a slot
	// only while half of them are free; but see isStarved.
	Ignored
	numLanes
)

// isFirstTry reports whether l is for the first tries of anything but calls.
func (l Lane) isFirstTry() bool { return l > Call && l < Retry }

// Senders is the set of those who have caused a notification. Notifications
// with the same set can form a crowd. So a private message takes a device out
// of the crowd of a room, in which it waits.
//
// The set is a Bloom filter, and the union of two sets is their bitwise or.
// Zero stands for unknown senders, as after a restart.
type Senders uint64

// Sender returns the set of one sender, which is a bare JID. What a room has
// for one user, such as a mention, is personal, and counts as another sender.
func Sender(jid string, isPersonal bool) Senders {
	h := fnv.New64a()
	h.Write([]byte(jid))
	sum := h.Sum64()
	if isPersonal {
		sum = ^sum
	}
	var s Senders
	for range 8 {
		s |= 1 << (sum % 64)
		sum /= 64
	}
	return s
}

// A Ticket says when a notification has its turn.
type Ticket struct {
	Lane    Lane
	Senders Senders
	// IsSilent is set if the service answers only with errors, as in Push 2.0.
	IsSilent bool
}

// isForWindow reports whether the notification sizes the window, and can use
// all its slots. A silent publish cannot, because nothing shows how long it
// waits in the service.
func (t Ticket) isForWindow() bool { return t.Lane.isFirstTry() && !t.IsSilent }

// crowdSize is the number of waiting notifications with the same Senders, after
// which further ones are a crowd.
const crowdSize = 16

// placeLists has a list for each place, oldest first.
type placeLists struct{ singles, crowds [numLanes]list }

// at returns the list of a place.
func (l *placeLists) at(p place) *list {
	if p.inCrowd {
		return &l.crowds[p.lane]
	}
	return &l.singles[p.lane]
}

// lanes contains the notifications that wait. The zero value is empty.
type lanes struct {
	placeLists
	byDevice map[Device]*Publish
	counts   map[Senders]int
	added    uint64 // the number of notifications so far
	removed  int    // since the maps were made
}

// hasCrowd reports whether a crowd waits for its first tries.
func (l *lanes) hasCrowd() bool {
	return l.crowds[Known].first != nil || l.crowds[Further].first != nil ||
		l.crowds[New].first != nil
}

// has reports whether a notification waits in a lane.
func (l *lanes) has(lane Lane) bool {
	return l.singles[lane].first != nil || l.crowds[lane].first != nil
}

// add implements Queue.Add.
func (l *lanes) add(d Device, t Ticket, hadTurn bool) {
	inCrowd := t.Lane != Call && l.counts[t.Senders] >= crowdSize
	at := place{t.Lane, inCrowd}
	if old := l.byDevice[d]; old != nil {
		if !at.isBefore(old.place()) {
			return
		}
		l.remove(old)
	}
	if l.byDevice == nil {
		l.byDevice = make(map[Device]*Publish)
		l.counts = make(map[Senders]int)
	}
	p := &Publish{Device: d, Ticket: t, inCrowd: inCrowd}
	l.byDevice[d] = p
	l.counts[t.Senders]++
	if hadTurn {
		l.at(at).pushFront(p)
	} else {
		l.added++
		p.number = l.added
		l.at(at).pushBack(p)
	}
}

// remove removes a notification that waits.
func (l *lanes) remove(p *Publish) {
	l.at(p.place()).remove(p)
	delete(l.byDevice, p.Device)
	if n := l.counts[p.Senders]; n > 1 {
		l.counts[p.Senders] = n - 1
	} else {
		delete(l.counts, p.Senders)
	}
	l.removed++
	if len(l.byDevice) == 0 && l.removed > 1000 { // a burst must not keep its memory
		*l = lanes{added: l.added}
	}
}

// newest returns the last notification of a lane, or nil.
func (l *lanes) newest(lane Lane) *Publish {
	single, ofCrowd := l.singles[lane].last, l.crowds[lane].last
	if single == nil || ofCrowd != nil && ofCrowd.number > single.number {
		return ofCrowd
	}
	return single
}

// A list links publishes. Unlike that of container/list, it needs no further
// memory for them. A publish is in at most one list.
type list struct {
	first, last *Publish
	len         int
}

func (l *list) pushFront(p *Publish) {
	l.join(p, l.first)
	l.first = p
	l.len++
}

func (l *list) pushBack(p *Publish) {
	l.join(l.last, p)
	l.last = p
	l.len++
}

func (l *list) remove(p *Publish) {
	l.join(p.prev, p.next)
	p.prev, p.next = nil, nil
	l.len--
}

// join makes a and b neighbours. Nil stands for an end of the list.
func (l *list) join(a, b *Publish) {
	if a == nil {
		l.first = b
	} else {
		a.next = b
	}
	if b == nil {
		l.last = a
	} else {
		b.prev = a
	}
}
