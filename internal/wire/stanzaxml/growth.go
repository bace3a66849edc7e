package stanzaxml

import "fmt"

// This file limits how much a stanza grows when it is written again. Its sender
// can declare a long namespace once, and use it in thousands of names. A writer
// does not know the sender's prefixes, so it repeats the namespace.

const (
	// usualSpace is the length up to which a namespace can be repeated freely,
	// in bytes. The shortest element, <a/>, then becomes 29 times as long.
	usualSpace = 100
	// maxExcess limits the sum of the bytes beyond usualSpace.
	//
	// The limit must not depend on the size of the stanza. A client can return
	// a payload in an error (RFC 6120 §8.3.1), and write it more briefly than
	// its sender did. That client would then lose its stream.
	maxExcess = 16 << 10
)

// ErrGrowth is the error for a stanza that exceeds the limit of Growth.
var ErrGrowth = fmt.Errorf("%w: too many uses of long namespaces", ErrStanza)

// Growth counts the namespaces that are written for one stanza. Unless
// TooLarge reports true, the written stanza has at most 30 times its original
// size, plus 16 KiB.
type Growth struct{ excess int }

// Add counts a namespace that takes length bytes in the output.
func (g *Growth) Add(length int) { g.excess += max(length-usualSpace, 0) }

// TooLarge reports whether the stanza has to be refused.
func (g *Growth) TooLarge() bool { return g.excess > maxExcess }

// EscapedLen returns the number of bytes that AppendEscaped writes for a
// namespace whose separators are encoded.
func EscapedLen(space string) int {
	var buf [usualSpace]byte
	return len(AppendEscaped(buf[:0], EncodeSeparators(space)))
}

// GrowsTooMuch reports whether Append would exceed the limit of Growth.
func (e *Element) GrowsTooMuch() bool { return e.exceeds(new(Growth), "") }

// exceeds adds the namespaces of e and its descendants to g, and reports
// whether g has become too large. outer is the namespace of the parent.
func (e *Element) exceeds(g *Growth, outer string) bool {
	if e.Name.Space != outer {
		g.Add(EscapedLen(e.Name.Space))
	}
	for _, a := range e.Attrs {
		if g.TooLarge() {
			return true
		}
		g.Add(EscapedLen(a.Name.Space))
	}
	if g.TooLarge() {
		return true
	}
	for _, n := range e.Nodes {
		if n.Element != nil && n.exceeds(g, e.Name.Space) {
			return true
		}
	}
	return false
}
