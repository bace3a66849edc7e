package pushtest

import (
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests checkCopy, with a server that can do only what that check
// needs.

func TestCopyThatBypassesToClientIsAHint(t *testing.T) {
	bypass := (*carbonSession).write
	assert.Contains(t, playCopy(t, bypass, ClientConfig{FailOnHints: true}),
		"hint: Session.ToClient has not seen a carbon copy")
	assert.Empty(t, playCopy(t, bypass, ClientConfig{}))
}

func TestCopyThroughToClientIsNoHint(t *testing.T) {
	assert.Empty(t, playCopy(t, (*carbonSession).send, ClientConfig{FailOnHints: true}))
}

func TestServerWithoutCopiesGetsNoHint(t *testing.T) {
	drop := func(*carbonSession, string) {}
	assert.Empty(t, playCopy(t, drop, ClientConfig{FailOnHints: true}))
}

// playCopy plays checkCopy with a server that passes its carbon copies to
// sendCopy. It returns the failures.
func playCopy(t *testing.T, sendCopy func(*carbonSession, string), cfg ClientConfig) string {
	start := func(t testing.TB, _ func([]byte) [][]byte) Server {
		host, _, err := pushhost.New(push.Config{
			Host:      Host,
			Store:     push.NewMemoryStore(),
			Publisher: new(Recorder),
		}, push.New)
		require.NoError(t, err)
		t.Cleanup(func() { host.Close(context.Background()) })
		server := &carbonServer{host: host, sendCopy: sendCopy}
		cfg.Dial = func() (net.Conn, error) {
			near, far := net.Pipe()
			go server.serve(far)
			return near, nil
		}
		return Clients(t, cfg)
	}
	isCopy := func(c namedCheck) bool { return c.name == "an app gets a carbon copy" }
	var failures string
	synctest.Test(t, func(t *testing.T) {
		failures = failing(t, func(t testing.TB) {
			s := &story{t: t, service: newPushService(t)}
			s.startServer(start)
			s.connect("nurse", "laptop").Close() // the first device sets s.clients
			s.playCheck(checks[slices.IndexFunc(checks, isCopy)])
			s.explain(s.started)
		})
	})
	return failures
}

// carbonServer delivers messages to full JIDs. It never sends <r/>.
type carbonServer struct {
	host     *pushhost.Host
	sendCopy func(c *carbonSession, carbon string)

	mu       sync.Mutex // guards sessions, and orders the elements
	sessions []*carbonSession
}

type carbonSession struct {
	conn net.Conn
	jid  string // bare until the client has bound a resource
	push *pushhost.Session
}

func (c *carbonSession) write(text string) { fmt.Fprint(c.conn, text) }

func (c *carbonSession) send(text string) {
	c.push.ToClient(pushhost.XML(text))
	c.write(text)
}

func (s *carbonServer) serve(conn net.Conn) {
	defer conn.Close()
	c := &carbonSession{conn: conn}
	r := element.NewReader(conn)
	open := func(features string) {
		r.Header()
		c.write(`<s:stream xmlns="jabber:client" xmlns:s="` + element.NSStream + `">` +
			`<s:features>` + features + `</s:features>`)
	}
	open(`<mechanisms xmlns="urn:ietf:params:xml:ns:xmpp-sasl">` +
		`<mechanism>PLAIN</mechanism></mechanisms>`)
	for e, err := r.Next(); err == nil; e, err = r.Next() {
		if e.Name.Local != "auth" {
			s.handle(c, e)
			continue
		}
		credentials, _ := base64.StdEncoding.DecodeString(e.Text())
		c.jid = strings.Split(string(credentials), "\x00")[1] + "@" + Host
		c.write(`<success/>`)
		open(`<sm ` + nsSM + `/>`)
	}
	c.push.Close()
}

func (s *carbonServer) handle(c *carbonSession, e *element.Element) {
	answer := c.push.FromClient(pushhost.XML(e.String()))
	result := func(payload string) string {
		return `<iq type="result" id="` + e.Get("id") + `">` + payload + `</iq>`
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case answer != nil:
		c.send(string(answer.AppendXML(nil)))
	case e.Find("bind") != nil:
		c.jid += "/" + e.Find("resource").Text()
		c.push = s.host.Open(pushhost.Client{JID: c.jid})
		s.sessions = append(s.sessions, c)
		c.send(result(`<bind xmlns="urn:ietf:params:xml:ns:xmpp-bind">` +
			`<jid>` + c.jid + `</jid></bind>`))
	case e.Name.Local == "iq":
		c.send(result(`<feature var="` + push.NS + `"/>`))
	case e.Name.Local == "enable":
		c.send(`<enabled ` + nsSM + ` resume="true" id="1"/>`)
	case e.Name.Local == "message":
		s.route(c.jid, e.Get("to"), e.Get("id"))
	}
}

// route delivers a message and its copies. s.mu must be held.
func (s *carbonServer) route(from, to, id string) {
	const format = `<message xmlns="jabber:client" type="chat" from=%q to=%q id=%q>%s</message>`
	message := fmt.Sprintf(format, from, to, id, body)
	s.host.Message(from, "", pushhost.XML(message))
	s.host.Message(to, "", pushhost.XML(message))
	for _, c := range s.sessions {
		switch {
		case c.jid == to:
			c.send(message)
		case addr.Bare(c.jid) == addr.Bare(to):
			s.sendCopy(c, `<message><received xmlns="urn:xmpp:carbons:2">`+
				`<forwarded xmlns="urn:xmpp:forward:0">`+message+`</forwarded>`+
				`</received></message>`)
		}
	}
}
