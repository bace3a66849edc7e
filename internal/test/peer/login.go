package peer

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"mellium.im/sasl"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file takes a client from its connection to its session.

const (
	nsTLS   = "urn:ietf:params:xml:ns:xmpp-tls"
	nsSASL  = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsBind  = "urn:ietf:params:xml:ns:xmpp-bind"
	nsSASL2 = "urn:xmpp:sasl:2"
	nsBind2 = "urn:xmpp:bind:0"
	nsFAST  = "urn:xmpp:fast:0"
)

// Login contains a client's account and settings.
type Login struct {
	Domain, User, Password, Resource string
	// TLS is used if the server offers STARTTLS. If nil, the offer is ignored.
	TLS *tls.Config
	// Resumable enables stream management.
	Resumable bool
	// Client is the client's permanent ID, a UUID of version 4. If it is set,
	// the client prefers SASL2 (XEP-0388). In the same step, it then does all
	// of the following that the server offers: it resumes its session, or it
	// binds a resource with Resource as its tag (XEP-0386), enables carbons and
	// stream management, and requests a token (XEP-0484).
	Client string
	// If AvoidsSASL2 is set, the client uses SASL2 only if it has no other way
	// to log in.
	AvoidsSASL2 bool
	// Token is the Token of an earlier Client with the same ID. If it is set,
	// the client logs in with it instead of Password.
	Token string
	// If Deaf is set, the client never sends acknowledgements; see
	// [Client.Deaf].
	Deaf bool
	// If Answers is set, the client answers the server's IQs, unless it is
	// deaf. It refuses all of type get except pings.
	Answers bool
	// Got is called for each received stanza and stream error. It may be nil.
	Got func(*element.Element)
}

// Connect logs in on a new connection and binds the resource. It uses PLAIN,
// SCRAM-SHA-256 or SCRAM-SHA-1. An error names the step that has failed.
func Connect(conn net.Conn, l Login) (*Client, error) {
	c := newClient(conn, l)
	if err := c.connect(); err != nil {
		conn.Close()
		return nil, err
	}
	c.run()
	return c, nil
}

// connect logs in, binds a resource, and enables stream management.
func (c *Client) connect() error {
	success, err := c.logIn(c.inlineRequests)
	if err != nil {
		return err
	}
	if bound := success.Child(nsBind2, "bound"); bound != nil {
		c.JID = success.Child(nsSASL2, "authorization-identifier").Text()
		if c.JID == "" {
			return errors.New("binding: <success/> has no <authorization-identifier/>")
		}
		if enabled := bound.Child(nsSM, "enabled"); enabled != nil {
			c.manage(enabled)
		}
	} else if err := c.bind(); err != nil {
		return err
	}
	if c.managed || !c.login.Resumable {
		return nil
	}
	enabled, err := c.step(enableSM(), "enabled")
	if err != nil {
		return err
	}
	c.manage(enabled)
	return nil
}

func enableSM() *element.Element { return element.New(nsSM, "enable", "resume", "true") }

// inlineRequests returns the requests of a new session that the server accepts
// together with a login.
func (c *Client) inlineRequests() (requests []any) {
	if offer := c.Inline(nsBind2); offer != nil {
		bind := element.New(nsBind2, "bind").Add(element.New(nsBind2, "tag").Add(c.login.Resource))
		features := offer.Child(nsBind2, "inline").Children()
		for _, enable := range []*element.Element{element.New(nsCarbons, "enable"), enableSM()} {
			isNamed := func(f *element.Element) bool { return f.Get("var") == enable.Name.Space }
			if slices.ContainsFunc(features, isNamed) {
				bind.Add(enable)
			}
		}
		requests = append(requests, bind)
	}
	if c.login.Token == "" && hasMechanism(c.Inline(nsFAST), tokenMechanism) {
		request := element.New(nsFAST, "request-token", "mechanism", tokenMechanism)
		requests = append(requests, request)
	}
	return requests
}

// Inline returns the feature with the given namespace that the server offers
// inside of SASL2, or nil.
func (c *Client) Inline(space string) *element.Element {
	return c.SASL2.Child(nsSASL2, "inline").Child(space, "")
}

// bind binds a resource after the login (RFC 6120 §7).
func (c *Client) bind() error {
	bind := element.New(nsBind, "bind").Add(element.New(nsBind, "resource").Add(c.login.Resource))
	bound, err := c.step(element.New("", "iq", "type", "set", "id", "bind").Add(bind), "iq")
	if err != nil {
		return fmt.Errorf("binding: %w", err)
	}
	c.JID = bound.Child(nsBind, "bind").Child(nsBind, "jid").Text()
	if c.JID == "" {
		return fmt.Errorf("binding: the server sent %s", bound)
	}
	return nil
}

// requestResumption logs in, and returns the server's element <resumed/>.
func (c *Client) requestResumption() (*element.Element, error) {
	h := strconv.FormatUint(uint64(c.handled), 10)
	resume := element.New(nsSM, "resume", "previd", c.resumeID, "h", h)
	success, err := c.logIn(func() []any {
		if c.Inline(nsSM) == nil {
			return nil
		}
		return []any{resume}
	})
	if err != nil {
		return nil, err
	}
	switch answer := success.Child(nsSM, ""); {
	case answer == nil:
		return c.step(resume, "resumed")
	case answer.Is(nsSM, "resumed"):
		return answer, nil
	default:
		return nil, fmt.Errorf("the server sent %s", answer)
	}
}

// logIn opens the stream, authenticates the client, and returns the server's
// <success/>. With SASL2, it sends the result of inline along.
func (c *Client) logIn(inline func() []any) (*element.Element, error) {
	features, err := c.openSecurely()
	if err != nil {
		return nil, err
	}
	sasl2 := features.Child(nsSASL2, "authentication")
	sasl2Mechanism, hasSASL2 := chooseMechanism(sasl2)
	if hasSASL2 {
		c.SASL2 = sasl2
	}
	mechanism, hasSASL := chooseMechanism(features.Child(nsSASL, "mechanisms"))
	c.UsesSASL2 = hasSASL2 && c.login.Client != "" && (!c.login.AvoidsSASL2 || !hasSASL)
	if c.UsesSASL2 {
		return c.logInWithSASL2(sasl2Mechanism, inline())
	}
	if !hasSASL && sasl2 != nil {
		return nil, fmt.Errorf("the client can use no login in %s", features)
	}

	request := element.New(nsSASL, "auth", "mechanism", mechanism.Name)
	success, err := c.authenticate(mechanism, request, request)
	if err != nil {
		return nil, err
	}
	c.Features, err = c.open()
	return success, err
}

// logInWithSASL2 is the part of logIn for XEP-0388.
func (c *Client) logInWithSASL2(m sasl.Mechanism, inline []any) (*element.Element, error) {
	if c.login.Token != "" {
		m = sasl.Mechanism{Name: tokenMechanism, Start: c.login.proveToken, Next: refuseChallenge}
		inline = append(inline, element.New(nsFAST, "fast"))
	}
	initial := element.New(nsSASL2, "initial-response")
	software := element.New(nsSASL2, "software").Add("peer")
	agent := element.New(nsSASL2, "user-agent", "id", c.login.Client).Add(software)
	request := element.New(nsSASL2, "authenticate", "mechanism", m.Name).Add(initial, agent)
	success, err := c.authenticate(m, request.Add(inline...), initial)
	if err != nil {
		return nil, err
	}
	if token := success.Child(nsFAST, "token"); token != nil { // it can come unasked
		c.Token = token.Get("token")
	}
	// No features follow a resumption (XEP-0198 §9.2). Prosody's mod_sasl2
	// sends them after the queue, and the client then ignores them.
	if success.Child(nsSM, "resumed") == nil {
		c.Features, err = c.expect("features")
	}
	return success, err
}

// authenticate sends request, answers the challenges, and returns the server's
// <success/>. It adds the first response to data, which is request or its
// child.
func (c *Client) authenticate(
	m sasl.Mechanism, request, data *element.Element,
) (*element.Element, error) {
	negotiator := sasl.NewClient(m, sasl.Credentials(func() (name, password, _ []byte) {
		return []byte(c.login.User), []byte(c.login.Password), nil
	}))
	var challenge []byte
	for {
		_, response, err := negotiator.Step(challenge)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Name, err)
		}
		data.Add(base64.StdEncoding.EncodeToString(response))
		answer, err := c.step(request, "success", "challenge")
		if err != nil || answer.Name.Local == "success" {
			return answer, err
		}
		challenge, _ = base64.StdEncoding.DecodeString(answer.Text()) // "=" means no data
		request = element.New(request.Name.Space, "response")
		data = request
	}
}

// chooseMechanism returns a mechanism of the server's list. If the client knows
// none of them, it returns PLAIN and false.
func chooseMechanism(list *element.Element) (m sasl.Mechanism, ok bool) {
	for _, m := range []sasl.Mechanism{sasl.Plain, sasl.ScramSha256, sasl.ScramSha1} {
		if hasMechanism(list, m.Name) {
			return m, true
		}
	}
	return sasl.Plain, false
}

func hasMechanism(list *element.Element, name string) bool {
	isNamed := func(e *element.Element) bool { return e.Text() == name }
	return slices.ContainsFunc(list.Children(), isNamed)
}

// tokenMechanism is the mechanism for tokens that needs no channel binding
// (draft-schmaus-kitten-sasl-ht). Prosody and ejabberd always offer it with
// FAST.
const tokenMechanism = "HT-SHA-256-NONE"

// proveToken is the only step of tokenMechanism.
func (l *Login) proveToken(*sasl.Negotiator) (more bool, response []byte, _ any, _ error) {
	mac := hmac.New(sha256.New, []byte(l.Token))
	mac.Write([]byte("Initiator"))
	return false, mac.Sum([]byte(l.User + "\x00")), nil, nil
}

func refuseChallenge(*sasl.Negotiator, []byte, any) (more bool, _ []byte, _ any, _ error) {
	return false, nil, nil, sasl.ErrTooManySteps
}

// openSecurely opens the first stream and returns its features. With Login.TLS,
// it opens another stream after STARTTLS (RFC 6120 §5.4).
func (c *Client) openSecurely() (*element.Element, error) {
	features, err := c.open()
	if err != nil || c.login.TLS == nil || features.Child(nsTLS, "starttls") == nil {
		return features, err
	}
	if _, err := c.step(element.New(nsTLS, "starttls"), "proceed"); err != nil {
		return nil, err
	}
	c.use(tls.Client(c.raw, c.login.TLS))
	return c.open()
}

// open opens a stream and returns its features.
func (c *Client) open() (*element.Element, error) {
	c.in.Restart()
	const header = "<?xml version='1.0'?>" +
		"<stream:stream xmlns='jabber:client' xmlns:stream='%s' version='1.0' to='%s'%s>"
	from := ""
	if c.login.Client != "" { // XEP-0484 §4.1 demands it, and Prosody offers no tokens without it
		from = fmt.Sprintf(" from='%s@%s'", c.login.User, c.login.Domain)
	}
	fmt.Fprintf(c.conn, header, element.NSStream, c.login.Domain, from)
	if _, err := c.in.Header(); err != nil {
		return nil, fmt.Errorf("waiting for the stream: %w", err)
	}
	return c.expect("features")
}

// step sends an element during the login, and returns the server's answer,
// which must have one of the names.
func (c *Client) step(request *element.Element, names ...string) (*element.Element, error) {
	// If the write fails, the server may still have sent the cause.
	_ = c.write(request)
	return c.expect(names...)
}

// expect reads an element during the login. It must have one of the names.
func (c *Client) expect(names ...string) (*element.Element, error) {
	e, err := c.in.Next()
	if err != nil {
		return nil, fmt.Errorf("waiting for <%s/>: %w", names[0], err)
	}
	if !slices.Contains(names, e.Name.Local) {
		return nil, fmt.Errorf("waiting for <%s/>: the server sent %s", names[0], e)
	}
	return e, nil
}
