package trace_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestReactionsOfOlderRecordings reads reactions as recorded by earlier
// versions, without the reactions themselves. Clients send the same stanza with
// a hint when they remove a reaction.
func TestReactionsOfOlderRecordings(t *testing.T) {
	read := func(hint string) push.Content {
		line := `{"type":"offline","at":1,"user":"juliet@example.com","stanza":{"id":"r1","xml":"<message from=\"romeo@example.net/orchard\" to=\"juliet@example.com\" id=\"m2\" type=\"chat\"><reactions xmlns=\"urn:xmpp:reactions:0\" id=\"m1\"/>` +
			hint + `</message>"}}` + "\n"
		rec, err := trace.NewReader(strings.NewReader(line)).Next()
		require.NoError(t, err)
		return rec.Event.(push.Offline).Stanza.Content
	}
	assert.Equal(t, push.ContentReaction, read(""))
	assert.Equal(t, push.ContentReactionRemoval, read(`<store xmlns=\"urn:xmpp:hints\"/>`))
}
