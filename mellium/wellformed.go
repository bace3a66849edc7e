package mellium

import (
	"encoding/xml"
	"slices"
	"strings"
	"unicode/utf8"

	"mellium.im/xmlstream"

	"github.com/xmpp-push/push/pushhost"
)

// This file finds the start tags that package xml reads, and then writes in a
// form that other parsers refuse. With such a tag, anybody could end the stream
// of a message's recipient.

// These namespaces are reserved (Namespaces in XML 1.0 §3).
const (
	nsXML   = "http://www.w3.org/XML/1998/namespace"
	nsXMLNS = "http://www.w3.org/2000/xmlns/"
)

// isWellFormed reports whether an encoder writes start as a well-formed tag.
func isWellFormed(start xml.StartElement) bool {
	if !isValidName(start.Name) {
		return false
	}
	for _, a := range start.Attr {
		if !isValidName(a.Name) {
			return false
		}
	}
	return !repeatsAttribute(start.Attr)
}

// isValidName reports whether a name that a decoder has read is valid without
// its prefix. For example, package xml reads "p:1", and writes it as "1".
func isValidName(name xml.Name) bool {
	local := name.Local
	// A server's own tokens can have a prefix in Local, as in "xml:lang".
	hasBadColon := strings.HasPrefix(local, ":") || strings.HasSuffix(local, ":")
	if name.Space == nsXMLNS || local == "" || hasBadColon {
		return false
	}
	if local[0] < utf8.RuneSelf {
		return strings.IndexByte("-.0123456789", local[0]) < 0
	}
	_, err := xml.NewDecoder(strings.NewReader("<" + local + "/>")).RawToken()
	return err == nil
}

// isReserved reports whether an element has the prefix "xml". Such an element
// is well-formed but has no meaning, and package xml writes it wrongly.
func isReserved(start xml.StartElement) bool { return start.Name.Space == nsXML }

// withoutReserved removes the reserved descendants of e.
func withoutReserved(e pushhost.Tokens) pushhost.Tokens {
	found := slices.ContainsFunc(e[1:], func(t xml.Token) bool {
		start, ok := t.(xml.StartElement)
		return ok && isReserved(start)
	})
	if !found {
		return e
	}
	rest, _ := xmlstream.ReadAll(xmlstream.RemoveElement(isReserved)(e[1:].TokenReader()))
	return append(e[:1], rest...)
}

// repeatsAttribute reports whether two attributes have the same name.
func repeatsAttribute(attrs []xml.Attr) bool {
	const few = 16 // for more attributes, a map avoids quadratic time
	if len(attrs) > few {
		names := make(map[xml.Name]bool, len(attrs))
		for _, a := range attrs {
			names[a.Name] = true
		}
		return len(names) < len(attrs)
	}
	for i, a := range attrs {
		hasName := func(other xml.Attr) bool { return other.Name == a.Name }
		if slices.ContainsFunc(attrs[:i], hasName) {
			return true
		}
	}
	return false
}
