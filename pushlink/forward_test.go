package pushlink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

const phone = juliet + "/phone"

func TestForward(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			// Only the ID and the sender decide who gets a reply.
			return [][]byte{format(`<iq xmlns="jabber:server" type="error" from="%s" to="romeo@%s" id="%s">`+
				`<error xmlns="jabber:server" type="auth"><forbidden xmlns="e"/></error></iq>`, e.to, home, e.id)}
		})
		reply, err := l.Forward(w.Context(), phone, []byte(
			`<iq xmlns="jabber:client" xmlns:c="http://jabber.org/protocol/commands" type="set" id="&lt;1" `+
				`from="romeo@example.org" to="PUSH.example.net"><c:command node="n">a&amp;b</c:command></iq>`))
		require.NoError(w, err)
		assert.Equal(w, `<iq type="error" from="PUSH.example.net" to="`+phone+`" id="&lt;1">`+
			`<error type="auth"><forbidden xmlns="e"></forbidden></error></iq>`, string(reply))
		assert.Regexp(w, `^<iq type="set" from="`+phone+`" to="`+service+`" id="\w{26}"><command `+
			`xmlns="http://jabber.org/protocol/commands" node="n">a&amp;b</command></iq>$`, r.stanzas()[0])

		for _, payload := range []string{`<ping xmlns="urn:xmpp:ping"/>`,
			`<query xmlns="http://jabber.org/protocol/disco#info"/>`,
			`<query xmlns="http://jabber.org/protocol/disco#items"/>`} {
			_, err = l.Forward(w.Context(), phone, formatIQ("get", phone, service, "1", []byte(payload)))
			assert.NoError(w, err)
		}

		reply, err = l.Forward(w.Context(), phone, command("missing.example.net"))
		wantFailure(w, err, "DNS")
		assert.Equal(w, formatError("missing.example.net", phone, "c1", "wait", "remote-server-timeout"), reply)
	})
}

// refusedRequests contains IQs that must not reach another server.
func refusedRequests() [][]byte {
	with := func(old, new string) []byte {
		return []byte(strings.Replace(string(command(service)), old, new, 1))
	}
	return [][]byte{
		command("romeo@" + service), command(service + "/r"), command(home), command(""),
		with("protocol/commands", "protocol/pubsub"), // a forged publish
		with(`type="set"`, `type="get"`),
		with("</iq>", `<pubsub xmlns="http://jabber.org/protocol/pubsub"/></iq>`),
		with("</iq>", `</iq><message/>`), with("</iq>", ""), with("</x>", ""),
		with("<value>", "<!-- --><value>"), with("a&amp;b", "&x;"), with("a&amp;b", "&#1;"),
		with("<value>", "<u:v/><value>"), with("<value>", "<\u00aa/><value>"),
		with("<value>", `<value a="1" a="2">`), with("<value>", `<value xmlns="a&#10;b">`),
		with("<value>", `<value xmlns="http://www.w3.org/2000/xmlns/">`), with("<value>", `<xml:v/><value>`),
		with("a&amp;b", strings.Repeat("x", maxRequest)),
		with("a&amp;b", strings.Repeat("<a>", maxDepth)+strings.Repeat("</a>", maxDepth)),
	}
}

func TestForwardRefuses(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service)
		for _, iq := range refusedRequests() {
			reply, err := l.Forward(w.Context(), phone, iq)
			assert.ErrorIs(w, err, push.ErrNotPush, "%.300s", iq)
			assert.Contains(w, string(reply), "<remote-server-not-found ")
		}
		for _, from := range []string{"", "romeo@example.org/r", "@" + home} {
			_, err := l.Forward(w.Context(), from, command(service))
			assert.ErrorIs(w, err, push.ErrNotPush, from)
		}
		for _, stanza := range []string{"", `<message type="set" to="` + service + `"/>`,
			`<iq type="result" id="1" to="` + service + `"/>`} {
			reply, err := l.Forward(w.Context(), phone, []byte(stanza))
			assert.ErrorIs(w, err, push.ErrNotPush)
			assert.Nil(w, reply)
		}
		assert.Zero(w, w.dials())
	})
}

func TestForwardLimits(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service)
		forward := func(from, to string) error {
			reply, err := l.Forward(w.Context(), from, command(to))
			assert.Equal(w, strings.Contains(fmt.Sprint(err), errLimit.Error()),
				strings.Contains(string(reply), "resource-constraint"))
			return err
		}
		for i := range maxNewDomains {
			wantFailure(w, forward(phone, fmt.Sprint("d", i, ".example.org")), "DNS")
		}
		assert.ErrorIs(w, forward(juliet+"/laptop", service), errLimit)
		assert.NoError(w, publish(l, service), "publishes have their own limit")

		for i := range 64 {
			require.NoError(w, forward(fmt.Sprint("romeo@", home, "/", i), service))
		}
		assert.ErrorIs(w, forward("Romeo@"+home+"/r", service), errLimit)
		assert.NoError(w, forward(phone, service))
		time.Sleep(usagePeriod)
		assert.NoError(w, forward("romeo@"+home+"/r", service))
	})
}

// FuzzParseIQ checks that the children of an IQ stay inside a new IQ, and that
// they do not change a second time.
func FuzzParseIQ(f *testing.F) {
	for _, iq := range append(refusedRequests(), command(service)) {
		f.Add(iq[:min(len(iq), 1000)])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		_, children, err := parseIQ(data)
		if err != nil {
			return
		}
		iq := formatIQ("set", phone, service, "1", children)
		r := stanzaxml.Parse(iq)
		r.Open()
		if err := r.Close(); err != nil {
			require.ErrorContains(t, err, "more than") // it adds a declaration to each element
			return
		}
		if _, again, err := parseIQ(iq); len(iq) < maxElement {
			require.NoError(t, err)
			require.Equal(t, strings.Count(string(children), "<"), strings.Count(string(again), "<"))
		}
	})
}
