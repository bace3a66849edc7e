package xmpp

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"html"
	"slices"
)

// A query has the filters of XEP-0313 §4.1, and the paging of XEP-0059.
type query struct {
	XMLName xml.Name `xml:"urn:xmpp:mam:2 query"`
	ID      string   `xml:"queryid,attr"`
	Form    Form     `xml:"x"`
	Max     uint     `xml:"set>max"`
	After   string   `xml:"set>after"`
	Before  *string  `xml:"set>before"` // an empty one asks for the last page
}

// Query returns the stanzas that answer a query for the archive of iq.To.
func (d *Database) Query(iq Element) (stanzas [][]byte, err error) {
	var q query
	if err := xml.Unmarshal([]byte(iq.Inner), &q); err != nil || iq.Type != "set" {
		return [][]byte{iq.Refusal("feature-not-implemented")}, nil
	}
	page, isComplete, err := d.page(iq.To, q)
	if err != nil {
		return nil, err
	}
	var ids string
	for _, m := range page {
		const format = `<result xmlns="urn:xmpp:mam:2" queryid="%s" id="%s">` +
			`<forwarded xmlns="urn:xmpp:forward:0">%s%s</forwarded></result>`
		result := fmt.Sprintf(format, html.EscapeString(q.ID), m.ID, m.delay(), m.Message)
		stanzas = append(stanzas, Stanza("message", "", iq.To, iq.From, result))
		ids = fmt.Sprintf("<first>%s</first><last>%s</last>", page[0].ID, m.ID)
	}
	const format = `<fin xmlns="urn:xmpp:mam:2" complete="%t">` +
		`<set xmlns="http://jabber.org/protocol/rsm">%s</set></fin>`
	return append(stanzas, iq.Result(fmt.Sprintf(format, isComplete, ids))), nil
}

// page returns the messages that q asks for, oldest first. It reports whether
// that page is the last one in the direction of q. A time or an ID that the
// archive does not know sets no limit, so that a client misses no message.
func (d *Database) page(owner string, q query) (page []archived, isComplete bool, err error) {
	size := int(min(cmp.Or(q.Max, maxPage), maxPage))
	order := "ASC"
	if q.Before != nil {
		order = "DESC"
	}
	page, err = d.find(`owner = ? AND ? IN ('', contact)
		AND time >= coalesce(round(unixepoch(?, 'subsec') * 1000), time)
		AND time <= coalesce(round(unixepoch(?, 'subsec') * 1000), time)
		AND number > coalesce((SELECT number FROM archive WHERE id = ?), 0)
		AND number < coalesce((SELECT number FROM archive WHERE id = ?), 1e18)
		ORDER BY number `+order+` LIMIT ?`,
		owner, Bare(q.Form.Value("with")), q.Form.Value("start"), q.Form.Value("end"),
		q.After, q.Before, size+1)
	if err != nil {
		return nil, false, err
	}
	isComplete = len(page) <= size
	page = page[:min(len(page), size)]
	if q.Before != nil {
		slices.Reverse(page)
	}
	return page, isComplete, nil
}
