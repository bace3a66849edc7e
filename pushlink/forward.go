package pushlink

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/message"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file forwards the requests with which apps register at their service.

const (
	// maxRequest limits the size of a client's request.
	maxRequest = 16 << 10
	// minRequest is the least number of bytes that a request counts as.
	minRequest = 1 << 10
)

// commandName is the payload of a command (XEP-0050). Conversations, Siskin and
// Snikket register at their push service with a command.
var commandName = xml.Name{Space: "http://jabber.org/protocol/commands", Local: "command"}

// forwarded contains the payloads that Forward accepts, with the type of their
// IQ. UnifiedPush's <register/> is not among them. Its provider answers with
// IQs of its own to the client, and a Link delivers none to clients.
var forwarded = map[xml.Name]string{
	commandName: "set",
	{Space: "http://jabber.org/protocol/disco#info", Local: "query"}:  "get",
	{Space: "http://jabber.org/protocol/disco#items", Local: "query"}: "get",
	{Space: nsPing, Local: "ping"}:                                    "get",
}

// Forward sends a client's IQ to another domain, and returns the reply for the
// client. Most apps need that to register at their push service. from is the
// client's full JID. It replaces the IQ's attribute from.
//
// Call Forward for each IQ of a client to another domain. Do not call it for
// the server's own components or its other domains. Forward blocks for up to 30
// seconds, so call it in a new goroutine. It limits the requests of each
// account.
//
// Forward accepts only commands (XEP-0050), service discovery and pings, of at
// most 16 KiB, and only to a JID that is a domain. For other stanzas, err wraps
// push.ErrNotPush and names the cause. If the domain is not an allowed push
// service, err also wraps push.ErrServiceNotAllowed.
//
// If reply is not nil, send it to the client, even if there is an error. It is
// then an IQ of type error. err is for the operator, and not for the client.
// reply is nil only if iq is not an IQ of type get or set.
//
// An app whose command fails gets no notifications, and seldom tells its user.
// So Forward also reports such a failure to Config.Logger and
// Config.CommandFailed.
func (l *Link) Forward(ctx context.Context, from string, iq []byte) (reply []byte, err error) {
	r, fault := parseIQ(iq)
	if !r.isRequest() || !message.IsStanzaNS(r.Space) {
		return nil, refuse(errors.New("it is not an IQ of type get or set"))
	}
	u := user{account: addr.Bare(addr.Spelled(from)), purpose: forQuery}
	if len(r.payloads) > 0 && r.payloads[0] == commandName {
		u.purpose = forCommand
	}

	switch {
	case len(iq) > maxRequest:
		err = refuse(fmt.Errorf("%w: it has more than %d bytes", errTooLarge, maxRequest))
	case fault != nil:
		err = refuse(fault)
	default:
		reply, err = l.forward(hostcall.OrBackground(ctx), u, from, r)
	}
	if err != nil {
		typ, condition := conditionOf(err)
		l.warn(u, r.to, err)
		return formatError(r.to, from, r.id, typ, condition), err
	}
	if refusal := errorIn(reply); refusal != nil {
		l.warn(u, r.to, refusal)
	}
	return reply, nil
}

// forward sends a well-formed request of the client from, and returns the
// reply.
func (l *Link) forward(ctx context.Context, u user, from string, r parsedIQ) ([]byte, error) {
	if err := l.checkRequest(from, r); err != nil {
		return nil, refuse(err)
	}
	to := domainOf(r.to)
	l.mu.Lock()
	ok := spend(&l.usageOf(u).bytes, max(len(r.children), minRequest), maxForwarded)
	l.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf("pushlink: %s: %w", to, errForwarded)
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var data []byte
	err := l.exchange(ctx, u, to, func(ctx context.Context, c *call) (err error) {
		data, err = c.ask(ctx, r.typ, addr.Spelled(from), to, r.children)
		return err
	})
	if err != nil {
		return nil, err
	}
	answer, err := parseIQ(data)
	if err != nil {
		return nil, fmt.Errorf("pushlink: %s: its reply cannot be passed on: %v", to, err)
	}
	return formatIQ(answer.typ, r.to, from, r.id, answer.children), nil
}

// checkRequest returns why a request must not be forwarded, or nil.
func (l *Link) checkRequest(from string, r parsedIQ) error {
	to := domainOf(r.to)
	switch {
	case domainOf(from) != l.cfg.Domain:
		return fmt.Errorf("its sender %.100q is not on %s", from, l.cfg.Domain)
	case len(r.payloads) != 1:
		return fmt.Errorf("it has %d payloads instead of one", len(r.payloads))
	case forwarded[r.payloads[0]] != r.typ:
		return errors.New("it is not a command, a query of service discovery or a ping")
	case to != "" && !addr.Same(r.to, to):
		return fmt.Errorf("its recipient %.100q is not a domain", r.to)
	}
	if err := l.checkDomain(to); err != nil {
		return fmt.Errorf("%.100q: %w", r.to, err)
	}
	return checkStanza(r.children)
}

// A refusedError is the error for a stanza that Forward does not accept. It
// wraps push.ErrNotPush, but omits that error's text, which would be misleading
// for a command to a push service.
type refusedError struct{ cause error }

func (e refusedError) Error() string {
	return "pushlink: the stanza was not forwarded: " + e.cause.Error()
}

func (e refusedError) Unwrap() []error { return []error{push.ErrNotPush, e.cause} }

func refuse(cause error) error { return refusedError{cause} }

// conditionOf returns the stanza error that a client gets for err.
func conditionOf(err error) (typ, condition string) {
	switch {
	case errors.Is(err, push.ErrServiceNotAllowed):
		return "cancel", "not-allowed"
	case errors.Is(err, errTooLarge):
		return "modify", "policy-violation"
	case errors.Is(err, errXML):
		return "modify", "bad-request"
	case errors.Is(err, push.ErrNotPush):
		return "cancel", "remote-server-not-found"
	case errors.Is(err, errLimit):
		return "wait", "resource-constraint"
	}
	return "wait", "remote-server-timeout"
}

// warn tells the operator that a command has failed. Clients send queries to
// many domains that have nothing to do with push, so those are not logged.
func (l *Link) warn(u user, service string, cause error) {
	if u.purpose != forCommand {
		return
	}
	l.mu.Lock()
	ok := spend(&l.usageOf(u).warnings, 1, maxWarnings)
	l.mu.Unlock()
	if ok {
		l.log.Warn("pushlink: a command has failed, so an app may be unable to register for push",
			"account", u.account, "service", domainOf(service), "cause", cause)
	}
	if l.cfg.CommandFailed != nil {
		_ = l.commandFunc.Call(u.account, hostTimeout, func() error {
			l.cfg.CommandFailed(u.account, domainOf(service), cause)
			return nil
		})
	}
}

// The code below rewrites the XML of an IQ for another stream.
//
// One fault in a client's XML would end the stream that all accounts share, and
// parsers differ in what they accept. So the Link writes the XML anew, without
// prefixes, and accepts only short names in ASCII.

// maxRewritten limits the result of parseIQ. The result can be much larger than
// the input, because each element repeats its namespace.
const maxRewritten = 2 * maxElement

var errXML = errors.New("its XML is not accepted")

var (
	// plainName matches the names that all parsers accept. Tigase accepts 1,024
	// characters (SimpleParser.java in tigase-xmltools).
	plainName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]{0,99}$`)
	// oddSpace matches a namespace with more than visible ASCII.
	oddSpace = regexp.MustCompile(`[^!-~]`)
)

// A parsedIQ is the result of parseIQ.
type parsedIQ struct {
	element             // the start tag
	payloads []xml.Name // the names of the children
	children []byte     // the rewritten XML of the children
}

// parseIQ parses an IQ, and rewrites its children. After an error, the result
// still contains the start tag and the payloads that were read.
func parseIQ(data []byte) (parsedIQ, error) {
	var iq parsedIQ
	d := xml.NewDecoder(bytes.NewReader(bytes.TrimSpace(data)))
	token, _ := d.Token() // checkSyntax reports the error
	start, _ := token.(xml.StartElement)
	iq.element = elementOf(start)
	err := iq.rewriteChildren(d)
	if fault := checkSyntax(data); fault != nil {
		return iq, fmt.Errorf("%w: %v", errXML, fault)
	}
	return iq, err
}

// checkSyntax finds faults that package xml overlooks, such as duplicate
// attributes. Its errors do not quote the text of the stanza.
func checkSyntax(data []byte) error {
	r := stanzaxml.Parse(data)
	r.Open()
	return r.Close()
}

// rewriteChildren reads the rest of the IQ from d, and sets iq.payloads and
// iq.children.
func (iq *parsedIQ) rewriteChildren(d *xml.Decoder) error {
	var out bytes.Buffer
	w := xml.NewEncoder(&out)
	var open []xml.Name // the open descendants, as they were written
	var growth stanzaxml.Growth
	for out.Len() <= maxRewritten && !growth.TooLarge() {
		token, err := nextToken(d)
		if err != nil {
			return fmt.Errorf("%w: it is not well-formed", errXML)
		}
		switch t := token.(type) {
		case xml.StartElement:
			if len(open) == 0 {
				iq.payloads = append(iq.payloads, t.Name)
			}
			if err := checkStart(t, len(open)+2); err != nil {
				return err
			}
			t = plainStart(t)
			growth.Add(stanzaxml.EscapedLen(t.Name.Space))
			open = append(open, t.Name)
			token = t
		case xml.EndElement:
			if len(open) == 0 {
				err := w.Flush()
				iq.children = out.Bytes()
				return err
			}
			token = xml.EndElement{Name: open[len(open)-1]}
			open = open[:len(open)-1]
		}
		if err := w.EncodeToken(token); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: it repeats too many namespaces", errTooLarge)
}

// checkStart returns an error if a parser might refuse the element that begins
// with t. The IQ itself has depth 1.
func checkStart(t xml.StartElement, depth int) error {
	space := t.Name.Space
	switch {
	case depth > maxDepth:
		return fmt.Errorf("%w: it has more than %d levels", errTooLarge, maxDepth)
	case !plainName.MatchString(t.Name.Local):
		return fmt.Errorf("%w: the name %.40q is unusual", errXML, t.Name.Local)
	case oddSpace.MatchString(space), stanzaxml.HasSeparator(space), stanzaxml.IsReserved(space):
		return fmt.Errorf("%w: the namespace %.60q is unusual", errXML, space)
	}
	return nil
}

// plainStart returns t without the namespace of its stream, and without the
// attributes that have a prefix or an unusual name.
func plainStart(t xml.StartElement) xml.StartElement {
	if message.IsStanzaNS(t.Name.Space) {
		t.Name.Space = ""
	}
	t.Attr = slices.DeleteFunc(t.Attr, func(a xml.Attr) bool {
		isDeclaration := a.Name.Local == "xmlns" // the encoder writes its own
		return a.Name.Space != "" || isDeclaration || !plainName.MatchString(a.Name.Local)
	})
	return t
}
