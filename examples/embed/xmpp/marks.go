package xmpp

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"slices"
	"time"
)

// marks are the children that the server adds to a message. They follow those
// of the sender, and each field gets the last child of its name.
type marks struct {
	XMLName  xml.Name `xml:"message"`
	StanzaID mark     `xml:"urn:xmpp:sid:0 stanza-id"`
	Result   mark     `xml:"urn:xmpp:mam:2 result"`
	Delay    mark     `xml:"urn:xmpp:delay delay"`
}

type mark struct {
	ID   string `xml:"id,attr"`
	From string `xml:"from,attr"`
}

// ArchiveIDs returns the IDs of the archived messages among stanzas, including
// the results of queries. A message that is not archived can add an ID of its
// sender's choice.
func ArchiveIDs(stanzas [][]byte) (ids []string) {
	for _, stanza := range stanzas {
		var m marks
		_ = xml.Unmarshal(stanza, &m) // other stanzas have no marks
		if id := cmp.Or(m.StanzaID.ID, m.Result.ID); id != "" {
			ids = append(ids, id)
		}
	}
	return ids
}

// needsDelay reports whether a stanza is a message that lacks its time. A
// query's result has that inside, and a message that has waited has it from
// the domain.
func needsDelay(stanza []byte, domain string) bool {
	var m marks
	err := xml.Unmarshal(stanza, &m)
	return err == nil && m.Result.ID == "" && m.Delay.From != domain
}

// withDelay returns a copy of a message with the time at which a domain got it.
func withDelay(message []byte, domain string, t time.Time) []byte {
	const end = "</message>" // as Element.XML writes it
	return slices.Concat(bytes.TrimSuffix(message, []byte(end)), []byte(delay(domain, t)+end))
}

// delay returns the element with which a domain names a time (XEP-0203).
func delay(domain string, t time.Time) string {
	const format = `<delay xmlns="urn:xmpp:delay" from="%s" stamp="%s"/>`
	t = t.Truncate(time.Millisecond) // slixmpp 1.8 cannot read nanoseconds
	return fmt.Sprintf(format, domain, t.UTC().Format(time.RFC3339Nano))
}
