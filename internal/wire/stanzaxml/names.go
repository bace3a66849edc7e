package stanzaxml

import (
	"encoding/xml"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file finds the names and namespaces that package xml reads and writes,
// but that other parsers refuse.

// These namespaces must not be declared (Namespaces in XML 1.0 §3).
const (
	xmlNS   = "http://www.w3.org/XML/1998/namespace" // of the prefix xml
	xmlnsNS = "http://www.w3.org/2000/xmlns/"
)

// IsLocalName reports whether a name that a decoder has read is valid without
// its prefix. For example, package xml reads "p:1", and writes it as "1".
func IsLocalName(s string) bool {
	if s == "" || strings.Contains(s, ":") {
		return false
	}
	if s[0] < utf8.RuneSelf {
		return isNameStart(s[0])
	}
	_, err := xml.NewDecoder(strings.NewReader("<" + s + "/>")).RawToken()
	return err == nil
}

// IsReserved reports whether no element inside a stanza may have a namespace.
func IsReserved(space string) bool {
	return space == xmlNS || space == xmlnsNS || IsStreamSpace(space)
}

// IsStreamSpace reports whether space is the namespace of the streams over TCP
// or WebSocket. mellium.im/xmpp ends a stream at such an element, even inside a
// stanza (internal/stream/reader.go).
func IsStreamSpace(space string) bool {
	return space == "http://etherx.jabber.org/streams" ||
		space == "urn:ietf:params:xml:ns:xmpp-framing"
}

// HasSeparator reports whether Expat can refuse a namespace. That parser joins
// a namespace and a name with a character that its caller chooses, and refuses
// a namespace with that character (addBinding in xmlparse.c). slixmpp uses "}",
// aioxmpp a space, and ejabberd a newline. Prosody passes on a tab or a
// carriage return unescaped (util/stanza.lua), which makes it a space.
func HasSeparator(space string) bool { return strings.ContainsAny(space, "} \n\t\r") }

// EncodeSeparators writes the separators of a namespace as a URI does (RFC 3986
// §2.1). A valid namespace is a URI, and so stays the same.
func EncodeSeparators(space string) string {
	if !HasSeparator(space) {
		return space
	}
	return separators.Replace(space)
}

var separators = strings.NewReplacer("}", "%7D", " ", "%20", "\n", "%0A", "\t", "%09", "\r", "%0D")

// RepeatsAttribute reports whether two attributes have the same name. It reads
// the namespace of each attribute, so the caller must limit their total length.
func RepeatsAttribute(attrs []xml.Attr) bool {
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
