package stanzaxml

import (
	"bytes"
	"encoding/xml"
	"slices"
)

// Outline returns what is needed to refuse a stanza that exceeds a limit: its
// start tag with the attributes of RFC 6120 §8.1, and its first child without
// attributes and content. It returns nil if data does not begin with two start
// tags.
func Outline(data []byte) []byte {
	d := xml.NewDecoder(bytes.NewReader(data))
	var tags []xml.StartElement
	for len(tags) < 2 {
		t, err := d.Token()
		if _, isEnd := t.(xml.EndElement); isEnd || err != nil {
			return nil
		}
		if start, ok := t.(xml.StartElement); ok {
			tags = append(tags, start)
		}
	}
	root, child := tags[0], tags[1]
	b := AppendAttr([]byte("<"+root.Name.Local), "xmlns", root.Name.Space)
	common := []string{"to", "from", "id", "type"}
	for _, a := range root.Attr {
		if a.Name.Space == "" && slices.Contains(common, a.Name.Local) {
			b = AppendAttr(b, a.Name.Local, a.Value)
		}
	}
	b = AppendAttr(append(b, "><"+child.Name.Local...), "xmlns", child.Name.Space)
	return append(b, "/></"+root.Name.Local+">"...)
}
