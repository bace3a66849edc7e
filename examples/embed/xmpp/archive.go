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

// maxQueryID limits the ID of a query, which each result repeats.
const maxQueryID = 1024

// Query returns the query in the IQ e, and reports whether it is valid.
func (e Element) Query() (q Query, ok bool) {
	err := xml.Unmarshal([]byte(e.Inner), &q)
	return q, err == nil && e.Type == "set" && len(q.ID) <= maxQueryID
}

// Page returns the stanzas that answer the IQ e, whose query is q. isComplete
// says whether the page is the last one in the direction of q.
func (e Element) Page(q Query, page []Archived, isComplete bool) (stanzas [][]byte) {
	var ids string
	for _, m := range page {
		const format = `<result xmlns="urn:xmpp:mam:2" queryid="%s" id="%s">` +
			`<forwarded xmlns="urn:xmpp:forward:0">%s%s</forwarded></result>`
		stamp := delay(Domain(e.To), m.Time)
		result := fmt.Sprintf(format, html.EscapeString(q.ID), m.ID, stamp, m.Message)
		stanzas = append(stanzas, Stanza("message", "", e.To, e.From, result))
		ids = fmt.Sprintf("<first>%s</first><last>%s</last>", page[0].ID, m.ID)
	}
	const format = `<fin xmlns="urn:xmpp:mam:2" complete="%t">` +
		`<set xmlns="http://jabber.org/protocol/rsm">%s</set></fin>`
	return append(stanzas, e.Result(fmt.Sprintf(format, isComplete, ids)))
}
