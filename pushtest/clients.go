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
// The clients find out whether the server is [Unresumable]. They treat it as
// [Archiveless] unless accounts announce XEP-0313. The test fails unless
// accounts announce push. To test rooms, embed the result in a [RoomServer].
func Clients(t testing.TB, cfg ClientConfig) Server {
	if cfg.Dial == nil {
		t.Fatal("pushtest: ClientConfig.Dial is nil")
	}
	secret := strings.ToLower(rand.Text()[:8])
	return &clients{TB: t, cfg: cfg, secret: secret, accounts: make(map[string]bool)}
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

// These are declarations of namespaces.
const (
	nsSM   = `xmlns="urn:xmpp:sm:3"`
	nsSASL = `xmlns="urn:ietf:params:xml:ns:xmpp-sasl"`
	nsBind = `xmlns="urn:ietf:params:xml:ns:xmpp-bind"`
)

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
func next(d *xml.Decoder) (element, error) {
	for {
		t, err := d.Token()
		if err != nil {
			return element{}, err
		}
		switch t := t.(type) {
		case xml.EndElement:
			return element{}, io.EOF
		case xml.StartElement:
			if t.Name.Local != "stream" {
				var e element
				err := d.DecodeElement(&e, &t)
				return e, err
			}
		}
	}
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
	m := chooseMechanism(features)
	negotiator := sasl.NewClient(m, sasl.Credentials(func() (name, password, _ []byte) {
		return []byte(c.account), []byte(c.secret), nil
	}))
	format := `<auth ` + nsSASL + ` mechanism="` + m.Name + `">%s</auth>`
	var challenge []byte
	for {
		_, response, err := negotiator.Step(challenge)
		c.check(m.Name, err)
		request := fmt.Sprintf(format, base64.StdEncoding.EncodeToString(response))
		answer := c.step(d, request, "success", "challenge")
		if answer.XMLName.Local == "success" {
			return
		}
		challenge, _ = base64.StdEncoding.DecodeString(answer.Text) // "=" means no data
		format = `<response ` + nsSASL + `>%s</response>`
	}
}

// chooseMechanism returns a mechanism that the features offer. If they offer
// none that the client knows, it returns PLAIN, which the server will refuse.
func chooseMechanism(features element) sasl.Mechanism {
	offered := features.find("mechanisms").Children
	for _, m := range []sasl.Mechanism{sasl.Plain, sasl.ScramSha256, sasl.ScramSha1} {
		if slices.ContainsFunc(offered, func(e element) bool { return e.Text == m.Name }) {
			return m
		}
	}
	return sasl.Plain
}

// login connects the client. It resumes the session if it can.
func (c *client) login() {
	features := c.connect()
	if c.resumeID == "" {
		c.beginSession(features)
		return
	}
	c.await("resumed", fmt.Sprintf(`<resume `+nsSM+` previd="%s" h="%d"/>`,
		html.EscapeString(c.resumeID), c.handled.Load()))
	c.settle()
}

// connect opens an authenticated stream, and returns its features.
func (c *client) connect() element {
	raw, err := c.cfg.Dial()
	c.check("Dial", err)
	c.Cleanup(func() { raw.Close() })
	c.stream = &stream{raw: raw, conn: raw, replies: make(chan element, 256)}
	d, features := c.open()
	if features.has("starttls") {
		c.step(d, `<starttls xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>`, "proceed")
		c.conn = tls.Client(raw, &tls.Config{ServerName: Host, InsecureSkipVerify: true})
		d, features = c.open()
	}
	c.authenticate(d, features)
	d, features = c.open()
	go c.read(c.stream, d)
	return features
}

// beginSession binds a resource, enables the features that the server has, and
// makes the client available.
func (c *client) beginSession(features element) {
	bound := c.request(`type="set"`, `<bind `+nsBind+`><resource>`+c.resource+`</resource></bind>`)
	c.jid = bound.find("jid").Text
	if c.jid == "" {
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

	// The client repeats its requests about push, because the server may have
	// chosen another resource.
	requests := c.requests
	c.requests = nil
	for _, request := range requests {
		c.Send(request)
	}
	c.settle()
}

// read reads a stream to its end. It does not write, because a net.Pipe has no
// buffer, and the server may be writing too.
func (c *client) read(s *stream, d *xml.Decoder) {
	defer close(s.replies)
	for {
		e, err := next(d)
		if err != nil {
			return
		}
		if stanza.Is(e.XMLName, "") && s.acknowledges() {
			c.handled.Add(1)
		}
		switch e.XMLName.Local {
		case "message", "presence":
		case "r":
			go c.acknowledge(s)
		case "enabled":
			c.handled.Store(0)
			s.managed.Store(true)
			s.replies <- e
		case "resumed":
			s.managed.Store(true)
			s.replies <- e
		default:
			s.replies <- e
		}
	}
}

// acknowledges reports whether the client counts and acknowledges stanzas.
func (s *stream) acknowledges() bool { return s.managed.Load() && !s.stalled.Load() }

func (c *client) acknowledge(s *stream) {
	s.acking.Lock()
	defer s.acking.Unlock()
	if s.acknowledges() {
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
	c.check("waiting for the reply to "+request,
		fmt.Errorf("the stream has ended or is silent after\n%s", last))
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

// Send returns when the server has handled the stanza.
func (c *client) Send(stanza []byte) {
	if c.cfg.Route == nil { // the server must not connect to other servers
		local := `"romeo-` + c.secret + "@" + Host + `"`
		stanza = bytes.Replace(stanza, []byte(`"romeo@example.net"`), []byte(local), 1)
	}
	if bytes.HasPrefix(stanza, []byte("<iq")) && bytes.Contains(stanza, []byte(push.NS)) {
		if reply := c.await("iq", string(stanza)); reply.attr("type") != "result" {
			c.check("a request to enable or disable push", fmt.Errorf("the server sent\n%s", reply))
		}
		c.requests = append(c.requests, stanza)
	} else if len(stanza) > 0 {
		c.write(string(stanza))
	}
	c.settle()
}

// settle waits until the server has handled the client's stanzas, and
// acknowledges those of the server.
func (c *client) settle() {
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
	if c.stream == nil {
		if c.resumeID == "" { // the session has ended with its connection
			return
		}
		if c.cfg.Expire != nil {
			c.cfg.Expire(c.jid)
			time.Sleep(settleTime)
			return
		}
		c.login()
	}
	defer c.limit(quietTime)()
	io.WriteString(c.conn, `</stream:stream>`) // the server may have closed an idle connection
	for range c.replies {
	}
	c.Cut()
}
