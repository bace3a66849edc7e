package site

import (
	"cmp"
	"encoding/json/v2"
	"log"
	"slices"
	"time"

	"github.com/xmpp-push/push/examples/embed/xmpp"
)

// The archive (XEP-0313) is also the offline storage (XEP-0160): a received
// message waits there until a client has confirmed it.

// These limit the messages that a client gets at once, as does
// xmpp.MaxPageBytes. Their sum must be well below the length of an xmpp.Queue.
const (
	maxPage    = 100 // for a query
	maxWaiting = 500 // for a login; the others come with a query or a later login
)

// row returns the columns after number. A message from its owner never waits.
func row(owner string, m xmpp.Archived, waits bool) []any {
	e := xmpp.Parse(m.Message)
	contact := xmpp.Bare(e.From)
	if contact == owner {
		contact = xmpp.Bare(e.To)
		waits = false
	}
	return []any{owner, contact, m.ID, m.Time.UnixMilli(), string(m.Message), waits}
}

// Archive adds a message to the archive of an account or a room. The message
// must have id in its last <stanza-id/>. No sender may be able to guess id.
func (d *Database) Archive(owner, id string, message []byte) error {
	m := xmpp.Archived{ID: id, Time: time.Now(), Message: message}
	columns := row(owner, m, true)
	_, err := d.db.Exec(`INSERT INTO archive VALUES (NULL, ?, ?, ?, ?, ?, ?)`, columns...)
	return err
}

// Waiting returns the oldest messages that wait for a client of an account.
// It leaves out those whose IDs are among the queued ones.
func (d *Database) Waiting(account string, queued []string) (messages [][]byte, err error) {
	const where = `owner = ? AND waits AND id NOT IN ` + listed + ` ORDER BY number`
	page, err := d.find(maxWaiting, where, account, list(queued))
	if err != nil {
		return nil, err
	}
	for _, m := range page.Messages {
		messages = append(messages, m.Delayed(xmpp.Domain(account)))
	}
	return messages, nil
}

// Confirm ends the wait of the messages with the given IDs, which a client of
// an account has received. If Confirm fails, the next login only gets these
// messages again.
func (d *Database) Confirm(account string, received []string) {
	// The plus sign keeps SQLite from going through all of the owner's rows.
	const update = `UPDATE archive SET waits = false WHERE +owner = ? AND waits AND id IN ` + listed
	if _, err := d.db.Exec(update, account, list(received)); err != nil {
		log.Printf("%s can get a message twice: %v", account, err)
	}
}

// listed is the SQL for an argument that list has made.
const listed = `(SELECT value FROM json_each(?))`

// list returns IDs as one argument of a statement.
func list(ids []string) string {
	text, _ := json.Marshal(ids) // each text from XML can be marshalled
	return string(text)
}

// Query returns the stanzas that answer a query for the archive of iq.To. A
// time or an ID that the archive does not know sets no limit, so that a client
// misses no message.
func (d *Database) Query(iq xmpp.Element) (stanzas [][]byte, err error) {
	q, ok := iq.Query()
	if !ok {
		return [][]byte{iq.Refusal("feature-not-implemented")}, nil
	}
	form := make(map[string]string)
	for _, f := range q.Fields {
		form[f.Name] = f.Value
	}
	size := int(min(cmp.Or(q.Max, maxPage), maxPage))
	order := "ASC"
	if q.Before != nil {
		order = "DESC"
	}
	const filter = `owner = ? AND ? IN ('', contact)
		AND time >= coalesce(round(unixepoch(?, 'subsec') * 1000), time)
		AND time <= coalesce(round(unixepoch(?, 'subsec') * 1000), time)`
	args := []any{iq.To, xmpp.Bare(form["with"]), form["start"], form["end"]}
	page, err := d.find(size, filter+`
		AND number > coalesce((SELECT number FROM archive WHERE id = ?), 0)
		AND number < coalesce((SELECT number FROM archive WHERE id = ?), 1e18)
		ORDER BY number `+order, append(args, q.After, q.Before)...)
	if err != nil {
		return nil, err
	}
	// Snikket for iOS asks for a later page only after a count. Counting reads
	// the whole archive, so the last page and a backward query do without.
	if !page.IsComplete && q.Before == nil {
		count := d.db.QueryRow(`SELECT count(*) FROM archive WHERE `+filter, args...)
		if err := count.Scan(&page.Count); err != nil {
			return nil, err
		}
	}
	if q.Before != nil {
		slices.Reverse(page.Messages)
	}
	return iq.Page(q, page), nil
}

// find returns the first n messages that match an SQL condition, or fewer if
// they are large.
func (d *Database) find(n int, where string, args ...any) (page xmpp.Page, err error) {
	rows, err := d.db.Query(`SELECT id, time, message FROM archive WHERE `+where, args...)
	if err != nil {
		return xmpp.Page{}, err
	}
	defer rows.Close()
	size := 0
	for rows.Next() {
		if len(page.Messages) == n || size >= xmpp.MaxPageBytes {
			return page, nil
		}
		var m xmpp.Archived
		var milliseconds int64
		if err := rows.Scan(&m.ID, &milliseconds, &m.Message); err != nil {
			return xmpp.Page{}, err
		}
		m.Time = time.UnixMilli(milliseconds)
		page.Messages = append(page.Messages, m)
		size += len(m.Message)
	}
	page.IsComplete = true
	return page, rows.Err()
}
