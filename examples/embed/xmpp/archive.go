package xmpp

import (
	"encoding/json"
	"encoding/xml"
	"log"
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

const insert = `INSERT OR IGNORE INTO archive (owner, contact, id, time, message, waits)
	VALUES (?, ?, ?, ?, ?, ?)`

// row returns the arguments of insert. A message from its owner never waits.
func (m archived) row(owner string, waits bool) []any {
	e := Parse(m.Message)
	contact := Bare(e.From)
	if contact == owner {
		contact = Bare(e.To)
		waits = false
	}
	return []any{owner, contact, m.ID, m.Time.UnixMilli(), m.Message, waits}
}

// delay returns the element that has the time of m (XEP-0203).
func (m archived) delay() string {
	return `<delay xmlns="urn:xmpp:delay" stamp="` + m.Time.UTC().Format(time.RFC3339Nano) + `"/>`
}

// Archive adds a message to the archive of an account or a room. The message
// must have id in its <stanza-id/>, and no other message may have that ID.
func (d *Database) Archive(owner, id string, message []byte) error {
	m := archived{ID: id, Time: time.Now(), Message: message}
	_, err := d.db.Exec(insert, m.row(owner, true)...)
	return err
}

// Waiting returns the oldest messages that wait for a client of an account.
// It leaves out those that are among the queued stanzas.
func (d *Database) Waiting(account string, queued [][]byte) (messages [][]byte, err error) {
	page, err := d.find(`owner = ? AND waits AND id NOT IN (SELECT value FROM json_each(?))
		ORDER BY number LIMIT ?`, account, stanzaIDs(queued), maxWaiting)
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
// account has received. If that fails, they only come again at the next login.
func (d *Database) Confirm(account string, received [][]byte) {
	_, err := d.db.Exec(`UPDATE archive SET waits = false
		WHERE owner = ? AND waits AND id IN (SELECT value FROM json_each(?))`,
		account, stanzaIDs(received))
	if err != nil {
		log.Printf("%s can get a message twice: %v", account, err)
	}
}

// stanzaIDs returns the archive's IDs in stanzas (XEP-0359), as a JSON array.
func stanzaIDs(stanzas [][]byte) string {
	ids := []string{}
	for _, stanza := range stanzas {
		var found struct {
			IDs []Element `xml:"urn:xmpp:sid:0 stanza-id"`
		}
		_ = xml.Unmarshal(stanza, &found) // the server has written the stanza
		for _, e := range found.IDs {
			ids = append(ids, e.ID)
		}
	}
	text, _ := json.Marshal(ids) // strings can be marshalled
	return string(text)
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
