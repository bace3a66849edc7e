package mellium

import (
	"bytes"
	"encoding/xml"
	"io"
	"slices"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/pushhost"
)

// This file collects the tokens of elements, and changes those of messages.

// Read returns a copy of the element that a handler is called with. It returns
// stream.PolicyViolation if the element's names and texts exceed
// push.MaxStanzaBytes.
func Read(r xml.TokenReader, start *xml.StartElement) (pushhost.Tokens, error) {
	var e pushhost.Tokens
	w := &splitter{limited: true, emit: func(all pushhost.Tokens) { e = all }}
	whole := xmlstream.MultiReader(xmlstream.Token(*start), xmlstream.InnerElement(r))
	if _, err := xmlstream.Copy(w, whole); err != nil {
		return nil, err
	}
	if e == nil {
		return nil, io.ErrUnexpectedEOF
	}
	return e, nil
}

// AddStanzaID is like [pushhost.AddStanzaID] for tokens. It returns a copy of a
// message with the ID that an account's archive has given to it, and without
// forged IDs in the account's name. If id is empty, it only removes the forged
// IDs.
func AddStanzaID(message pushhost.Tokens, account jid.JID, id string) pushhost.Tokens {
	account = account.Bare()
	var result pushhost.Tokens
	depth := 0
	forged := false // whether the current child of the message is left out
	for _, t := range message {
		switch t := t.(type) {
		case xml.StartElement:
			depth++
			if depth == 2 {
				forged = isStanzaID(t, account)
			}
		case xml.EndElement:
			depth--
			if depth == 1 && forged {
				forged = false
				continue
			}
			if depth == 0 && id != "" {
				added, _ := xmlstream.ReadAll(stanza.ID{ID: id, By: account}.TokenReader())
				result = append(result, added...)
			}
		}
		if !forged {
			result = append(result, t)
		}
	}
	return result
}

// isStanzaID reports whether start begins a stanza ID in the name of account.
func isStanzaID(start xml.StartElement, account jid.JID) bool {
	if start.Name.Local != "stanza-id" {
		return false
	}
	// A name without a namespace counts too, because the encoder then takes the
	// namespace from the attribute xmlns.
	if start.Name.Space != stanza.NSSid && start.Name.Space != "" {
		return false
	}
	return slices.ContainsFunc(start.Attr, func(a xml.Attr) bool {
		return a.Name.Local == "by" && addr.Same(a.Value, account.String())
	})
}

// splitter calls emit with a copy of each complete element that is written to
// it. With its TokenReader, it is the argument of a handler.
type splitter struct {
	xml.TokenReader
	emit    func(pushhost.Tokens)
	limited bool // whether an element may not exceed push.MaxStanzaBytes

	// The fields below describe the current element.
	tokens pushhost.Tokens
	depth  int
	size   int // of its names and texts, in bytes
}

func (w *splitter) EncodeToken(t xml.Token) error {
	if _, ok := t.(xml.StartElement); !ok && w.depth == 0 {
		return nil // white space between elements
	}
	w.tokens = append(w.tokens, xml.CopyToken(t))
	switch t := t.(type) {
	case xml.StartElement:
		w.depth++
		w.size += len("</>") + len(t.Name.Local)
		for _, a := range t.Attr {
			w.size += len(` =""`) + len(a.Name.Local) + len(a.Value)
		}
	case xml.CharData:
		w.size += len(t)
	case xml.EndElement:
		w.depth--
	}
	if w.limited && w.size > push.MaxStanzaBytes {
		return stream.PolicyViolation
	}
	if w.depth == 0 {
		w.emit(w.tokens)
		w.tokens = nil
		w.size = 0
	}
	return nil
}

// Encode accepts the same values as the encoder of an xmpp.Session.
func (w *splitter) Encode(v any) error {
	switch v := v.(type) {
	case xmlstream.WriterTo:
		_, err := v.WriteXML(w)
		return err
	case xmlstream.Marshaler:
		return w.copy(v.TokenReader())
	case xml.TokenReader:
		return w.copy(v)
	}
	text, err := xml.Marshal(v)
	if err != nil {
		return err
	}
	return w.copy(xml.NewDecoder(bytes.NewReader(text)))
}

func (w *splitter) EncodeElement(v any, start xml.StartElement) error {
	var text bytes.Buffer
	if err := xml.NewEncoder(&text).EncodeElement(v, start); err != nil {
		return err
	}
	return w.copy(xml.NewDecoder(&text))
}

// copy writes all tokens of r.
func (w *splitter) copy(r xml.TokenReader) error {
	_, err := xmlstream.Copy(w, r)
	return err
}
