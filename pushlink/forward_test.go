package pushlink

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

const phone = juliet + "/phone"

func TestForward(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			// Only the ID and the sender decide who gets a reply.
			return [][]byte{format(
				`<iq xmlns="jabber:server" type="error" from="%s" to="romeo@%s" id="%s">`+
					`<error xmlns="jabber:server" type="auth"><forbidden xmlns="e"/></error></iq>`,
				e.to, home, e.id)}
		})
		reply, err := l.Forward(w.Context(), phone, []byte(
			`<iq xmlns="jabber:client" xmlns:c="http://jabber.org/protocol/commands" type="set" id="&lt;1" `+
				`from="romeo@example.org" to="PUSH.example.net"><c:command node="n">a&amp;b</c:command></iq>`))
		require.NoError(w, err)
		assert.Equal(w, `<iq type="error" from="PUSH.example.net" to="`+phone+`" id="&lt;1">`+
			`<error type="auth"><forbidden xmlns="e"></forbidden></error></iq>`, string(reply))
		assert.Regexp(w, `^<iq type="set" from="`+phone+`" to="`+service+`" id="\w{26}"><command `+
			`xmlns="http://jabber.org/protocol/commands" node="n">a&amp;b</command></iq>$`,
			r.stanzas()[0])

		for _, payload := range []string{`<ping xmlns="urn:xmpp:ping"/>`,
			`<query xmlns="http://jabber.org/protocol/disco#info"/>`,
			`<query xmlns="http://jabber.org/protocol/disco#items"/>`} {
			_, err = l.Forward(w.Context(), phone,
				formatIQ("get", phone, service, "1", []byte(payload)))
			assert.NoError(w, err)
		}

		reply, err = l.Forward(w.Context(), phone, command("missing.example.net"))
		wantFailure(w, err, "DNS")
		assert.Equal(w,
			formatError("missing.example.net", phone, "c1", "wait", "remote-server-timeout"), reply)
	})
}

// A refusedRequest is an IQ that must not reach another server.
type refusedRequest struct {
	iq        []byte
	condition string // for the client
	cause     string // for the operator
}

func refusedRequests() []refusedRequest {
	with := func(old, new string) []byte {
		return []byte(strings.Replace(string(command(service)), old, new, 1))
	}
	containing := func(xml string) []byte { return with("a&amp;b", xml) }
	const notFound, bad, tooLarge = "remote-server-not-found", "bad-request", "policy-violation"
	longSpace := `<a xmlns="` + strings.Repeat("n", 4000) + `">`
	return []refusedRequest{
		{command("romeo@" + service), notFound, "is not a domain"},
		{command(service + "/r"), notFound, "is not a domain"},
		{command(home), notFound, "own domain"},
		{command(""), notFound, "not a valid JID"},
		{with("protocol/commands", "protocol/pubsub"), notFound, "not a command"},
		{with(`type="set"`, `type="get"`), notFound, "not a command"},
		{[]byte(`<iq type="set" id="1" to="` + service + `"><register instance="i" application="a"
			xmlns="http://gultsch.de/xmpp/drafts/unified-push"/></iq>`), notFound, "not a command"},
		{with("</iq>", `<pubsub xmlns="p"/></iq>`), notFound, "2 payloads"},
		{formatIQ("get", phone, service, "1", nil), notFound, "0 payloads"},
		{with("</iq>", `</iq><message/>`), bad, "more than one element"},
		{with("</iq>", ""), bad, "unexpected end"},
		{with("</x>", ""), bad, "<x> ends as </command>"},
		{containing("<!-- -->"), bad, "comments"},
		{containing("&x;"), bad, "a reference"},
		{containing("&#1;"), bad, "a reference"},
		{containing("<u:v/>"), bad, "not declared"},
		{containing("<\u00e4/>"), bad, "the name"},
		{containing("<" + strings.Repeat("a", 101) + "/>"), bad, "the name"},
		{containing(`<a xmlns="n" xmlns="n"/>`), bad, "duplicate attribute"},
		{containing(`<a xmlns="a&#10;b"/>`), bad, "the namespace"},
		{containing(`<a xmlns="http://www.w3.org/2000/xmlns/"/>`), bad, "the namespace"},
		{containing(`<a xmlns="urn:a}b"/>`), bad, "the namespace"},
		{containing(`<a xmlns="` + nsStream + `"/>`), bad, "the namespace"},
		{containing(`<xml:v/>`), bad, "the namespace"},
		{containing(strings.Repeat("x", maxRequest)), tooLarge, "more than 16384 bytes"},
		{containing(nested(maxDepth - 4)), tooLarge, "levels"},
		{containing(strings.Repeat("<a/>", maxElements)), tooLarge, "elements"},
		{containing(`<a b="` + strings.Repeat("c", maxTag) + `"/>`), tooLarge, "a tag"},
		{containing(longSpace + strings.Repeat("<b/>", 40) + "</a>"), tooLarge, "namespaces"},
	}
}

// nested returns an element with the given number of levels.
func nested(levels int) string {
	return strings.Repeat("<a>", levels) + strings.Repeat("</a>", levels)
}

func TestForwardRefuses(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service)
		for _, c := range refusedRequests() {
			reply, err := l.Forward(w.Context(), phone, c.iq)
			assert.ErrorIs(w, err, push.ErrNotPush, "%.300s", c.iq)
			assert.ErrorContains(w, err, c.cause)
			assert.Contains(w, string(reply), "<"+c.condition+" ", c.cause)
		}
		for _, from := range []string{"", "romeo@example.org/r", "@" + home} {
			_, err := l.Forward(w.Context(), from, command(service))
			assert.ErrorIs(w, err, push.ErrNotPush, from)
			assert.ErrorContains(w, err, "its sender")
		}
		for _, stanza := range []string{"", `<message type="set" to="` + service + `"/>`,
			`<iq xmlns="other" type="set"/>`, `<iq type="result" id="1" to="` + service + `"/>`} {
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
		time.Sleep(usagePeriod - time.Second)
		assert.ErrorIs(w, forward("romeo@"+home+"/r", service), errForwarded)
		time.Sleep(time.Second)
		assert.NoError(w, forward("romeo@"+home+"/r", service))
	})
}

// TestQueriesLeaveRoomForCommands lets a laptop use up both limits for queries.
func TestQueriesLeaveRoomForCommands(t *testing.T) {
	inWorld(t, func(w *world) {
		var log journal
		l := w.home(log.at(slog.LevelWarn))
		w.remote(service)
		query := func(to string) error {
			payload := []byte(`<query xmlns="http://jabber.org/protocol/disco#info"/>`)
			_, err := l.Forward(w.Context(), juliet+"/laptop",
				formatIQ("get", "", to, "1", payload))
			return err
		}
		for i := range maxForwarded / minRequest {
			assert.Error(w, query(fmt.Sprint("d", i, ".example.org")))
		}
		require.ErrorIs(w, query(service), errLimit)
		_, err := l.Forward(w.Context(), phone, command(service))
		assert.NoError(w, err)
		assert.Empty(w, log.String())
	})
}

func TestRefusedRegistrationIsLogged(t *testing.T) {
	inWorld(t, func(w *world) {
		var log journal
		var reported string
		l := w.home(log.at(slog.LevelWarn), func(cfg *Config) {
			cfg.CommandFailed = func(account, service string, cause error) {
				reported = account + " " + service + " " + cause.Error()
			}
		})
		w.remote(service).answerWith(func(e element) [][]byte {
			return [][]byte{formatError(e.to, e.from, e.id, "auth", "forbidden")}
		})
		_, err := l.Forward(w.Context(), phone, command(service))
		require.NoError(w, err)
		assert.Regexp(w, "WARN.*register.*"+juliet+".*"+service+".*auth/forbidden", log.String())
		assert.Regexp(w, "^"+juliet+" "+service+" .*auth/forbidden", reported)
		for range 10 {
			_, _ = l.Forward(w.Context(), phone, commandWith("<token>s3cret &x;</token>"))
		}
		assert.Equal(w, maxWarnings, strings.Count(log.String(), "WARN"))
		assert.NotContains(w, log.String(), "s3cret")
	})
}

// TestForwardRewrites checks what reaches the other server, and the client.
func TestForwardRewrites(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		var none context.Context
		odd := "<a xmlns='http://jabber.org/protocol/commands' xmlns:p='n' p:b='1' " +
			"\u00e4='2' c='3'><![CDATA[<]]></a>"
		_, err := l.Forward(none, phone, append([]byte("\n"), commandWith(odd)...))
		require.NoError(w, err)
		assert.Contains(w, r.stanzas()[0], `/commands" c="3">&lt;</a></command>`)

		padding := maxRequest - len(commandWith(nested(maxDepth-2)))
		largest := commandWith(nested(maxDepth-2) + strings.Repeat("x", padding))
		_, err = l.Forward(w.Context(), phone, largest)
		assert.NoError(w, err)

		r.answerWith(func(e element) [][]byte {
			return [][]byte{formatIQ("result", e.to, e.from, e.id, []byte("<\u00e4/>"))}
		})
		reply, err := l.Forward(w.Context(), phone, command(service))
		assert.ErrorContains(w, err, "its reply cannot be passed on")
		assert.Contains(w, string(reply), "remote-server-timeout")
	})
}

// The reply has 1.5 kB, and would have 100 kB for the client.
func TestForwardRefusesAReplyThatGrows(t *testing.T) {
	payload := `<a xmlns="` + strings.Repeat("n", 1000) + `">` +
		strings.Repeat("<b/>", 100) + "</a>"
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service).answerWith(func(e element) [][]byte {
			return [][]byte{formatIQ("result", e.to, e.from, e.id, []byte(payload))}
		})
		_, err := l.Forward(w.Context(), phone, command(service))
		assert.ErrorContains(w, err, "namespaces")
	})
}

// FuzzParseIQ checks that the children of an IQ stay inside a new IQ, and that
// they do not change a second time.
func FuzzParseIQ(f *testing.F) {
	f.Add(command(service))
	for _, c := range refusedRequests() {
		f.Add(c.iq[:min(len(c.iq), 1000)])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		parsed, err := parseIQ(data)
		if err != nil {
			return
		}
		children := parsed.children
		iq := formatIQ("set", phone, service, "1", children)
		r := stanzaxml.Parse(iq)
		r.Open()
		if err := r.Close(); err != nil {
			require.ErrorContains(t, err, "more than") // it adds a declaration to each element
			return
		}
		if again, err := parseIQ(iq); len(iq) < maxElement {
			require.NoError(t, err)
			require.Equal(t, strings.Count(string(children), "<"),
				strings.Count(string(again.children), "<"))
		}
	})
}
