package sce

import (
	"slices"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file finds and shortens the elements that mention somebody. They tell an
// app why a line of a channel concerns its user.

const (
	nsMarkup   = "urn:xmpp:markup:0"
	nsMentions = "urn:xmpp:mentions:0"
)

// isMention reports whether a child of a message mentions somebody, in a form
// that package message reads.
func isMention(e *stanzaxml.Element) bool {
	switch e.Name.Space {
	case nsMentions, "urn:fluux:mentions:0":
		return true
	case "urn:xmpp:reference:0":
		return e.Attr("type") == "mention" && fileForm(e) == ""
	case nsMarkup:
		return slices.ContainsFunc(e.Nodes, hasMention)
	}
	return false
}

// hasMention reports whether a child of <markup/> contains a mention.
func hasMention(span stanzaxml.Node) bool { return span.Child(nsMentions, "mention") != nil }

// trimMentions removes the positions of the mentions, because the body may be
// shortened. If the mentions still have more than limit bytes, it removes them,
// so that they do not displace the text.
func (s *Stanza) trimMentions(limit int) {
	var written []byte
	for _, e := range s.root.Children() {
		if !isMention(e) {
			continue
		}
		removePosition(e)
		if e.Name.Space == nsMarkup {
			trimMarkup(e)
		}
		written = e.Append(written)
	}
	if len(written) > limit {
		s.removeMentions()
	}
}

// trimMarkup keeps only the spans with mentions. A span needs a position
// (XEP-0394), so each gets an empty one.
func trimMarkup(e *stanzaxml.Element) {
	e.Nodes = slices.DeleteFunc(e.Nodes, func(n stanzaxml.Node) bool { return !hasMention(n) })
	for _, span := range e.Children() {
		span.SetAttr("start", "0")
		span.SetAttr("end", "0")
	}
}

func (s *Stanza) removeMentions() {
	s.removeOthers(func(e *stanzaxml.Element) bool { return !isMention(e) })
}
