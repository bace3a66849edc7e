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
	To       string   `xml:"to,attr"`
	StanzaID mark     `xml:"urn:xmpp:sid:0 stanza-id"`
	Result   mark     `xml:"urn:xmpp:mam:2 result"`
	Delay    mark     `xml:"urn:xmpp:delay delay"`
}

type mark struct {
	ID   string `xml:"id,attr"`
	From string `xml:"from,attr"`
}

// A note has what a Queue knows about one of its stanzas, so that a backlog
// need not be parsed again.
type note struct {
	// ID is that of the archived message, also in the result of a query. A
	// message that is not archived can have an ID of its sender's choice.
	ID string
	// Time is when the message was queued. It is zero for other stanzas, and
	// for a query's result or a waiting message, which already have their time.
	Time time.Time
}

// noteOf returns the note for a stanza that is queued at the given time.
func noteOf(stanza []byte, queued time.Time) note {
	var m marks
	if err := xml.Unmarshal(stanza, &m); err != nil { // it is no message
		return note{}
	}
	n := note{ID: cmp.Or(m.StanzaID.ID, m.Result.ID)}
	if m.Result.ID == "" && m.Delay.From != Domain(m.To) {
		n.Time = queued
	}
	return n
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
