package mellium

import (
	"encoding/xml"
	"slices"
	"strings"
	"unicode/utf8"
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
	if start.Name.Space == nsXML || !isValidName(start.Name) {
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
	if name.Space == nsXMLNS || local == "" || strings.Contains(local, ":") {
		return false
	}
	if local[0] < utf8.RuneSelf {
		return strings.IndexByte("-.0123456789", local[0]) < 0
	}
	_, err := xml.NewDecoder(strings.NewReader("<" + local + "/>")).RawToken()
	return err == nil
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
