package test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

// FORM_TYPE is sent as XEP-0068 requires, even if an earlier version stored it
// in another form. Other fields are sent as they are.
func TestFormTypeIsCorrected(t *testing.T) {
	const formType = `<field var="FORM_TYPE" type="hidden"><value>urn:x</value></field>`
	const secret = `<field var="secret"><value> s </value></field>`
	for _, fields := range [][]push.Field{
		{{Var: "FORM_TYPE", Values: []string{"urn:x"}}},
		{{Var: "FORM_TYPE", Type: "text-single", Values: []string{"\n urn:x ", "urn:y"}}},
		{{Var: "FORM_TYPE"}, {Var: "FORM_TYPE", Values: []string{"urn:x"}}, {Var: "FORM_TYPE", Values: []string{"urn:y"}}},
	} {
		n := push.Notification{
			Options: append(fields, push.Field{Var: "secret", Values: []string{" s "}}),
		}
		before := fmt.Sprint(n.Options)
		assert.Contains(t, string(n.AppendStanza(nil, "example.com", "1")),
			`<publish-options><x xmlns="jabber:x:data" type="submit">`+formType+secret+`</x>`)
		assert.Equal(t, before, fmt.Sprint(n.Options))
	}
}
