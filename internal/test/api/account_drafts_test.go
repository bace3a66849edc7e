package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
)

// One sender's drafts do not make the account forget those of another, and the
// drafts of many senders need only a limited memory.
func TestDraftsAreBounded(t *testing.T) {
	f := Facts{Now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
	a := inside.NewAccount(juliet, nil, []Registration{
		{Account: juliet, Service: "push.example.net", Node: "n1"},
	})
	correct := func(from, target string, isDraft bool) (d Decision) {
		st := Stanza{
			ID: "1", From: from, Content: ContentCorrection, NoStore: isDraft,
			Details: &Details{Target: target},
		}
		a.Handle(ArchiveAdded{Account: juliet, Stanza: st, NotArchived: isDraft}, f, &d)
		return d
	}
	correct("bot@example.net/a", "p", true)
	for i := range 1000 {
		correct("tybalt@example.net/a", fmt.Sprint(i), true)
	}
	answer := correct("bot@example.net/a", "p", false)
	assert.True(t, answer.Notifies())

	for i := range 1000 {
		correct(fmt.Sprint(i, "@example.net/a"), "p", true)
	}
	data, _ := a.MarshalBinary()
	assert.Less(t, len(data), 1024)
}
