package api

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file lets another library read our publishes.

// parseWithSlixmpp is a Python program. It reads IQs, one in each line as a
// JSON string, and prints how slixmpp's classes for XEP-0004 and XEP-0060 parse
// them.
const parseWithSlixmpp = `
import json, sys
from slixmpp import Iq
from slixmpp.xmlstream import ET, register_stanza_plugin
from slixmpp.plugins.xep_0004.stanza import Form, FormField
from slixmpp.plugins.xep_0060 import stanza as pubsub

class Notification(__import__("slixmpp").xmlstream.ElementBase):
    name = plugin_attrib = "notification"
    namespace = "urn:xmpp:push:0"

register_stanza_plugin(pubsub.Item, Notification)
register_stanza_plugin(Notification, Form)
register_stanza_plugin(Form, FormField, iterable=True)

def form(f):
    fields = []
    for var, field in f.get_fields().items():
        value = field.get_value(convert=False)
        fields.append({"var": var, "type": field["type"], "values": value if isinstance(value, list) else [value]})
    return {"type": f["type"], "fields": fields}

for line in sys.stdin:
    iq = Iq(xml=ET.fromstring(json.loads(line)))
    publish = iq["pubsub"]["publish"]
    items = list(publish)
    print(json.dumps({
        "type": iq["type"], "from": str(iq["from"]), "to": str(iq["to"]), "id": iq["id"],
        "node": publish["node"], "items": len(items),
        "summary": form(items[0]["notification"]["form"]),
        "options": form(iq["pubsub"]["publish_options"]) if iq["pubsub"].xml.find("{http://jabber.org/protocol/pubsub}publish-options") is not None else None,
    }))
`

// TestParseWithSlixmpp lets slixmpp read our publishes.
func TestParseWithSlixmpp(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Python")
	}
	var python string
	// The distribution's may not be the first in PATH.
	for _, name := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(name, "-c", "import slixmpp").Run() == nil {
			python = name
			break
		}
	}
	if python == "" {
		testenv.Missing(t, "no slixmpp; on Debian: apt-get install python3-slixmpp")
	}

	type field struct {
		Var    string   `json:"var"`
		Type   string   `json:"type"`
		Values []string `json:"values"`
	}
	type form struct {
		Type   string  `json:"type"`
		Fields []field `json:"fields"`
	}
	type seen struct {
		Type    string `json:"type"`
		From    string `json:"from"`
		To      string `json:"to"`
		ID      string `json:"id"`
		Node    string `json:"node"`
		Items   int    `json:"items"`
		Summary form   `json:"summary"`
		Options *form  `json:"options"`
	}
	const hostile = `"'<>& ]]> é 📱`
	plain := &push.Notification{Service: "push.example.net", Node: hostile}
	odd := full()
	odd.Node, odd.Body, odd.Options[1].Values = hostile, hostile, []string{hostile}
	odd.Options = append(odd.Options,
		push.Field{Var: "many", Type: "text-multi", Values: []string{"b", "", "a"}})

	var in bytes.Buffer
	encode := func(n *push.Notification) {
		iq := n.AppendStanza(nil, "example.com", "i1")
		require.NoError(t,
			json.NewEncoder(&in).Encode(strings.Replace(string(iq), "<iq",
				`<iq xmlns="jabber:client"`, 1)))
		tokens, err := xml.Marshal(push.PublishIQ{
			ID: "i1", From: jid.MustParse("example.com"), To: jid.MustParse(n.Service),
			XMLName: xml.Name{Space: stanza.NSClient, Local: "iq"}, Notification: n,
		})
		require.NoError(t, err)
		require.NoError(t,
			json.NewEncoder(&in).Encode(strings.Replace(string(tokens), "<iq",
				`<iq xmlns="jabber:client"`, 1)))
	}
	encode(full())
	encode(plain)
	encode(odd)
	cmd := exec.Command(python, "-c", parseWithSlixmpp)
	cmd.Stdin = &in
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())

	one := func(v string) []string { return []string{v} }
	summary := func(fields ...field) form {
		return form{
			"submit",
			append([]field{{"FORM_TYPE", "hidden", one("urn:xmpp:push:summary")}}, fields...),
		}
	}
	options := func(fields ...field) *form {
		return &form{
			"submit",
			append([]field{{"FORM_TYPE", "hidden", one("http://jabber.org/protocol/pubsub#publish-options")}}, fields...),
		}
	}
	want := seen{Type: "set", From: "example.com", To: "push.example.net", ID: "i1", Items: 1}
	wantFull, wantPlain, wantOdd := want, want, want
	wantFull.Node = "yxs32uqsflafdk3iuqo"
	wantFull.Summary = summary(field{"message-count", "", one("3")}, field{
		"last-message-sender", "", one("romeo@example.org/orchard"),
	}, field{"last-message-body", "", one("Wherefore art thou?")})
	wantFull.Options = options(field{"secret", "", one("eruio234vzxc2kla-91")})
	wantPlain.Node, wantPlain.Summary = hostile, summary()
	wantOdd.Node = hostile
	wantOdd.Summary = summary(field{"message-count", "", one("3")}, field{
		"last-message-sender", "", one("romeo@example.org/orchard"),
	}, field{"last-message-body", "", one(hostile)})
	wantOdd.Options = options(field{"secret", "", one(hostile)},
		field{"many", "text-multi", []string{"b", "", "a"}})
	d := json.NewDecoder(bytes.NewReader(out))
	for _, w := range []seen{wantFull, wantFull, wantPlain, wantPlain, wantOdd, wantOdd} {
		var got seen
		require.NoError(t, d.Decode(&got), "%s", out)
		assert.Equal(t, w, got)
	}
}
