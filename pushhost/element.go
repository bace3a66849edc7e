package pushhost

import (
	"bytes"
	"encoding/xml"
	"io"
	"slices"
	"strconv"
	"strings"

	"mellium.im/xmlstream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file reads the forms in which a server passes XML.

// Element is one top-level element of a stream, such as a stanza. A server that
// has its elements as text uses [XML], and one that reads tokens uses [Tokens].
// Others implement the method, which is that of xmlstream.Marshaler in
// mellium.im/xmlstream.
type Element interface {
	// TokenReader returns the tokens of the element, from its start to its end.
	// The package can call it several times, and from any goroutine.
	TokenReader() xml.TokenReader
}

// XML is the text of one Element. A stanza need not declare the namespace of
// its stream. If an Element embeds XML, the package reads that text.
type XML []byte

// TokenReader implements Element.
func (x XML) TokenReader() xml.TokenReader { return xml.NewDecoder(bytes.NewReader(x)) }

// embedsXML is XML, or a type that embeds it.
type embedsXML interface{ text() []byte }

func (x XML) text() []byte { return x }

// Tokens contains the tokens of one Element, such as the result of
// xmlstream.ReadAll.
type Tokens []xml.Token

// TokenReader implements Element. The caller can change the attributes of the
// tokens, as the sessions of mellium.im/xmpp do when they send them.
func (t Tokens) TokenReader() xml.TokenReader {
	return xmlstream.Map(func(t xml.Token) xml.Token {
		if start, ok := t.(xml.StartElement); ok && len(start.Attr) > 0 {
			return start.Copy()
		}
		return t
	})(t.reader())
}

// tokensOf returns the tokens of an element to a caller that does not change
// them.
func tokensOf(e Element) xml.TokenReader {
	if t, ok := e.(Tokens); ok {
		return t.reader()
	}
	return e.TokenReader()
}

func (t Tokens) reader() xml.TokenReader {
	return xmlstream.ReaderFunc(func() (xml.Token, error) {
		if len(t) == 0 {
			return nil, io.EOF
		}
		first := t[0]
		t = t[1:]
		return first, nil
	})
}

// Parsed is an Element that provides its own [push.Stanza]. A server implements
// it if it has already parsed the stanza, has its own IDs, or sets Stanza.Held
// or Stanza.Info. To make a payload of its own alert the user, it sets
// Stanza.Class to push.ClassImportant. It passes a Parsed for the message and
// for each copy. See also [Read].
type Parsed interface {
	Element
	// Stanza returns the stanza for an account. If Stanza.ID is empty, the
	// package sets it. The package can call Stanza several times, and from any
	// goroutine.
	Stanza(account string) push.Stanza
}

// kindOf returns the kind and the local name of an element. It reads only the
// start tag. The name is empty if the package has no use for the element. It is
// "request" for an IQ that the recipient must answer (RFC 6120 §8.2.3).
func kindOf(e Element) (push.Kind, string) {
	switch e := e.(type) {
	case nil:
		return push.KindNonza, ""
	case XML:
		return kindOfText(e)
	case embedsXML:
		return kindOfText(e.text())
	}
	for r := tokensOf(e); r != nil; {
		t, err := r.Token()
		if start, ok := t.(xml.StartElement); ok {
			if typ := attr(start, "type"); start.Name.Local == "iq" && (typ == "get" || typ == "set") {
				return push.KindIQ, "request"
			}
			return kindOfName([]byte(start.Name.Local))
		}
		if _, isText := t.(xml.CharData); err != nil || !isText {
			break
		}
	}
	return push.KindNonza, ""
}

// kindOfText is kindOf for text.
func kindOfText(data []byte) (push.Kind, string) {
	kind, name := kindOfName(localName(data))
	if kind == push.KindIQ {
		head, _, _ := bytes.Cut(data, []byte(">"))
		for _, typ := range [...]string{`="get"`, `='get'`, `="set"`, `='set'`} {
			if bytes.Contains(head, []byte("type"+typ)) {
				return kind, "request"
			}
		}
	}
	return kind, name
}

func kindOfName(name []byte) (push.Kind, string) {
	switch string(name) {
	case "message":
		return push.KindMessage, "message"
	case "presence":
		return push.KindPresence, "presence"
	case "iq":
		return push.KindIQ, "iq"
	}
	for _, known := range [...]string{"a", "r", "active", "enabled", "success", "bound", "resumed"} {
		if string(name) == known {
			return push.KindNonza, known
		}
	}
	return push.KindNonza, ""
}

// localName returns the name in the first tag of data, without its prefix.
func localName(data []byte) []byte {
	start := bytes.IndexByte(data, '<') + 1
	for i := start; start > 0 && i < len(data); i++ {
		switch data[i] {
		case ':':
			start = i + 1
		case ' ', '\t', '\r', '\n', '/', '>':
			return data[start:i]
		}
	}
	return nil
}

// tag is the start tag of a stanza.
type tag struct{ name, from, to, id, typ string }

// tagOf returns the start tag in data, even if the rest is not well-formed.
func tagOf(data []byte) tag {
	t := tag{name: string(localName(data))}
	if r := stanzaxml.Parse(data); r.Open() {
		t.from, t.to, t.id, t.typ = r.Attr("from"), r.Attr("to"), r.Attr("id"), r.Attr("type")
		return t
	}
	first, _ := xml.NewDecoder(bytes.NewReader(bytes.TrimSpace(data))).RawToken()
	start, _ := first.(xml.StartElement)
	t.from, t.to = attr(start, "from"), attr(start, "to")
	t.id, t.typ = attr(start, "id"), attr(start, "type")
	return t
}

// attr returns the value of an attribute without a prefix.
func attr(start xml.StartElement, name string) string {
	for _, a := range start.Attr {
		if a.Name == (xml.Name{Local: name}) {
			return a.Value
		}
	}
	return ""
}

// xmlOf returns the text of an element. If its tokens end early or exceed
// push.MaxStanzaBytes, the text is incomplete, and parsers refuse it.
//
// xml.Encoder would declare a namespace twice if a token has it both in its
// name and as an attribute, as the tokens of xml.Decoder do.
func xmlOf(e Element) []byte {
	switch e := e.(type) {
	case nil:
		return nil
	case embedsXML:
		return e.text()
	}
	var b bytes.Buffer
	var open []xml.Name
	for r := tokensOf(e); r != nil && b.Len() <= push.MaxStanzaBytes; {
		t, err := r.Token()
		switch t := t.(type) {
		case xml.StartElement:
			outer := ""
			if len(open) > 0 {
				outer = open[len(open)-1].Space
			}
			open = append(open, writeStart(&b, t, outer))
		case xml.CharData:
			if len(open) > 0 {
				_ = xml.EscapeText(&b, t)
			}
		case xml.EndElement:
			if len(open) == 0 {
				return b.Bytes()
			}
			b.WriteString("</" + open[len(open)-1].Local + ">")
			if open = open[:len(open)-1]; len(open) == 0 {
				return b.Bytes()
			}
		}
		if t == nil || err != nil {
			break
		}
	}
	return b.Bytes()
}

// writeStart writes a start tag, and returns the name of its element. The
// argument outer is the namespace of the parent.
func writeStart(b *bytes.Buffer, start xml.StartElement, outer string) xml.Name {
	name := start.Name
	if name.Space == "" {
		name.Space = attr(start, "xmlns")
	}
	b.WriteString("<" + name.Local)
	if name.Space == "" {
		name.Space = outer
	} else if name.Space != outer {
		writeAttr(b, "xmlns", name.Space)
	}
	for i, a := range start.Attr {
		switch a.Name.Space {
		case "":
			if a.Name.Local != "xmlns" {
				writeAttr(b, a.Name.Local, a.Value)
			}
		case "xmlns":
		case "xml", "http://www.w3.org/XML/1998/namespace":
			writeAttr(b, "xml:"+a.Name.Local, a.Value)
		default:
			prefix := "n" + strconv.Itoa(i)
			writeAttr(b, "xmlns:"+prefix, a.Name.Space)
			writeAttr(b, prefix+":"+a.Name.Local, a.Value)
		}
		if b.Len() > push.MaxStanzaBytes {
			break
		}
	}
	b.WriteByte('>')
	return name
}

func writeAttr(b *bytes.Buffer, name, value string) {
	b.WriteString(" " + name + `="`)
	_ = xml.EscapeText(b, []byte(value))
	b.WriteByte('"')
}

// AddStanzaID returns a copy of a message with the ID that an account's archive
// has given to it (XEP-0359). It removes other IDs in the account's name, which
// the sender has forged (XEP-0359 §3). If id is empty, it only removes them.
//
// Use the result for [Host.Message], and for all copies that the account's
// clients receive. If message is not one well-formed element, AddStanzaID
// returns it unchanged.
func AddStanzaID(message []byte, account, id string) []byte {
	var b bytes.Buffer
	d := xml.NewDecoder(bytes.NewReader(message))
	copied, depth := 0, 0
	for {
		before := int(d.InputOffset())
		t, err := d.Token()
		if err != nil || depth > push.MaxStanzaDepth {
			return message
		}
		switch t := t.(type) {
		case xml.StartElement:
			if depth != 1 || t.Name != (xml.Name{Space: nsStanzaID, Local: "stanza-id"}) ||
				!slices.ContainsFunc(t.Attr, func(a xml.Attr) bool {
					return a.Name.Local == "by" && addr.Same(a.Value, account)
				}) {
				depth++
				continue
			}
			if d.Skip() != nil {
				return message
			}
			b.Write(message[copied:before])
			copied = int(d.InputOffset())
		case xml.EndElement:
			if depth--; depth > 0 {
				continue
			}
			end := message[before:d.InputOffset()]
			if len(bytes.TrimSpace(message[d.InputOffset():])) > 0 {
				return message
			}
			b.Write(message[copied:before])
			if len(end) == 0 { // the element is one tag, which ends with "/>"
				end = endTagOf(b.Bytes())
				b.Truncate(b.Len() - 2)
				b.WriteByte('>')
			}
			writeStanzaID(&b, account, id)
			b.Write(end)
			return b.Bytes()
		case xml.Comment, xml.ProcInst, xml.Directive: // RFC 6120 §11.1
			return message
		}
	}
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
