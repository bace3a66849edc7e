package pushlink

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file rewrites the XML of an IQ, so that it fits into another stream.
//
// One fault in a client's XML would end the stream that all accounts share, and
// parsers differ in what they accept. So the Link writes the XML anew, without
// prefixes, and accepts only short names in ASCII.

// maxRewritten limits the result of parseIQ. The result can be much larger than
// the input, because each element repeats its namespace.
const maxRewritten = 2 * maxElement

var errXML = errors.New("its XML is not accepted")

var (
	// plainName matches the names that all parsers accept. Tigase accepts 1,024
	// characters (SimpleParser.java in tigase-xmltools).
	plainName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]{0,99}$`)
	// oddSpace matches characters that parsers use as separators, and the
	// namespaces that must not be declared (Namespaces in XML 1.0 §3).
	oddSpace = regexp.MustCompile(`[^!-~]|^http://www.w3.org/(XML/1998/namespace|2000/xmlns/)$`)
)

// A parsedIQ is the result of parseIQ.
type parsedIQ struct {
	element             // the start tag
	payloads []xml.Name // the names of the children
	children []byte     // the rewritten XML of the children
}

// parseIQ parses an IQ, and rewrites its children. After an error, the result
// still contains the start tag and the payloads that were read.
func parseIQ(data []byte) (parsedIQ, error) {
	var iq parsedIQ
	d := xml.NewDecoder(bytes.NewReader(bytes.TrimSpace(data)))
	token, _ := d.Token() // checkSyntax reports the error
	start, _ := token.(xml.StartElement)
	iq.element = elementOf(start)
	err := iq.rewriteChildren(d)
	if fault := checkSyntax(data); fault != nil {
		return iq, fmt.Errorf("%w: %v", errXML, fault)
	}
	return iq, err
}

// checkSyntax finds faults that package xml overlooks, such as duplicate
// attributes. Its errors do not quote the text of the stanza.
func checkSyntax(data []byte) error {
	r := stanzaxml.Parse(data)
	r.Open()
	return r.Close()
}

// rewriteChildren reads the rest of the IQ from d, and sets iq.payloads and
// iq.children.
func (iq *parsedIQ) rewriteChildren(d *xml.Decoder) error {
	var out bytes.Buffer
	w := xml.NewEncoder(&out)
	var open []xml.Name // the open descendants, as they were written
	for out.Len() <= maxRewritten {
		token, err := nextToken(d)
		if err != nil {
			return fmt.Errorf("%w: it is not well-formed", errXML)
		}
		switch t := token.(type) {
		case xml.StartElement:
			if len(open) == 0 {
				iq.payloads = append(iq.payloads, t.Name)
			}
			if err := checkStart(t, len(open)+2); err != nil {
				return err
			}
			t = plainStart(t)
			open = append(open, t.Name)
			token = t
		case xml.EndElement:
			if len(open) == 0 {
				err := w.Flush()
				iq.children = out.Bytes()
				return err
			}
			token = xml.EndElement{Name: open[len(open)-1]}
			open = open[:len(open)-1]
		}
		if err := w.EncodeToken(token); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: it repeats too many namespaces", errTooLarge)
}

// checkStart returns an error if a parser might refuse the element that begins
// with t. The IQ itself has depth 1.
func checkStart(t xml.StartElement, depth int) error {
	switch {
	case depth > maxDepth:
		return fmt.Errorf("%w: it has more than %d levels", errTooLarge, maxDepth)
	case !plainName.MatchString(t.Name.Local):
		return fmt.Errorf("%w: the name %.40q is unusual", errXML, t.Name.Local)
	case oddSpace.MatchString(t.Name.Space):
		return fmt.Errorf("%w: the namespace %.60q is unusual", errXML, t.Name.Space)
	}
	return nil
}

// plainStart returns t without the namespace of its stream, and without the
// attributes that have a prefix or an unusual name.
func plainStart(t xml.StartElement) xml.StartElement {
	if message.IsStanzaNS(t.Name.Space) {
		t.Name.Space = ""
	}
	t.Attr = slices.DeleteFunc(t.Attr, func(a xml.Attr) bool {
		isDeclaration := a.Name.Local == "xmlns" // the encoder writes its own
		return a.Name.Space != "" || isDeclaration || !plainName.MatchString(a.Name.Local)
	})
	return t
}
