package jetstream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

func bare(p *push.Policy) *localPartition {
	return &localPartition{n: &Node{policy: p}, local: partition.NewLocal()}
}

// TestRedact checks for every event with stanzas that their texts are not
// written to the log.
func TestRedact(t *testing.T) {
	const text = "parting is such sweet sorrow"
	st := push.Stanza{ID: "m1", From: "romeo@example.net", Body: text, XML: "<message><body>" + text + "</body></message>", Class: push.ClassImportant}
	session := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	for _, ev := range []push.Event{
		push.ArchiveAdded{Account: session.Account, Stanza: st}, push.Offline{Account: session.Account, Stanza: st}, push.Groupchat{Account: session.Account, Stanza: st},
		push.StanzaQueued{Session: session, Stanza: st}, push.AckDelayed{Session: session, Stanzas: []push.Stanza{st}},
		push.HibernationStart{Session: session, Stanzas: []push.Stanza{st}},
	} {
		before := fmt.Sprintf("%+v", ev)
		assert.NotContains(t, fmt.Sprintf("%+v", bare(new(push.Policy)).redact(ev)), text, ev.Name())
		assert.Equal(t, before, fmt.Sprintf("%+v", ev), "redact changed the host's event")
		all := fmt.Sprintf("%+v", bare(&push.Policy{IncludeBody: true}).redact(ev))
		assert.Equal(t, 2, strings.Count(all, text), ev.Name())
	}
}

// TestRemoveTextOfReaction checks that removeText does not set
// ChatInfo.Mentioned for a reaction. The text of a reaction does not show to
// whom it is.
func TestRemoveTextOfReaction(t *testing.T) {
	info := &push.ChatInfo{Nick: "juliet"}
	st := push.Stanza{ID: "r1", From: "verona@rooms.example.net/romeo", Type: push.MessageGroupchat, Body: "🌹", Content: push.ContentReaction, Info: info}
	assert.Equal(t, info, bare(new(push.Policy)).removeText("juliet@example.com", st).Info)
	st.Content = push.ContentText
	assert.Equal(t, push.FactNo, bare(new(push.Policy)).removeText("juliet@example.com", st).Info.Mentioned)
}

// TestRemoveTextOfHeadline checks that a headline of the user's server still
// alerts when its text was removed.
func TestRemoveTextOfHeadline(t *testing.T) {
	const account = "juliet@example.com"
	st := bare(new(push.Policy)).removeText(account, push.Stanza{
		ID: "h1", From: "example.com", Type: push.MessageHeadline, Content: push.ContentHeadline, Body: "maintenance",
	})
	assert.NotContains(t, st.Body, "maintenance")
	var d push.Decision
	a := push.NewAccount(account, nil, []push.Registration{{Account: account, Key: push.Key{Service: "push.example.net"}}})
	a.Handle(push.Offline{Account: account, Stanza: st}, push.Facts{}, &d)
	assert.Equal(t, push.ClassImportant, d.Verdicts[0].Class)
}
