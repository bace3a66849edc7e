package sce

import (
	"encoding/xml"
	"slices"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file finds and shortens the elements that describe a photo or a file.

// fileForm returns the namespace of the protocol with which a child of a
// message describes a file (XEP-0385, XEP-0447, XEP-0066), or "". A message
// often has each file in several forms. Borogove reads only nsSIMS (Message.hx,
// fromStanza).
func fileForm(e *stanzaxml.Element) string {
	switch {
	case e.Name.Space == nsSIMS, e.Child(nsSIMS, "media-sharing") != nil:
		return nsSIMS
	case e.Name.Space == nsSFS:
		return nsSFS
	case e.Child(nsOOB, "url") != nil:
		return nsOOB
	}
	return ""
}

// firstFile returns the first of the nodes that has the given form, or nil.
func firstFile(nodes []stanzaxml.Node, form string) *stanzaxml.Element {
	for _, n := range nodes {
		if n.Element != nil && fileForm(n.Element) == form {
			return n.Element
		}
	}
	return nil
}

// removeLaterFiles keeps only the first file of each form.
func (s *Stanza) removeLaterFiles() {
	seen := make(map[string]bool)
	s.removeOthers(func(e *stanzaxml.Element) bool {
		form := fileForm(e)
		isLater := form != "" && seen[form]
		seen[form] = true
		return !isLater
	})
}

// trimFiles calls trimFile for each file. It also removes a file's position in
// the body (XEP-0372), because the body may be shortened.
func (s *Stanza) trimFiles() {
	for _, e := range s.root.Children() {
		if fileForm(e) == "" {
			continue
		}
		removePosition(e)
		trimFile(e)
	}
}

// removePosition removes the attributes with which e refers to a part of the
// body.
func removePosition(e *stanzaxml.Element) {
	e.Attrs = slices.DeleteFunc(e.Attrs, func(a xml.Attr) bool {
		return a.Name.Local == "begin" || a.Name.Local == "end"
	})
}

// maxDescription is the length of a file's shortened description, in
// characters.
const maxDescription = 200

// trimFile removes the previews below e (XEP-0264), which can contain a whole
// picture. It also shortens long descriptions.
func trimFile(e *stanzaxml.Element) {
	if e.Name.Local == "desc" {
		if chars := []rune(e.Text()); len(chars) > maxDescription {
			e.SetText(string(chars[:maxDescription]) + "…")
		}
		return
	}
	e.Nodes = slices.DeleteFunc(e.Nodes, func(n stanzaxml.Node) bool {
		return n.Element != nil && n.Name.Space == "urn:xmpp:thumbs:1"
	})
	for _, child := range e.Children() {
		trimFile(child)
	}
}
