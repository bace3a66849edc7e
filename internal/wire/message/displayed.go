package message

import (
	"bytes"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file reads the stanzas with which a client shows that a chat was read.

// Displayed says how far the user of an account has read a chat. The caller
// sets Account.
type Displayed struct{ Account, Chat, UpTo string }

// MayBeDisplayed reports whether data has a namespace that Displayed reads.
func MayBeDisplayed(data []byte) bool {
	return bytes.Contains(data, []byte(nsMarkers)) || bytes.Contains(data, []byte(nsMDS)) ||
		bytes.Contains(data, []byte(nsStates))
}

// ReadMessage sets d.Chat and d.UpTo from a message, if the message shows that
// a chat was read.
func (d *Displayed) ReadMessage(r *stanzaxml.Reader) {
	to := r.SharedAttr("to")
	var open, receipt, private bool
	for range r.Children {
		switch {
		case r.Is(nsMarkers, "displayed"), r.Is(nsMarkers, "acknowledged"):
			d.UpTo = Kept(r.SharedAttr("id"))
		case r.Is(nsStates, "composing"):
			open = true
		case r.Is(nsReceipts, "received"):
			receipt = true // the client has sent it by itself, with any chat state
		case r.Is("http://jabber.org/protocol/muc#user", "x"):
			private = true // a private message in a room (XEP-0045 §7.5)
		}
	}
	switch {
	case d.UpTo == "" && (!open || receipt): // nothing was read
	case to == "": // addressed to the account itself (RFC 6121 §8.1.1.1)
		d.Chat = d.Account
	case private:
		d.Chat = to
	default:
		d.Chat = addr.Bare(to)
	}
}

// ReadPublish sets d.Chat and d.UpTo from an IQ, if the IQ publishes how far
// the user has read a chat (XEP-0490 §4.1). The ID of the published item is the
// address of the chat.
func (d *Displayed) ReadPublish(r *stanzaxml.Reader) {
	for range r.Named(nsPubsub, "pubsub") {
		for range r.Named(nsPubsub, "publish") {
			if r.SharedAttr("node") != nsMDS {
				continue
			}
			for range r.Named(nsPubsub, "item") {
				d.readItem(r)
			}
		}
	}
}

// readItem reads one published item for ReadPublish.
func (d *Displayed) readItem(r *stanzaxml.Reader) {
	chat := r.SharedAttr("id")
	for range r.Named(nsMDS, "displayed") {
		for range r.Named("urn:xmpp:sid:0", "stanza-id") {
			if id := Kept(r.SharedAttr("id")); id != "" {
				d.Chat = chat
				d.UpTo = id
			}
		}
	}
}
