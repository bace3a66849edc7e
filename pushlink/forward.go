package pushlink

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"regexp"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file forwards the requests with which apps register at their service.

const nsPing = "urn:xmpp:ping"

const (
	// maxRequest limits the size of a client's request.
	maxRequest = 16 << 10
	// minRequest is the least number of bytes that a request counts as.
	minRequest = 1 << 10
)

// forwarded contains the payloads that Forward accepts, with the type of their
// IQ. Conversations, Siskin and Snikket register with commands (XEP-0050).
var forwarded = map[xml.Name]string{
	{Space: "http://jabber.org/protocol/commands", Local: "command"}:  "set",
	{Space: "http://jabber.org/protocol/disco#info", Local: "query"}:  "get",
	{Space: "http://jabber.org/protocol/disco#items", Local: "query"}: "get",
	{Space: nsPing, Local: "ping"}:                                    "get",
}

// Forward sends a client's IQ to another domain, and returns the reply for the
// client. Most apps need that to register at their push service. from is the
// client's full JID. It replaces the IQ's attribute from.
//
// Call Forward for each IQ of a client to another domain. It forwards only
// commands (XEP-0050), service discovery and pings, of at most 16 KiB, and only
// to a JID that is a domain. For other stanzas, err wraps push.ErrNotPush.
// Forward blocks for up to 30 seconds, so call it in a new goroutine. It limits
// the requests of each account.
//
// If reply is not nil, send it to the client, even if there is an error. It is
// then an IQ of type error. err is for the operator, and not for the client.
// reply is nil only if iq is not a valid IQ of type get or set.
func (l *Link) Forward(ctx context.Context, from string, iq []byte) (reply []byte, err error) {
	r := stanzaxml.Parse(iq)
	r.Open()
	e := element{Name: xml.Name{Space: r.Space, Local: r.Local}}
	e.to, e.id, e.typ = r.Attr("to"), r.Attr("id"), r.Attr("type")
	children, allowed := 0, false
	for range r.Children {
		children++
		allowed = forwarded[xml.Name{Space: r.Space, Local: r.Local}] == e.typ
	}
	if err := r.Close(); err != nil {
		return nil, fmt.Errorf("pushlink: %w", err)
	}
	if e.Local != "iq" || !message.IsStanzaNS(e.Space) || e.typ != "get" && e.typ != "set" {
		return nil, fmt.Errorf("pushlink: %w: not a request", push.ErrNotPush)
	}
	fail := func(typ, condition string, err error) ([]byte, error) {
		return formatError(e.to, from, e.id, typ, condition), err
	}
	if domainOf(from) != l.cfg.Domain {
		return fail("cancel", "forbidden", fmt.Errorf("pushlink: %.100q is not a JID of this server", from))
	}
	to := domainOf(e.to)
	var payload []byte
	if allowed && children == 1 && len(iq) <= maxRequest && addr.Same(e.to, to) && l.allows(to) {
		payload, _ = payloadOf(iq)
	}
	if payload == nil {
		return fail("cancel", "remote-server-not-found",
			fmt.Errorf("pushlink: %w: not a request to an allowed push service", push.ErrNotPush))
	}

	sender := addr.Spelled(from)
	l.mu.Lock()
	ok := l.use(usageKey{addr.Bare(sender), "bytes"}, max(len(payload), minRequest), maxForwarded)
	l.mu.Unlock()
	if !ok {
		return fail("wait", "resource-constraint", fmt.Errorf("pushlink: %s: %w", to, errLimit))
	}
	ctx, cancel := context.WithTimeout(cmp.Or(ctx, context.Background()), requestTimeout)
	defer cancel()
	user := &usageKey{addr.Bare(sender), "domains of requests"}
	err = l.exchange(ctx, to, user, "request", func(ctx context.Context, o *outgoing) error {
		answer, err := l.ask(ctx, o, e.typ, sender, to, payload)
		if err != nil {
			return err
		}
		r := stanzaxml.Parse(answer)
		r.Open()
		if payload, err = payloadOf(answer); err == nil {
			reply = formatIQ(r.Attr("type"), e.to, from, e.id, payload)
		}
		return err
	})
	switch {
	case errors.Is(err, errLimit):
		return fail("wait", "resource-constraint", err)
	case err != nil:
		return fail("wait", "remote-server-timeout", err)
	}
	return reply, nil
}

var (
	plainName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)
	// plainSpace matches namespaces without characters that parsers use as
	// separators.
	plainSpace = regexp.MustCompile(`^[!-|~]*$`)
)

// These namespaces must not be declared (Namespaces in XML 1.0 §3).
const (
	nsXML   = "http://www.w3.org/XML/1998/namespace"
	nsXMLNS = "http://www.w3.org/2000/xmlns/"
)

// payloadOf returns the children of a stanza that package stanzaxml accepts.
// They inherit the stanza's namespace from the stream to which they are
// written.
//
// One fault in a client's XML would end the stream that all accounts share, and
// parsers differ in what they accept. So payloadOf writes the XML anew, without
// prefixes, and accepts only names in ASCII.
func payloadOf(stanza []byte) ([]byte, error) {
	d := xml.NewDecoder(bytes.NewReader(stanza))
	var out []byte
	var spaces []string // the namespaces of the open elements; "" is the stream's
	for len(out) <= 2*maxElement {
		token, err := d.Token()
		if err != nil {
			return nil, errors.New("the XML is not well-formed") // err would quote the stanza
		}
		switch t := token.(type) {
		case xml.StartElement:
			space := t.Name.Space
			if len(spaces) == 0 || spaces[len(spaces)-1] == "" && message.IsStanzaNS(space) {
				space = ""
			}
			if spaces = append(spaces, space); len(spaces) == 1 {
				continue
			}
			if !plainName.MatchString(t.Name.Local) || !plainSpace.MatchString(space) ||
				space == nsXML || space == nsXMLNS {
				return nil, errors.New("the XML has an unusual name")
			}
			out = append(out, "<"+t.Name.Local...)
			if space != spaces[len(spaces)-2] {
				out = append(out, format(` xmlns="%s"`, space)...)
			}
			for _, a := range t.Attr {
				if a.Name.Space == "" && a.Name.Local != "xmlns" && plainName.MatchString(a.Name.Local) {
					out = append(out, format(` %s="%s"`, a.Name.Local, a.Value)...)
				}
			}
			out = append(out, '>')
		case xml.EndElement:
			if spaces = spaces[:len(spaces)-1]; len(spaces) == 0 {
				return out, nil
			}
			out = append(out, "</"+t.Name.Local+">"...)
		case xml.CharData:
			if len(spaces) > 1 {
				out = append(out, format("%s", string(t))...)
			}
		}
	}
	return nil, errors.New("the XML is too large")
}
