package test

import (
	"encoding/xml"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	. "github.com/xmpp-push/push"
)

// TestReplyOfLanguage checks that the detail of an error reply is in English if
// possible, and otherwise in any language.
func TestReplyOfLanguage(t *testing.T) {
	var n Notification
	err := stanza.Error{Condition: stanza.Gone, Text: map[string]string{"it": "sparito"}}
	assert.Equal(t, "sparito", n.ReplyOf(err).Detail)
	err.Text["en"] = "vanished"
	assert.Equal(t, "vanished", n.ReplyOf(err).Detail)
}

// TestReplyOfShortQuotation checks that a message of four bytes is removed from
// the error of a Publisher. A shorter one does not count as quoted.
func TestReplyOfShortQuotation(t *testing.T) {
	n := Notification{Body: "kiss"}
	assert.Equal(t, "cannot send […]", n.ReplyOf(errors.New("cannot send kiss")).Detail)
	n.Body = "no"
	assert.Equal(t, "no route", n.ReplyOf(errors.New("no route")).Detail)
}

// errorWithCauses wraps any list of errors.
type errorWithCauses []error

func (errorWithCauses) Error() string     { return "not sent" }
func (e errorWithCauses) Unwrap() []error { return e }

// TestReplyOfEmptyCauses checks that an error does not count as an accepted
// publish if its list of causes is empty, or contains only nil.
func TestReplyOfEmptyCauses(t *testing.T) {
	assert.Equal(t, Reply{Missing: true}, ReplyOf(errorWithCauses{}))
	assert.Equal(t, Reply{Missing: true}, ReplyOf(errorWithCauses{nil}))
}

// TestReadReplyOwnCondition checks that a condition in the push service's own
// namespace is not taken for the defined condition.
func TestReadReplyOwnCondition(t *testing.T) {
	const text = `<iq type="error"><error type="wait"><gone xmlns="urn:example:push"/>` +
		`<resource-constraint xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`
	_, got, err := ReadReply(xml.NewDecoder(strings.NewReader(text)))
	require.NoError(t, err)
	assert.Equal(t, &ReplyError{Type: "wait", Condition: "resource-constraint"}, got)
}
