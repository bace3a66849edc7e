package pushlink

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file forwards the requests with which apps register at their service.

const nsPing = "urn:xmpp:ping"

// maxRequest limits the size of a client's request. minRequest is the least
// number of bytes that a request counts as.
const maxRequest, minRequest = 16 << 10, 1 << 10

// forwarded contains the payloads that Forward accepts, with the type of their
// IQ. Conversations, Siskin and Snikket register with commands (XEP-0050).
var forwarded = map[string]string{
	"http://jabber.org/protocol/commands command":  "set",
	"http://jabber.org/protocol/disco#info query":  "get",
	"http://jabber.org/protocol/disco#items query": "get",
	nsPing + " ping": "get",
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
// reply is nil only if iq is not an IQ of type get or set.
func (l *Link) Forward(ctx context.Context, from string, iq []byte) (reply []byte, err error) {
	e, payload, err := parseIQ(iq)
	if e.Local != "iq" || !message.IsStanzaNS(e.Space) || e.typ != "get" && e.typ != "set" {
		return nil, fmt.Errorf("pushlink: %w: not a request", push.ErrNotPush)
	}
	sender, to := addr.Spelled(from), domainOf(e.to)
	if err != nil || len(e.inner) != 1 || forwarded[e.inner[0]] != e.typ || len(iq) > maxRequest ||
		!l.allows(to) || !addr.Same(e.to, to) || domainOf(from) != l.cfg.Domain {
		return formatError(e.to, from, e.id, "cancel", "remote-server-not-found"),
			fmt.Errorf("pushlink: %w: not a user's request to an allowed service", push.ErrNotPush)
	}
	l.mu.Lock()
	ok := l.use(usageKey{addr.Bare(sender), "bytes"}, max(len(payload), minRequest), maxForwarded)
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(cmp.Or(ctx, context.Background()), requestTimeout)
	defer cancel()
	if err = fmt.Errorf("pushlink: %s: %w", to, errLimit); ok {
		user := &usageKey{addr.Bare(sender), "request domains"}
		err = l.exchange(ctx, to, user, "request", func(ctx context.Context, o *outgoing) error {
			data, failed := l.ask(ctx, o, e.typ, sender, to, payload)
			answer, children, err := parseIQ(data)
			reply = formatIQ(answer.typ, e.to, from, e.id, children)
			return cmp.Or(failed, err)
		})
	}
	if errors.Is(err, errLimit) {
		reply = formatError(e.to, from, e.id, "wait", "resource-constraint")
	} else if err != nil {
		reply = formatError(e.to, from, e.id, "wait", "remote-server-timeout")
	}
	return reply, err
}

var (
	errXML = errors.New("the XML is too large, or not well-formed, or has an unusual name")

	plainName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)
	// oddSpace matches characters that parsers use as separators, and the
	// namespaces that must not be declared (Namespaces in XML 1.0 §3).
	oddSpace = regexp.MustCompile(`[^!-~]|^http://www.w3.org/(XML/1998/namespace|2000/xmlns/)$`)
)

// parseIQ returns an IQ and the XML of its children, which fits into any
// stream. e.inner contains the namespace and the name of each child.
//
// One fault in a client's XML would end the stream that all accounts share, and
// parsers differ in what they accept. So parseIQ writes the XML anew, without
// prefixes, and accepts only names in ASCII.
func parseIQ(iq []byte) (e element, children []byte, err error) {
	var out bytes.Buffer
	d, w := xml.NewDecoder(bytes.NewReader(iq)), xml.NewEncoder(&out)
	var open []xml.StartElement // the open descendants
	for err == nil && len(open) < maxDepth && out.Len() <= 2*maxElement {
		token, _ := d.Token()
		switch t := token.(type) {
		case xml.StartElement:
			if e.Local == "" {
				e = elementOf(t)
				continue
			} else if len(open) == 0 {
				e.inner = append(e.inner, t.Name.Space+" "+t.Name.Local)
			}
			if message.IsStanzaNS(t.Name.Space) {
				t.Name.Space = ""
			}
			t.Attr = slices.DeleteFunc(t.Attr, func(a xml.Attr) bool {
				name := a.Name.Local
				return a.Name.Space != "" || name == "xmlns" || !plainName.MatchString(name)
			})
			if !plainName.MatchString(t.Name.Local) || oddSpace.MatchString(t.Name.Space) {
				return e, nil, errXML
			}
			open, err = append(open, t), w.EncodeToken(t)
		case xml.EndElement:
			if len(open) == 0 {
				// Package xml overlooks faults such as duplicate attributes.
				r := stanzaxml.Parse(iq)
				r.Open()
				err = cmp.Or(r.Close(), w.Flush())
				return e, out.Bytes(), err
			}
			open, err = open[:len(open)-1], w.EncodeToken(open[len(open)-1].End())
		case xml.CharData:
			err = w.EncodeToken(t)
		default:
			err = errXML
		}
	}
	return e, nil, errXML
}
