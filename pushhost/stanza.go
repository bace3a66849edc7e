package pushhost

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"sync"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/names"
)

// This file turns elements into values of push.Stanza.

const nsStanzaID = "urn:xmpp:sid:0"

// Read returns the push.Stanza that the package uses for an account's stanza.
// It is for a [Parsed] that only adds to it. Unlike [push.ParseStanza], Read
// sets the ID if the stanza has one, and does not fail: an unreadable message
// counts as important.
func Read(account string, stanza XML) push.Stanza {
	st, _ := read(accountOf(account), stanza)
	if st.ID == "" && st.Kind == push.KindMessage {
		st.ID = contentID(&st)
	}
	return st
}

// read returns the stanza in data, and why it is unreadable. The stanza has an
// ID only if an archive or a room has given it one.
func read(account string, data []byte) (push.Stanza, error) {
	st, err := push.ParseStanzaFor(account, data)
	if err != nil {
		t := tagOf(data)
		kind, _ := kindOfName([]byte(t.name))
		st = push.Stanza{Kind: kind, From: addr.Spelled(t.from), To: addr.Spelled(t.to), MessageID: t.id}
		_ = st.Type.UnmarshalText([]byte(t.typ))
		if kind == push.KindMessage && st.Type != push.MessageError {
			st.Class = push.ClassImportant // the server delivers it, so the user may want to know
		}
	}
	useRoomID(account, &st)
	return st, err
}

// useRoomID sets the ID of st to the one that its room has given it, and
// reports whether there is one.
func useRoomID(account string, st *push.Stanza) bool {
	if !isFromRoom(account, st) || st.Details == nil || st.Details.RoomID == "" {
		return false
	}
	st.ID = roomMessageID(addr.Bare(st.From), st.Details.RoomID)
	st.Archived = false
	return true
}

// roomMessageID returns Stanza.ID for a message to which a room has given an
// ID. Two rooms can choose the same ID.
func roomMessageID(room, id string) string { return room + "#" + id }

// lastRead is a message that Host.Message has read. Most copies have the same
// text, and need not be read again.
type lastRead struct {
	mu      sync.Mutex
	account string
	stanza  push.Stanza
}

// maxLastRead limits the text of a lastRead.
const maxLastRead = 16 << 10

// stanza returns the push.Stanza of an element for an account. Its ID is empty
// if only the content identifies the stanza. The argument isCopy is set for
// elements that have probably been passed to Host.Message.
func (h *Host) stanza(account string, e Element, isCopy bool) (st push.Stanza) {
	if p, ok := e.(Parsed); ok {
		st = p.Stanza(account)
		switch {
		case st.Kind != push.KindMessage:
		case st.ID == "" && !useRoomID(account, &st):
			st.ID = push.ArchiveID(account, xmlOf(e))
			st.Archived = st.Archived || st.ID != ""
		case !st.Archived && st.ID == contentID(&st): // the result of Read
			st.ID = ""
		}
		return st
	}
	data, last := xmlOf(e), &h.lastRead[names.Hash(account)%uint64(len(h.lastRead))]
	if isCopy {
		last.mu.Lock()
		found := last.account == account && last.stanza.XML == string(data)
		st = last.stanza
		if last.mu.Unlock(); found {
			return st
		}
	}
	st, err := read(account, data)
	if err != nil {
		h.strict.unreadable(account, err)
	} else if st.XML != "" && len(st.XML) <= maxLastRead {
		last.mu.Lock()
		last.account, last.stanza = account, st
		last.mu.Unlock()
	}
	return st
}

// queuedStanza returns the push.Stanza of an element for a client, and whether
// it is the reply to an IQ. If the server's code panics, a message counts as
// important.
func (h *Host) queuedStanza(account string, e Element, kind push.Kind) (st push.Stanza, isReply bool) {
	if h.hostCode.Guard(func() error {
		if kind == push.KindIQ {
			typ := tagOf(xmlOf(e)).typ
			if isReply = typ == "result" || typ == "error"; isReply {
				return nil
			}
		}
		st = h.stanza(account, e, kind == push.KindMessage)
		return nil
	}) != nil {
		if st.Kind = kind; kind == push.KindMessage {
			st.Class = push.ClassImportant
		}
	}
	return st, isReply
}

// contentID returns an ID that consists of the sender, the attribute id and the
// text of a message. It is empty if the message has no attribute id.
func contentID(st *push.Stanza) string {
	if st.MessageID == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(st.From + "\x00" + st.MessageID + "\x00" + st.Content.String() + "\x00" + st.Body))
	return base64.RawURLEncoding.EncodeToString(sum[:15])
}

// mayAlert reports whether a message can alert the user. The Engine decides
// whether it does.
func mayAlert(st *push.Stanza) bool {
	switch st.Content {
	case push.ContentReaction, push.ContentCorrection, push.ContentHeadline:
		return true
	default:
		return st.Class > push.ClassPlain
	}
}

// mayWithdraw reports whether a message that cannot alert the user can end the
// need to notify of an earlier one. The Engine decides whether it does.
func mayWithdraw(st *push.Stanza) bool {
	switch st.Content {
	case push.ContentRetraction, push.ContentModeration, push.ContentReactionRemoval:
		return true
	case push.ContentDisplayed: // the user's own marker can come back through a room
		return st.Details != nil && st.Details.Private
	default:
		return false
	}
}

// hasDelay is isDelayed for a message that was read.
func hasDelay(st *push.Stanza) bool { return strings.Contains(st.XML, nsDelay) }

// isOwn reports whether the account has sent st.
func isOwn(account string, st *push.Stanza) bool {
	return addr.Bare(st.From) == account || st.From == "" && addr.Bare(cmp.Or(st.To, account)) != account
}

// isCarbonCopy reports whether the server has wrapped a message for one of the
// account's clients (XEP-0280 §7, §8). Only the server sends from the bare JID.
func isCarbonCopy(account, message string) bool {
	return strings.Contains(message, "urn:xmpp:carbons:2") &&
		strings.Contains(message, "urn:xmpp:forward:0") && addr.Same(tagOf([]byte(message)).from, account)
}
