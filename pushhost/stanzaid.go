package pushhost

import (
	"bytes"
	"encoding/xml"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
)

// This file adds the ID of an account's archive to a message.

const (
	nsStanzaID    = "urn:xmpp:sid:0"
	emptyStanzaID = `<stanza-id xmlns="` + nsStanzaID + `" by="" id=""/>`
)

// AddStanzaID returns a copy of a message with the ID that an account's archive
// has given to it (XEP-0359). It removes other IDs in the account's name, which
// the sender has forged (XEP-0359 §3). If id is empty, it only removes them.
//
// Use the result for [Host.Message], and for all copies that the account's
// clients receive. If message is not one well-formed element, AddStanzaID
// returns it unchanged.
func AddStanzaID(message []byte, account, id string) []byte {
	// A session's queue can hold the result for days, so it has no spare room.
	size := len(message) + len(emptyStanzaID) + len(account) + len(id)
	body := bytes.NewBuffer(make([]byte, 0, size))
	endTag, ok := writeWithoutStanzaIDs(body, message, account)
	if !ok {
		return message
	}
	if len(endTag) == 0 { // the element is one tag, which ends with "/>"
		endTag = endTagOf(body.Bytes())
		body.Truncate(body.Len() - len("/>"))
		body.WriteByte('>')
	}
	writeStanzaID(body, account, id)
	body.Write(endTag)
	return body.Bytes()
}

// writeWithoutStanzaIDs writes a message up to its end tag to body, without the
// IDs in the account's name. It returns the end tag. The result ok is false if
// the message is not one well-formed element.
func writeWithoutStanzaIDs(body *bytes.Buffer, message []byte,
	account string) (endTag []byte, ok bool) {
	d := xml.NewDecoder(bytes.NewReader(message))
	var copied int64 // the offset up to which body has the message
	for depth := 0; depth <= push.MaxStanzaDepth; {
		start := d.InputOffset()
		t, err := d.Token()
		if err != nil {
			return nil, false
		}
		switch t := t.(type) {
		case xml.StartElement:
			if depth != 1 || !isStanzaIDBy(t, account) {
				depth++
				continue
			}
			if d.Skip() != nil {
				return nil, false
			}
			body.Write(message[copied:start])
			copied = d.InputOffset()
		case xml.EndElement:
			depth--
			if depth == 0 {
				end := d.InputOffset()
				body.Write(message[copied:start])
				return message[start:end], len(bytes.TrimSpace(message[end:])) == 0
			}
		case xml.Comment, xml.ProcInst, xml.Directive: // RFC 6120 §11.1
			return nil, false
		}
	}
	return nil, false
}

// isStanzaIDBy reports whether start begins an ID in the account's name.
func isStanzaIDBy(start xml.StartElement, account string) bool {
	if start.Name != (xml.Name{Space: nsStanzaID, Local: "stanza-id"}) {
		return false
	}
	return slices.ContainsFunc(start.Attr, func(a xml.Attr) bool {
		return a.Name.Local == "by" && addr.Same(a.Value, account)
	})
}

// endTagOf returns the end tag for the start tag in data.
func endTagOf(data []byte) []byte {
	_, name, _ := strings.Cut(string(data), "<")
	return []byte("</" + name[:strings.IndexAny(name, " \t\r\n/")] + ">")
}

func writeStanzaID(w *bytes.Buffer, account, id string) {
	if id != "" {
		w.WriteString(`<stanza-id xmlns="` + nsStanzaID + `"`)
		writeAttr(w, "by", account)
		writeAttr(w, "id", id)
		w.WriteString("/>")
	}
}
