package xmpp

import (
	"encoding/xml"
	"fmt"
	"html"
	"time"
)

// An Archived is a message in an archive (XEP-0313).
type Archived struct {
	ID      string
	Time    time.Time
	Message []byte
}

// Delayed returns the message with its time, for a late delivery by a domain.
func (m Archived) Delayed(domain string) []byte { return withDelay(m.Message, domain, m.Time) }

// A Query has the filters of XEP-0313 §4.1, and the paging of XEP-0059.
type Query struct {
	XMLName xml.Name `xml:"urn:xmpp:mam:2 query"`
	ID      string   `xml:"queryid,attr"`
	Fields  []struct {
		Name  string `xml:"var,attr"`
		Value string `xml:"value"`
	} `xml:"x>field"`
	Max    uint    `xml:"set>max"`
	After  string  `xml:"set>after"`
	Before *string `xml:"set>before"` // an empty one asks for the last page
}

// Query returns the query in the IQ e, and reports whether it is valid.
func (e Element) Query() (q Query, ok bool) {
	err := xml.Unmarshal([]byte(e.Inner), &q)
	return q, err == nil && e.Type == "set" && len(q.ID) <= maxID
}

// A Page is the part of an archive that answers a query.
type Page struct {
	Messages   []Archived
	IsComplete bool // it is the last page in the direction of the query
	Count      int  // the number of messages on all pages; zero if unknown
}

// Page returns the stanzas that answer the IQ e, whose query is q.
func (e Element) Page(q Query, page Page) (stanzas [][]byte) {
	isOfRoom := e.To != Bare(e.From)
	var set string
	for _, m := range page.Messages {
		if isOfRoom { // Monal discards a line with a recipient (XEP-0313 §6.1.2)
			line := Parse(m.Message)
			line.To = ""
			m.Message = line.XML()
		}
		const format = `<result xmlns="urn:xmpp:mam:2" queryid="%s" id="%s">` +
			`<forwarded xmlns="urn:xmpp:forward:0">%s%s</forwarded></result>`
		stamp := delay(Domain(e.To), m.Time)
		result := fmt.Sprintf(format, html.EscapeString(q.ID), m.ID, stamp, m.Message)
		stanzas = append(stanzas, Stanza("message", "", e.To, e.From, result))
		set = fmt.Sprintf("<first>%s</first><last>%s</last>", page.Messages[0].ID, m.ID)
	}
	if page.Count > 0 {
		set += fmt.Sprintf("<count>%d</count>", page.Count)
	}
	const format = `<fin xmlns="urn:xmpp:mam:2" complete="%t">` +
		`<set xmlns="http://jabber.org/protocol/rsm">%s</set></fin>`
	return append(stanzas, e.Result(fmt.Sprintf(format, page.IsComplete, set)))
}
