package xmpp

import (
	"fmt"
	"html"
	"time"
)

// An Archive has the latest messages of an account or a room (XEP-0313).
type Archive []archived

type archived struct {
	ID      string
	Time    time.Time
	Message []byte
}

const maxArchive = 100

// Add adds a message, and drops the oldest one of a full archive.
func (a *Archive) Add(id string, message []byte) {
	*a = append(*a, archived{id, time.Now(), message})
	if len(*a) > maxArchive {
		*a = (*a)[1:]
	}
}

// Query returns the stanzas that answer a query with the whole archive.
func (a *Archive) Query(iq Element) (stanzas [][]byte) {
	const format = `<result xmlns="urn:xmpp:mam:2" queryid="%s" id="%s">` +
		`<forwarded xmlns="urn:xmpp:forward:0"><delay xmlns="urn:xmpp:delay" stamp="%s"/>` +
		`%s</forwarded></result>`
	queryID := html.EscapeString(iq.Request().QueryID)
	for _, m := range *a {
		result := fmt.Sprintf(format, queryID, m.ID, m.Time.UTC().Format(time.RFC3339), m.Message)
		stanzas = append(stanzas, Stanza("message", "", iq.To, iq.From, result))
	}
	return append(stanzas, iq.Result(`<fin xmlns="urn:xmpp:mam:2" complete="true"/>`))
}
