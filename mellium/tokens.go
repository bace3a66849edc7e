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
func Read(r xml.TokenReader, start *xml.StartElement) (e pushhost.Tokens, err error) {
	w := &splitter{limited: true, emit: func(all pushhost.Tokens) { e = all }}
	_, err = xmlstream.Copy(w, xmlstream.MultiReader(xmlstream.Token(*start), xmlstream.InnerElement(r)))
	if err == nil && e == nil {
		err = io.ErrUnexpectedEOF
	}
	return e, err
}

// AddStanzaID is like [pushhost.AddStanzaID] for tokens. It returns a copy of a
// message with the ID that an account's archive has given to it, and without
// forged IDs in the account's name. If id is empty, it only removes those.
func AddStanzaID(message pushhost.Tokens, account jid.JID, id string) (result pushhost.Tokens) {
	depth, forged := 0, false
	for _, t := range message {
		switch t := t.(type) {
		case xml.StartElement:
			if depth++; depth == 2 {
				// The encoder uses the attribute xmlns if the name has no
				// namespace.
				forged = t.Name.Local == "stanza-id" && (t.Name.Space == stanza.NSSid || t.Name.Space == "") &&
					slices.ContainsFunc(t.Attr, func(a xml.Attr) bool {
						return a.Name.Local == "by" && addr.Same(a.Value, account.Bare().String())
					})
			}
		case xml.EndElement:
			if depth--; depth == 1 && forged {
				forged = false
				continue
			} else if depth == 0 && id != "" {
				added, _ := xmlstream.ReadAll(stanza.ID{ID: id, By: account.Bare()}.TokenReader())
				result = append(result, added...)
			}
		}
		if !forged {
			result = append(result, t)
		}
	}
	return result
}

// splitter calls emit with a copy of each complete element that is written to
// it. With its TokenReader, it is the argument of a handler.
type splitter struct {
	xml.TokenReader
	emit    func(pushhost.Tokens)
	limited bool // set if size is limited

	tokens      pushhost.Tokens // of the current element
	depth, size int
	emitted     bool
}

func (w *splitter) EncodeToken(t xml.Token) error {
	if _, ok := t.(xml.StartElement); !ok && w.depth == 0 {
		return nil // white space between elements
	}
	w.tokens = append(w.tokens, xml.CopyToken(t))
	switch t := t.(type) {
	case xml.StartElement:
		w.depth, w.size = w.depth+1, w.size+len("</>")+len(t.Name.Local)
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
		w.tokens, w.emitted = nil, true
	}
	return nil
}

// Encode accepts the same values as the encoder of an xmpp.Session.
func (w *splitter) Encode(v any) (err error) {
	switch v := v.(type) {
	case xmlstream.WriterTo:
		_, err = v.WriteXML(w)
	case xmlstream.Marshaler:
		_, err = xmlstream.Copy(w, v.TokenReader())
	case xml.TokenReader:
		_, err = xmlstream.Copy(w, v)
	default:
		var text []byte
		if text, err = xml.Marshal(v); err == nil {
			_, err = xmlstream.Copy(w, xml.NewDecoder(bytes.NewReader(text)))
		}
	}
	return err
}

func (w *splitter) EncodeElement(v any, start xml.StartElement) error {
	var text bytes.Buffer
	if err := xml.NewEncoder(&text).EncodeElement(v, start); err != nil {
		return err
	}
	return w.Encode(xml.NewDecoder(&text))
}
