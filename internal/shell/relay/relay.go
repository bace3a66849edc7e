// Package relay brings a push service's reply from the process on which it has
// arrived to the process that waits for it. A push service can reply to any
// node of a cluster, and to either process of a rolling update.
//
// The ID of a request names the process that waits. So a reply goes to that
// process alone, and other stanzas go nowhere:
//
//	process A                                    process B
//	id := NewID; Await(id) ──► push service ──►  Pass(reply)
//	Receive(reply)         ◄──── Carrier ◄────
//
// The Exchange belongs to the process, because a node cannot find the Routers
// that a server has wrapped in a Publisher of its own. A server can receive
// replies while its node is still joining. So until a node has added its
// Carrier, the Exchange keeps the latest replies for other processes.
//
// The Exchange trusts no reply. The Waiter checks the sender, as it does for a
// reply that arrives directly.
package relay

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"uuid"

	"github.com/xmpp-push/push/internal/base/words"
)

// Process is the Exchange of this process.
var Process = New()

// Reply is a stanza of type result or error. The names of its fields are part
// of the messages between nodes.
type Reply struct {
	From, ID string
	// MayBeIQ and MayBeMessage give the kind of the stanza. Both are set if the
	// server has not said it.
	MayBeIQ, MayBeMessage bool
	// Error is nil for a result.
	Error *Error
	// XML is the whole stanza. Package pushlink sets only XML and ID.
	XML []byte
}

// clone returns a Reply that shares no memory with the stanza of r.
func (r Reply) clone() Reply {
	r.From = strings.Clone(r.From)
	r.ID = strings.Clone(r.ID)
	r.XML = slices.Clone(r.XML)
	if e := r.Error; e != nil {
		r.Error = &Error{strings.Clone(e.Type), strings.Clone(e.Condition), strings.Clone(e.Text)}
	}
	return r
}

// Error has the fields of push.ReplyError.
type Error struct{ Type, Condition, Text string }

// A Waiter receives the replies with an ID. It must not block.
type Waiter interface{ Receive(Reply) }

// A Carrier connects an Exchange to those of the other nodes. Its type must be
// comparable.
type Carrier interface {
	// Carry sends a reply to the Exchanges with a tag. It must not block, and
	// can lose the reply.
	Carry(tag string, r Reply)
	// IsClosed reports whether the next call of AddCarrier may remove the
	// Carrier.
	IsClosed() bool
}

// An Exchange passes on the replies that arrive in one process, and receives
// those of other processes. It is safe for simultaneous use.
type Exchange struct {
	tag [randomAt]byte
	// hasCarrier is set by the first call of AddCarrier.
	hasCarrier atomic.Bool

	// mu guards the fields below.
	mu       sync.Mutex
	carriers []Carrier         // replaced, and never changed
	waiters  map[string]Waiter // by ID
	early    []Reply           // wait for the first Carrier, oldest first
}

// New returns an Exchange with a random tag.
func New() *Exchange {
	x := &Exchange{waiters: make(map[string]Waiter)}
	_, _ = rand.Read(x.tag[:]) // never fails
	return x
}

// Tag returns the address of x for a Carrier. If two Exchanges have the same
// tag, each ignores the replies for the other.
func (x *Exchange) Tag() string { return hex.EncodeToString(x.tag[:]) }

// AddCarrier lets c carry replies until it is closed, beginning with those that
// have waited for a Carrier. The caller must pass the replies for x.Tag to
// Receive.
func (x *Exchange) AddCarrier(c Carrier) {
	x.mu.Lock()
	isObsolete := func(old Carrier) bool { return old == c || old.IsClosed() }
	x.carriers = append(slices.DeleteFunc(slices.Clone(x.carriers), isObsolete), c)
	x.hasCarrier.Store(true)
	early := x.early
	x.early = nil
	x.mu.Unlock()
	for _, r := range early {
		c.Carry(tagOf(r.ID), r)
	}
}

// An ID is a UUID, as Push 2.0 requires. Its bytes are the tag, 74 random bits,
// and a checksum that tells it from other UUIDs. Nodes of all versions must
// agree on these positions.
const (
	randomAt   = 2
	checksumAt = 12
	idBytes    = 16
	idLength   = 36
)

// NewID returns an ID that cannot be guessed, and whose reply other processes
// pass to x. Without a Carrier, it returns the result of plain.
func (x *Exchange) NewID(plain func() string) string {
	if !x.hasCarrier.Load() {
		return plain()
	}
	b := uuid.NewV4()
	copy(b[:], x.tag[:])
	binary.BigEndian.PutUint32(b[checksumAt:], crc32.ChecksumIEEE(b[:checksumAt]))
	return b.String()
}

// Handles reports whether Pass would send a reply with the given ID.
func (x *Exchange) Handles(id string) bool { return tagOf(id) != "" }

// tagOf returns the tag in a result of NewID, or "" for any other ID.
func tagOf(id string) string {
	if len(id) != idLength {
		return ""
	}
	b, err := hex.DecodeString(strings.ReplaceAll(id, "-", ""))
	if err != nil || len(b) != idBytes {
		return ""
	}
	if binary.BigEndian.Uint32(b[checksumAt:]) != crc32.ChecksumIEEE(b[:checksumAt]) {
		return ""
	}
	return hex.EncodeToString(b[:randomAt])
}

// Await gives w the replies with an ID that other processes pass on, until
// Forget is called. It replaces an earlier Waiter for that ID.
func (x *Exchange) Await(id string, w Waiter) {
	if !x.hasCarrier.Load() {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.waiters[id] = w
}

// Forget undoes Await.
func (x *Exchange) Forget(id string) {
	if !x.hasCarrier.Load() {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.waiters, id)
}

// Awaits reports whether a Waiter waits for the replies with an ID.
func (x *Exchange) Awaits(id string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.waiters[id] != nil
}

// HasWaiters reports whether any Waiter waits.
func (x *Exchange) HasWaiters() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.waiters) > 0
}

// These constants limit what a stranger's stanza can add to the traffic between
// nodes, in bytes.
const (
	maxFrom = 3071 // RFC 7622 §3.1
	maxText = 1024
)

// maxEarly limits Exchange.early, and maxEarlyXML the bytes of each Reply.XML.
const (
	maxEarly    = 1024
	maxEarlyXML = 4096
)

// Pass sends a reply that nobody awaits here to the process that its ID names.
// It ignores a reply with any other ID.
func (x *Exchange) Pass(r Reply) {
	if !x.Handles(r.ID) || len(r.From) > maxFrom {
		return
	}
	if e := r.Error; e != nil {
		r.Error = &Error{
			Type:      words.Prefix(e.Type, maxText),
			Condition: words.Prefix(e.Condition, maxText),
			Text:      words.Prefix(e.Text, maxText),
		}
	}
	x.mu.Lock()
	carriers := x.carriers
	if carriers == nil && len(r.XML) <= maxEarlyXML {
		if len(x.early) == maxEarly {
			x.early = x.early[1:]
		}
		x.early = append(x.early, r.clone())
	}
	x.mu.Unlock()
	for _, c := range carriers {
		c.Carry(tagOf(r.ID), r)
	}
}

// Receive gives a reply from a Carrier to its Waiter, if there is one.
func (x *Exchange) Receive(r Reply) {
	x.mu.Lock()
	w := x.waiters[r.ID]
	x.mu.Unlock()
	if w != nil {
		w.Receive(r)
	}
}
