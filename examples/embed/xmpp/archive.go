package xmpp

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"html"
	"log"
	"slices"
	"time"
)

// The archive (XEP-0313) is also the offline storage (XEP-0160): a received
// message waits there until a client has confirmed it.

// These limit the messages that a client gets at once. Their sum must be well
// below the length of a Queue.
const (
	maxPage    = 100 // for a query
	maxWaiting = 500 // for a login; the others come with a query or a later login
)

type archived struct {
	ID      string
	Time    time.Time
	Message []byte
}

// row returns the columns after number. A message from its owner never waits.
func (m archived) row(owner string, waits bool) []any {
	e := Parse(m.Message)
	contact := Bare(e.From)
	if contact == owner {
		contact = Bare(e.To)
		waits = false
	}
	return []any{owner, contact, m.ID, m.Time.UnixMilli(), string(m.Message), waits}
}

// delay returns the element that has the time of m (XEP-0203).
func (m archived) delay() string {
	return `<delay xmlns="urn:xmpp:delay" stamp="` + m.Time.UTC().Format(time.RFC3339Nano) + `"/>`
}

// Archive adds a message to the archive of an account or a room. The message
// must contain id, which must be so random that no other stanza does by chance.
func (d *Database) Archive(owner, id string, message []byte) error {
	row := archived{ID: id, Time: time.Now(), Message: message}.row(owner, true)
	_, err := d.db.Exec(`INSERT INTO archive VALUES (NULL, ?, ?, ?, ?, ?, ?)`, row...)
	return err
}

// Waiting returns the oldest messages that wait for a client of an account.
// It leaves out those that are among the queued stanzas.
func (d *Database) Waiting(account string, queued [][]byte) (messages [][]byte, err error) {
	page, err := d.find(`owner = ? AND waits AND NOT instr(?, id) ORDER BY number LIMIT ?`,
		account, string(bytes.Join(queued, nil)), maxWaiting)
	if err != nil {
		return nil, err
	}
	for _, m := range page {
		e := Parse(m.Message)
		e.Inner += m.delay()
		messages = append(messages, e.XML())
	}
	return messages, nil
}

// Confirm ends the wait of the messages among the stanzas that a client of an
// account has received. That includes the results of a query. If Confirm fails,
// the next login only gets these messages again.
func (d *Database) Confirm(account string, received [][]byte) {
	const update = `UPDATE archive SET waits = false WHERE owner = ? AND waits AND instr(?, id)`
	if _, err := d.db.Exec(update, account, string(bytes.Join(received, nil))); err != nil {
		log.Printf("%s can get a message twice: %v", account, err)
	}
}

// A query has the filters of XEP-0313 §4.1, and the paging of XEP-0059.
type query struct {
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
	form := make(map[string]string)
	for _, f := range q.Fields {
		form[f.Name] = f.Value
	}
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
		owner, Bare(form["with"]), form["start"], form["end"], q.After, q.Before, size+1)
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

// find returns the messages that match an SQL condition.
func (d *Database) find(where string, args ...any) (found []archived, err error) {
	rows, err := d.db.Query(`SELECT id, time, message FROM archive WHERE `+where, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var m archived
		var milliseconds int64
		if err := rows.Scan(&m.ID, &milliseconds, &m.Message); err != nil {
			return nil, err
		}
		m.Time = time.UnixMilli(milliseconds)
		found = append(found, m)
	}
	return found, rows.Err()
}
