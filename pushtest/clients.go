package pushtest

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"html"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"mellium.im/sasl"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
)

// This file contains the XMPP client with which Integration tests a server.

// ClientConfig tells [Clients] how to reach a server for the domain Host.
type ClientConfig struct {
	// Dial opens a connection to the server's port for clients. For direct TLS,
	// it returns a *tls.Conn. Required.
	Dial func() (net.Conn, error)
	// AddAccount creates the account name@example.com. It is called once for
	// each name. If nil, the server must accept every name and password.
	AddAccount func(name, password string) error
	// Route makes the server handle a stanza of another server, as in [Server].
	// If nil, accounts of this server send the messages, and the tests of
	// remote rooms are skipped.
	Route func(stanza []byte)
	// Expire ends the disconnected session with the given full JID, as if its
	// client had not resumed it in time. In a testing/synctest bubble, Expire
	// can sleep for that time. If nil, the client resumes the session and logs
	// out, so expiry is not tested.
	Expire func(jid string)
}

// Clients returns a Server for [Integration] whose devices are XMPP clients.
// Call it after the server's cleanup is registered, so that the connections are
// closed first.
//
// A client uses STARTTLS if the server offers it, and accepts any certificate.
// It logs in with PLAIN, SCRAM-SHA-256 or SCRAM-SHA-1, and binds a resource
// (RFC 6120). It enables carbons and stream management if the server has them,
// and acknowledges a message when the server requests that.
//
// The clients find out whether the server is [Unresumable]. They take it for
// [Archiveless] unless accounts announce XEP-0313. The test fails unless
// accounts announce push. To test rooms, embed the result in a [RoomServer].
func Clients(t testing.TB, cfg ClientConfig) Server {
	if cfg.Dial == nil {
		t.Fatal("pushtest: ClientConfig.Dial is nil")
	}
	return &clients{t, cfg, strings.ToLower(rand.Text()[:8]), map[string]bool{}}
}

// clients is the result of Clients.
type clients struct {
	testing.TB
	cfg      ClientConfig
	secret   string          // the password of all accounts, and the suffix of senders
	accounts map[string]bool // the accounts that exist
}

// settleTime is how long a server gets for an action that it does not confirm.
const settleTime = 200 * time.Millisecond

const nsSM, nsSASL = `xmlns="urn:xmpp:sm:3"`, `xmlns="urn:ietf:params:xml:ns:xmpp-sasl"`

func (s *clients) Connect(account, resource string) Device {
	c := &client{clients: s, account: account, resource: resource}
	if !s.accounts[account] && s.cfg.AddAccount != nil {
		c.check("AddAccount", s.cfg.AddAccount(account, s.secret))
	}
	s.accounts[account] = true
	c.login()
	return c
}

func (s *clients) Resume(d Device) { d.(*client).login() }

func (s *clients) Route(stanza []byte) {
	if s.cfg.Route != nil {
		s.cfg.Route(stanza)
		time.Sleep(settleTime)
		return
	}
	e, _ := parse(stanza)
	name, _, _ := strings.Cut(e.attr("from"), "@")
	sender := s.Connect(name+"-"+s.secret, "laptop")
	sender.Send(bytes.Replace(stanza, []byte(` from="`+e.attr("from")+`"`), nil, 1))
	sender.Close()
}

// client is a Device and a Staller.
type client struct {
	*clients
	account, resource, jid string

	hasArchive bool     // whether the account announces an archive
	resumeID   string   // empty if the session cannot be resumed
	requests   [][]byte // the requests to enable or disable push
	*stream             // nil without a connection

	handled atomic.Uint32 // the number h of XEP-0198 §4
}

// stream is one connection of a client.
type stream struct {
	raw, conn net.Conn // conn is raw, or TLS on raw
	// replies receives IQs and the elements that are not stanzas. It is closed
	// when the stream ends.
	replies          chan element
	managed, stalled atomic.Bool
	acking           sync.Mutex // keeps acknowledgements in order
}

// check stops the test if a step has failed.
func (c *client) check(step string, err error) {
	if err != nil {
		c.Fatalf("the client %s/%s: %s: %v", c.account, c.resource, step, err)
	}
}

// limit closes the connection after a time, unless stop is called before.
func (s *stream) limit(d time.Duration) (stop func() bool) {
	return time.AfterFunc(d, func() { s.raw.Close() }).Stop
}

func (c *client) write(text string) {
	defer c.limit(maxWait)()
	_, err := io.WriteString(c.conn, text)
	c.check("writing", err)
}

// next reads the next element of a stream. It skips the stream's header.
func next(d *xml.Decoder) (e element, err error) {
	for err == nil {
		var t xml.Token
		t, err = d.Token()
		if start, ok := t.(xml.StartElement); ok && start.Name.Local != "stream" {
			err = d.DecodeElement(&e, &start)
			break
		} else if _, ok := t.(xml.EndElement); ok {
			err = io.EOF
		}
	}
	return e, err
}

// step writes to the server and returns the next element, which must have one
// of the given names. It is for the steps before read is started.
func (c *client) step(d *xml.Decoder, request string, names ...string) element {
	defer c.limit(maxWait)()
	c.write(request)
	e, err := next(d)
	if err == nil && !slices.Contains(names, e.XMLName.Local) {
		err = fmt.Errorf("the server sent\n%s", e)
	}
	c.check("waiting for <"+names[0]+"/>", err)
	return e
}

// open opens a stream, and returns its decoder and features.
func (c *client) open() (*xml.Decoder, element) {
	d := xml.NewDecoder(c.conn)
	return d, c.step(d, `<?xml version="1.0"?><stream:stream to="`+Host+`" version="1.0" `+
		`xmlns="jabber:client" xmlns:stream="http://etherx.jabber.org/streams">`, "features")
}

// authenticate logs in with a mechanism that the server offers (RFC 6120 §6.4).
func (c *client) authenticate(d *xml.Decoder, features element) {
	known := []sasl.Mechanism{sasl.Plain, sasl.ScramSha256, sasl.ScramSha1}
	m := known[max(0, slices.IndexFunc(known, func(m sasl.Mechanism) bool {
		return strings.Contains(features.find("mechanisms").String(), `"`+m.Name+`"`)
	}))]
	negotiator := sasl.NewClient(m, sasl.Credentials(func() (name, password, _ []byte) {
		return []byte(c.account), []byte(c.secret), nil
	}))
	form := `<auth ` + nsSASL + ` mechanism="` + m.Name + `">%s</auth>`
	for e := (element{}); e.XMLName.Local != "success"; form = `<response ` + nsSASL + `>%s</response>` {
		challenge, _ := base64.StdEncoding.DecodeString(e.Text)
		_, response, err := negotiator.Step(challenge)
		c.check(m.Name, err)
		e = c.step(d, fmt.Sprintf(form, base64.StdEncoding.EncodeToString(response)), "success", "challenge")
	}
}

// login connects the client. It resumes the session if it can.
func (c *client) login() {
	raw, err := c.cfg.Dial()
	c.check("Dial", err)
	c.Cleanup(func() { raw.Close() })
	c.stream = &stream{raw: raw, conn: raw, replies: make(chan element, 256)}
	d, features := c.open()
	if features.find("starttls").XMLName.Local != "" {
		c.step(d, `<starttls xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>`, "proceed")
		c.conn = tls.Client(raw, &tls.Config{ServerName: Host, InsecureSkipVerify: true})
		d, features = c.open()
	}
	c.authenticate(d, features)
	d, features = c.open()
	go c.read(c.stream, d)
	if c.resumeID != "" {
		c.await("resumed", fmt.Sprintf(`<resume `+nsSM+` previd="%s" h="%d"/>`,
			html.EscapeString(c.resumeID), c.handled.Load()))
		c.Send(nil)
		return
	}
	bound := c.request(`type="set"`,
		`<bind xmlns="urn:ietf:params:xml:ns:xmpp-bind"><resource>`+c.resource+`</resource></bind>`)
	if c.jid = bound.find("jid").Text; c.jid == "" {
		c.check("binding", fmt.Errorf("the server sent\n%s", bound))
	}
	if strings.Contains(features.String(), "{urn:xmpp:sm:3}sm") {
		e := c.await("enabled", `<enable `+nsSM+` resume="true"/>`)
		if e.attr("resume") == "true" || e.attr("resume") == "1" {
			c.resumeID = e.attr("id")
		}
	}
	c.request(`type="set"`, `<enable xmlns="urn:xmpp:carbons:2"/>`)
	c.write(`<presence/>`)
	info := c.discover()
	c.hasArchive = strings.Contains(info, `var="urn:xmpp:mam:`)
	if !strings.Contains(info, `var="`+push.NS+`"`) {
		c.Fatalf("the account does not announce push; add push.Offer.Features to\n%s", info)
	}
	requests := c.requests // the server may have chosen another resource
	c.requests = nil
	for _, request := range append(requests, nil) {
		c.Send(request)
	}
}

// read reads a stream to its end. It does not write, because a net.Pipe has no
// buffer, and the server may be writing too.
func (c *client) read(s *stream, d *xml.Decoder) {
	defer close(s.replies)
	for e, err := next(d); err == nil; e, err = next(d) {
		if stanza.Is(e.XMLName, "") && s.managed.Load() && !s.stalled.Load() {
			c.handled.Add(1)
		}
		switch e.XMLName.Local {
		case "message", "presence":
		case "r":
			go c.acknowledge(s)
		case "enabled":
			c.handled.Store(0)
			fallthrough
		case "resumed":
			s.managed.Store(true)
			fallthrough
		default:
			s.replies <- e
		}
	}
}

func (c *client) acknowledge(s *stream) {
	s.acking.Lock()
	defer s.acking.Unlock()
	if s.managed.Load() && !s.stalled.Load() {
		fmt.Fprintf(s.conn, `<a `+nsSM+` h="%d"/>`, c.handled.Load())
	}
}

// await sends a request, and returns the next element with the given name. An
// IQ must have the request's ID.
func (c *client) await(name, request string) element {
	c.write(request)
	sent, _ := parse([]byte(request))
	defer c.limit(maxWait)()
	var last element
	for last = range c.replies {
		if last.XMLName.Local == name && (name != "iq" || last.attr("id") == sent.attr("id")) {
			return last
		}
	}
	c.check("waiting for the reply to "+request, fmt.Errorf("the stream has ended or is silent after\n%s", last))
	return last
}

// request sends an IQ to the account, and returns the reply.
func (c *client) request(attrs, payload string) element {
	return c.await("iq", `<iq id="`+rand.Text()+`" `+attrs+`>`+payload+`</iq>`)
}

// discover returns the disco#info of the account. When it returns, the server
// has handled the client's earlier stanzas (RFC 6120 §10.1).
func (c *client) discover() string {
	return c.request(`type="get" to="`+c.account+"@"+Host+`"`,
		`<query xmlns="http://jabber.org/protocol/disco#info"/>`).String()
}

func (c *client) JID() string { return c.jid }

func (c *client) Stall() { c.stalled.Store(true) }

// Send returns when the server has handled the stanza, which can be empty.
func (c *client) Send(stanza []byte) {
	if c.cfg.Route == nil { // the server must not connect to other servers
		stanza = bytes.Replace(stanza, []byte(`"romeo@example.net"`), []byte(`"romeo-`+c.secret+"@"+Host+`"`), 1)
	}
	if bytes.HasPrefix(stanza, []byte("<iq")) && bytes.Contains(stanza, []byte(push.NS)) {
		if reply := c.await("iq", string(stanza)); reply.attr("type") != "result" {
			c.check("a request to enable or disable push", fmt.Errorf("the server sent\n%s", reply))
		}
		c.requests = append(c.requests, stanza)
	} else if len(stanza) > 0 {
		c.write(string(stanza))
	}
	c.discover()
	c.acknowledge(c.stream)
	time.Sleep(settleTime)
}

func (c *client) Cut() {
	c.raw.Close()
	for range c.replies {
	}
	c.stream = nil
	time.Sleep(settleTime)
}

func (c *client) Close() {
	switch {
	case c.stream != nil:
	case c.resumeID == "":
		return
	case c.cfg.Expire != nil:
		c.cfg.Expire(c.jid)
		time.Sleep(settleTime)
		return
	default:
		c.login()
	}
	defer c.limit(quietTime)()
	io.WriteString(c.conn, `</stream:stream>`) // the server may have closed an idle connection
	for range c.replies {
	}
	c.Cut()
}
