package sqlstore_test

import (
	"time"

	"github.com/xmpp-push/push"
)

// tables1 returns the content of testdata/tables-1. It contains every field
// that a registration had then, with unusual values.
func tables1() []push.Registration {
	at := func(h int) time.Time { return time.Date(2026, 11, 22, h, 13, 17, 123456789, time.UTC) }
	options := []push.Field{
		{Var: "FORM_TYPE", Type: "hidden", Values: []string{"http://jabber.org/protocol/pubsub#publish-options"}},
		{Var: "secret", Values: []string{"eruio234vzxc2kla-91"}},
		{Var: "several", Type: "text-multi", Values: []string{"one", "", "<three>"}},
	}
	return []push.Registration{
		{Account: "juliet@example.com", Service: "push.example.net", Node: "yxs32uqsflafdk3iuqo", Options: options, Client: "a3d1f0c2", Enabled: at(1)},
		{Account: "juliet@example.com", Service: "push.example.net", Enabled: at(2), Health: push.Health{Errors: 3, Refusals: 1, Succeeded: at(3)}},
		{Account: "juliet@example.com", Service: "push.example.org", Node: "gone",
			Options: []push.Field{}, Enabled: at(4),
			Health: push.Health{Errors: 1, Disabled: at(5), Cause: "item-not-found"}},
		{Account: "ромео@пример.example", Service: "push.example.net", Node: "n'1\" 🔔", Options: options, Client: "клиент", Enabled: at(6)},
	}
}
