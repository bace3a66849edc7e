// Package recent remembers the latest stanzas of an account, so that later
// stanzas can refer to them.
//
// A read marker, a retraction and the end of a call each name an earlier
// stanza, and each does so with another kind of ID. This package finds the
// stanzas that are meant, and returns their [Hashes.ID]. The caller knows its
// notifications by that ID, and decides what happens to them.
//
// Stanzas are remembered in two places:
//
//   - The [List] of an account has the stanzas that have caused notifications.
//   - The [Deliveries] of a device have the messages that were left to its
//     session, and may still cause one.
//
// For example, a read marker becomes a Range. [List.Read] returns the stanzas
// in it, whose notifications the caller then cancels. [Deliveries.Read] marks
// those in it that have not notified yet, so that they never do.
//
// There are three ways to name earlier stanzas:
//
//   - A [Range] is the part of a chat that the user has read.
//   - A [Target] is the message that is corrected or retracted.
//   - A [CallName] is the call that is announced or ended.
//
// The package sees only hashes, and never an address or a text. Its types are
// not safe for simultaneous use.
package recent

// Hashes contains the hashes by which later stanzas refer to a stanza. Each of
// the short ones is a result of seen.Short, or zero if it is unknown.
type Hashes struct {
	// ID is the hash of the ID that the server has given to the stanza.
	ID uint64
	// Chat is the hash of the chat's address. For a call, it is the hash of the
	// caller.
	Chat uint32
	// Message is the hash of the sender and the message's id attribute. For a
	// call, it is the hash of the call's ID. For a subscription request, it is
	// the hash of the sender.
	Message uint32
	// RoomID is the hash of the ID that a room has given to the message.
	RoomID uint32
	// Sender is the hash of the sender. It is only set for KindMessage.
	Sender uint32
}

// An Entry describes a stanza. A stanza with several names has an Entry for
// each of them.
type Entry struct {
	Hashes
	// Domain is the hash of the sender's domain, or zero if it is unknown.
	Domain uint32
	Kind   Kind
	// ByOriginID is set if Message was made from the origin-id (XEP-0359),
	// which is usually the id attribute too.
	ByOriginID bool
	// read is set when the user has read the stanza. The entry then only shows
	// which corrections, reactions and copies are not new.
	read bool
}

// Kind says what an Entry stands for.
type Kind uint8

// These are the kinds of a new Entry.
const (
	KindMessage Kind = iota
	KindCall         // a call that rings
	KindRequest      // a subscription request

	// Only this package sets the other kinds.

	kindCallOver  // a call that has ended
	kindCallTaken // a call that the user has accepted or rejected
	kindSkipped   // a message that has caused no notification
)

func (e *Entry) isUnreadIn(chat uint32) bool { return e.Chat == chat && !e.read }

func (e *Entry) isCall() bool {
	return e.Kind == KindCall || e.Kind == kindCallOver || e.Kind == kindCallTaken
}

// A Range is the part of a chat that the user has read. Reading a chat does not
// stop a call, so a Range contains no call that rings.
type Range struct {
	// Last describes the last stanza of the Range. A marker does not say which
	// kind of ID it contains, so one matching hash suffices. If Last.ID is
	// zero, the Range is the whole chat Last.Chat.
	Last Hashes
	// Except reports whether a stanza stays unread all the same.
	Except func(id uint64) bool
}

func (r *Range) isWholeChat() bool { return r.Last.ID == 0 }

// covers reports whether e is an unread stanza of the chat that the user can
// have read. It ignores where the Range ends.
func (r *Range) covers(e Entry) bool {
	return e.isUnreadIn(r.Last.Chat) && e.Kind != KindCall && !r.Except(e.ID)
}

// endsAt reports whether e is the stanza r.Last. The Range must not be the
// whole chat.
func (r *Range) endsAt(e Entry) bool {
	last := &r.Last
	return (e.ID == last.ID || e.Message == last.Message || e.RoomID == last.RoomID) && r.covers(e)
}

// A Target is the earlier message to which a stanza refers.
type Target struct {
	// Hashes describes the message. The stanza does not say which kind of ID it
	// contains, so one matching hash suffices. Sender is the sender of the
	// stanza, and the message must be from the same person.
	Hashes
	// AnySender lifts that limit, for a room that removes a message.
	AnySender bool
	// InRoom is set if the stanza is one that a room sends to all occupants.
	InRoom bool
	// Reaction is set if the message is a reaction of the same sender. Only the
	// hashes Chat and Message count then.
	Reaction bool
}

// Matches reports whether e is an entry of the message.
func (t *Target) Matches(e Entry) bool {
	switch {
	case e.Chat != t.Chat || e.isCall():
		return false
	case e.Message == t.Message: // this hash includes the sender
		return true
	case t.Reaction:
		return false
	}
	hasID := e.RoomID == t.RoomID || e.ID == t.ID
	return hasID && (t.AnySender || e.Sender == t.Sender)
}
