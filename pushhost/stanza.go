package pushhost

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
)

const nsStanzaID = "urn:xmpp:sid:0"

// Read returns the push.Stanza that the package uses for an account's stanza.
// It is for a [Parsed] that only adds to it. Unlike [push.ParseStanza], Read
// sets the ID if the stanza has one, and does not fail: an unreadable message
// counts as important.
func Read(account string, stanza XML) push.Stanza {
	st, _ := read(accountOf(account), stanza)
	return st
}

// read implements Read. It also returns why the stanza is unreadable.
func read(account string, data []byte) (push.Stanza, error) {
	st, err := push.ParseStanza("", data)
	if err != nil {
		t := tagOf(data)
		kind, _ := kindOfName([]byte(t.name))
		st = push.Stanza{Kind: kind, From: addr.Spelled(t.from), To: addr.Spelled(t.to), MessageID: t.id}
		_ = st.Type.UnmarshalText([]byte(t.typ))
		if kind == push.KindMessage && st.Type != push.MessageError {
			st.Class = push.ClassImportant // the server delivers it, so the user may want to know
		}
	} else if st.Kind == push.KindMessage {
		st.XML = string(data)
	}
	identify(&st, account, data)
	return st, err
}

// stanza returns the push.Stanza of an element for an account. Its ID is empty
// if nothing identifies the stanza.
func (h *Host) stanza(account string, e Element) push.Stanza {
	if p, ok := e.(Parsed); ok {
		st := p.Stanza(account)
		if st.ID == "" && st.Kind == push.KindMessage {
			identify(&st, account, xmlOf(e))
		}
		return st
	}
	st, err := read(account, xmlOf(e))
	if err != nil {
		h.strict.unreadable(err)
	}
	return st
}

// queuedStanza returns the push.Stanza of an entry, and whether it is the reply
// to an IQ. It is called by steps. If the server's code panics, a message
// counts as important.
func (h *Host) queuedStanza(account string, e entry) (st push.Stanza, isReply bool) {
	if h.hostCode.Guard(func() error {
		if e.kind == push.KindIQ {
			typ := tagOf(xmlOf(e.Element)).typ
			if isReply = typ == "result" || typ == "error"; isReply {
				return nil
			}
		}
		st = h.stanza(account, e.Element)
		return nil
	}) != nil {
		if st.Kind = e.kind; e.kind == push.KindMessage {
			st.Class = push.ClassImportant
		}
	}
	return st, isReply
}

// identify sets the ID of a message, so that all its copies have the same one.
// The argument data is the XML of the message.
//
// A message with neither a <stanza-id/> nor an attribute id gets no ID. Its
// text alone could be that of an earlier message, and it would then notify
// nobody.
func identify(st *push.Stanza, account string, data []byte) {
	if st.Kind != push.KindMessage {
		return
	}
	if isFromRoom(account, st) && st.Details != nil && st.Details.RoomID != "" {
		st.ID = addr.Bare(st.From) + "#" + st.Details.RoomID // two rooms can choose the same ID
		return
	}
	if bytes.Contains(data, []byte(nsStanzaID)) {
		if st.ID = push.ArchiveID(account, data); st.ID != "" {
			st.Archived = true
			return
		}
	}
	st.ID = contentID(st)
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

// isCarbonCopy reports whether the server has wrapped a message for one of the
// account's clients (XEP-0280 §7, §8). Only the server sends from the bare JID.
func isCarbonCopy(account, message string) bool {
	return strings.Contains(message, "urn:xmpp:carbons:2") &&
		strings.Contains(message, "urn:xmpp:forward:0") && addr.Same(tagOf([]byte(message)).from, account)
}

// orRandom returns id, or a new ID if id is empty.
func orRandom(id string) string {
	if id == "" {
		return rand.Text()
	}
	return id
}
