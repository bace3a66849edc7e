package main

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"html"
	"net"
	"strings"
	"time"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/pushhost"
)

// An element is a top-level element of a stream, with the attributes that the
// server uses.
type element struct {
	XMLName xml.Name
	From    string  `xml:"from,attr,omitempty"`
	To      string  `xml:"to,attr,omitempty"`
	ID      string  `xml:"id,attr,omitempty"`
	Type    string  `xml:"type,attr,omitempty"`
	H       *uint32 `xml:"h,attr"`
	PrevID  string  `xml:"previd,attr,omitempty"`
	Inner   string  `xml:",innerxml"`
}

// parse returns the zero element for text that is not well-formed.
func parse(text []byte) element {
	var e element
	if err := xml.Unmarshal(text, &e); err != nil {
		return element{}
	}
	return e
}

func (e element) XML() pushhost.XML {
	text, _ := xml.Marshal(e) // each field can be marshalled
	return text
}

func newStanza(name, typ, from, to, inner string) pushhost.XML {
	e := element{XMLName: xml.Name{Local: name}, Type: typ, From: from, To: to, Inner: inner}
	return e.XML()
}

func (e element) reply(typ, inner string) element {
	return element{XMLName: e.XMLName, From: e.To, To: e.From, ID: e.ID, Type: typ, Inner: inner}
}

func (e element) refusal(condition string) element {
	const format = `<error type="cancel"><%s xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`
	return e.reply("error", fmt.Sprintf(format, condition))
}

// A request is the payload of an IQ, with the parts that the server uses.
type request struct {
	XMLName  xml.Name
	Resource string `xml:"resource"`
	Password string `xml:"password"`
	QueryID  string `xml:"queryid,attr"`
	Item     struct {
		ID string `xml:"id,attr"`
	} `xml:"publish>item"`
}

// request returns the zero request if e has no payload.
func (e element) request() request {
	var r request
	_ = xml.Unmarshal([]byte(e.Inner), &r)
	return r
}

func bare(address string) string {
	address, _, _ = strings.Cut(address, "/")
	return address
}

// A connection is a client's stream.
type connection struct {
	net.Conn
	in  *xml.Decoder
	out chan []byte
	err error // why read has failed

	account, password string // of the login
	isAsked           bool   // set while the client owes a reply
}

var errLoggedOut = errors.New("the client has ended its stream")

// serve serves a client until its connection ends.
func (s *server) serve(conn net.Conn) {
	c := &connection{Conn: conn, in: xml.NewDecoder(conn), out: make(chan []byte, 3*maxQueue)}
	go func() {
		defer c.Close()
		for text := range c.out {
			c.SetWriteDeadline(time.Now().Add(time.Minute))
			if _, err := c.Write(text); err != nil {
				return
			}
		}
	}()
	defer close(c.out)
	c.expectInput() // limits the login
	if x := s.logIn(c); x != nil {
		s.receive(x, c)
	}
	if c.err == errLoggedOut {
		c.printf(`</stream:stream>`)
	}
}

// read returns the client's next element, or the start of its stream. After an
// error, it sets c.err and returns the zero element.
func (c *connection) read() (e element) {
	for c.err == nil {
		var token xml.Token
		token, c.err = c.in.Token()
		switch t := token.(type) {
		case xml.EndElement:
			c.err = errLoggedOut
		case xml.StartElement:
			if t.Name.Local != "stream" {
				c.err = c.in.DecodeElement(&e, &t)
			}
			if c.err == nil {
				return e
			}
		}
	}
	return element{}
}

// printf writes to the client without waiting. It closes the connection of a
// client that does not read.
func (c *connection) printf(format string, args ...any) {
	select {
	case c.out <- fmt.Appendf(nil, format, args...):
	default:
		c.Close()
	}
}

// expectInput lets read fail if the client stays silent for a minute.
func (c *connection) expectInput() {
	if !c.isAsked {
		c.isAsked = true
		c.SetReadDeadline(time.Now().Add(time.Minute))
	}
}

// heard undoes expectInput.
func (c *connection) heard() {
	c.isAsked = false
	c.SetReadDeadline(time.Time{})
}

// offer answers the start of the client's stream.
func (c *connection) offer(features string) {
	c.read()
	c.printf(`<stream:stream xmlns="jabber:client" `+
		`xmlns:stream="http://etherx.jabber.org/streams" `+
		`from="%s" id="%s" version="1.0"><stream:features>%s</stream:features>`,
		domain, rand.Text(), features)
}

// logIn returns the client's new or resumed session, or nil (RFC 6120 §6, §7).
func (s *server) logIn(c *connection) *session {
	const sasl = `xmlns="urn:ietf:params:xml:ns:xmpp-sasl"`
	const bind = `xmlns="urn:ietf:params:xml:ns:xmpp-bind"`
	c.offer(`<mechanisms ` + sasl + `><mechanism>PLAIN</mechanism></mechanisms>`)
	if !s.authenticate(c, c.read().Inner) {
		c.printf(`<failure ` + sasl + `><not-authorized/></failure>`)
		return nil
	}
	c.printf(`<success ` + sasl + `/>`)

	c.offer(`<bind ` + bind + `/><sm xmlns="urn:xmpp:sm:3"/>`)
	e := c.read()
	if e.XMLName.Local == "resume" {
		if x := s.resume(c, e); x != nil {
			return x
		}
		c.printf(`<failed xmlns="urn:xmpp:sm:3"/>`)
		e = c.read()
	}
	full, err := jid.Parse(c.account + "/" + cmp.Or(e.request().Resource, rand.Text()))
	if err != nil || e.XMLName.Local != "iq" {
		return nil
	}
	bound := `<bind ` + bind + `><jid>` + html.EscapeString(full.String()) + `</jid></bind>`
	c.printf("%s", e.reply("result", bound).XML())
	if c.read().XMLName.Local != "enable" {
		c.printf(`<stream:error><policy-violation %[1]s/><text %[1]s>Enable XEP-0198 first.</text>`+
			`</stream:error></stream:stream>`, `xmlns="urn:ietf:params:xml:ns:xmpp-streams"`)
		return nil
	}
	return s.open(c, full.String())
}

// authenticate checks a message of SASL PLAIN (RFC 4616), and notes its account
// in c. It creates an account that does not exist.
func (s *server) authenticate(c *connection, message string) bool {
	plain, err := base64.StdEncoding.DecodeString(message)
	fields := strings.Split(string(plain), "\x00")
	if err != nil || len(fields) != 3 || fields[1] == "" {
		return false
	}
	address, err := jid.New(fields[1], domain, "")
	if err != nil {
		return false
	}
	c.account = address.String()
	c.password = fields[2]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Accounts[c.account] == nil {
		s.Accounts[c.account] = newAccount(c.password)
	}
	return s.admits(c)
}
