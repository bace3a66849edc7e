package pushhost

import (
	"bytes"
	"encoding/xml"
	"strconv"

	"github.com/xmpp-push/push"
)

// This file turns an element's tokens into text.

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
	r := tokensOf(e)
	if r == nil {
		return nil
	}
	var w elementWriter
	for w.Len() <= push.MaxStanzaBytes {
		t, err := r.Token()
		if t == nil {
			break
		}
		done := w.writeToken(t)
		if done || err != nil {
			break
		}
	}
	return w.Bytes()
}

// elementWriter writes the tokens of one element.
type elementWriter struct {
	bytes.Buffer
	open []xml.Name // the elements that have not ended, outermost first
}

// writeToken writes a token, and reports whether the element has ended.
func (w *elementWriter) writeToken(t xml.Token) (done bool) {
	var parent xml.Name
	if len(w.open) > 0 {
		parent = w.open[len(w.open)-1]
	}
	switch t := t.(type) {
	case xml.StartElement:
		w.open = append(w.open, writeStart(&w.Buffer, t, parent.Space))
	case xml.CharData:
		if len(w.open) > 0 {
			_ = xml.EscapeText(w, t)
		}
	case xml.EndElement:
		if len(w.open) > 0 {
			w.WriteString("</" + parent.Local + ">")
			w.open = w.open[:len(w.open)-1]
		}
		return len(w.open) == 0
	}
	return false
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
