package main

import (
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/element"
)

// This file implements SASL in the profiles of RFC 6120 §6 and XEP-0388. The
// namespace of a client's request selects the profile.

const (
	nsSASL           = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsSASL2          = "urn:xmpp:sasl:2"
	nsChannelBinding = "urn:xmpp:sasl-cb:0"
)

// The names of the mechanisms. None may ever be withdrawn, because
// Conversations refuses a weaker mechanism than that of its last login
// (XmppConnection.java, validate).
const (
	scramSHA256Plus = "SCRAM-SHA-256-PLUS"
	scramSHA256     = "SCRAM-SHA-256"
	scramSHA1       = "SCRAM-SHA-1" // for older clients
	plain           = "PLAIN"
)

// A saslFailure is the condition of a failed exchange (RFC 6120 §6.5). The
// client may then try again.
type saslFailure string

func (f saslFailure) Error() string { return string(f) }

// errNotAuthorized is the result of a wrong name, password or proof.
const errNotAuthorized saslFailure = "not-authorized"

// mechanisms returns the mechanisms of a profile, the preferred one first.
//
// Only XEP-0388 has a mechanism with channel binding. A client of the older
// profile often takes -PLUS to mean the type tls-unique, which TLS 1.3 does not
// have, and would use up its tries (slixmpp 1.8, util/sasl/mechanisms.py).
func mechanisms(t *stream, space string) []string {
	if space == nsSASL2 && t.channelBinding() != nil {
		return []string{scramSHA256Plus, scramSHA256, scramSHA1, plain}
	}
	return []string{scramSHA256, scramSHA1, plain}
}

// saslFeatures returns the stream features that announce both profiles.
func saslFeatures(t *stream) []*element.Element {
	announce := func(space, local string) *element.Element {
		e := element.New(space, local)
		for _, name := range mechanisms(t, space) {
			e.Add(element.New(space, "mechanism").Add(name))
		}
		return e
	}
	features := []*element.Element{
		announce(nsSASL, "mechanisms"),
		announce(nsSASL2, "authentication").Add(inlineFeatures()),
	}
	// Monal disables the account if XEP-0388 has SCRAM without a type of
	// channel binding (XEP-0440) that it knows (xmpp.m, channelBindingToUse).
	if t.channelBinding() != nil {
		exporter := element.New(nsChannelBinding, "channel-binding", "type", tlsExporter)
		types := element.New(nsChannelBinding, "sasl-channel-binding").Add(exporter)
		features = append(features, types)
	}
	return features
}

// A saslExchange is one try of a client to log in.
type saslExchange struct {
	srv    *Server
	stream *stream
	space  string // nsSASL or nsSASL2

	// name is the name of the account that the client claims to have.
	name string
	// acct is that account. It is nil if there is none that the client may use.
	acct *account
}

// authenticate performs the exchange that a client's request begins. It returns
// a saslFailure if the client may try again. The caller sends the result.
func (s *Server) authenticate(t *stream, request *element.Element) (*login, error) {
	x := &saslExchange{srv: s, stream: t, space: request.Name.Space}
	mechanism := request.Get("mechanism")
	if !slices.Contains(mechanisms(t, x.space), mechanism) {
		return nil, saslFailure("invalid-mechanism")
	}
	first, err := x.firstResponse(request)
	if err != nil {
		return nil, err
	}

	var additionalData string
	switch mechanism {
	case plain:
		err = x.plain(first)
	case scramSHA1:
		additionalData, err = x.scram(sha1.New, false, first)
	case scramSHA256:
		additionalData, err = x.scram(sha256.New, false, first)
	case scramSHA256Plus:
		additionalData, err = x.scram(sha256.New, true, first)
	}
	if err != nil && err != errNotAuthorized {
		return nil, err
	}

	wrong := err != nil || x.acct == nil
	if !s.pause(t.conn, x.name, wrong) {
		return nil, saslFailure("temporary-auth-failure")
	}
	if wrong {
		return nil, errNotAuthorized
	}
	in := &login{acct: x.acct, additionalData: additionalData}
	if x.space == nsSASL2 {
		in.request = request
		in.client = request.Child(nsSASL2, "user-agent").Get("id")
	}
	return in, nil
}

// firstResponse returns the message of the client with which each mechanism
// begins. If the request does not contain it, firstResponse asks for it.
func (x *saslExchange) firstResponse(request *element.Element) (string, error) {
	if x.space == nsSASL && request.Text() != "" {
		return decodeSASL(request.Text())
	}
	if first := request.Child(nsSASL2, "initial-response"); x.space == nsSASL2 && first != nil {
		return decodeSASL(first.Text())
	}
	return x.ask("")
}

// ask sends a challenge, and returns the client's response.
func (x *saslExchange) ask(challenge string) (string, error) {
	x.stream.send(saslElement(x.space, "challenge", challenge))
	e, err := x.stream.flushAndRead()
	switch {
	case err != nil:
		return "", err
	case e.Is(x.space, "abort"):
		return "", saslFailure("aborted")
	case !e.Is(x.space, "response"):
		return "", saslFailure("malformed-request")
	}
	return decodeSASL(e.Text())
}

// plain checks the only message of the mechanism PLAIN (RFC 4616 §2).
func (x *saslExchange) plain(message string) error {
	parts := strings.Split(message, "\x00")
	if len(parts) != 3 {
		return errNotAuthorized
	}
	actFor := parts[0]
	user := parts[1]
	password := parts[2]
	if !hmac.Equal([]byte(password), x.identify(user, actFor)) {
		return errNotAuthorized
	}
	return nil
}

// identify records who the client claims to be, and returns that user's
// password. actFor is the authorization identity; this server does not let a
// user act for another one.
//
// A user without an account gets a password that nobody knows. So the login
// takes the same steps and time, and does not show which accounts exist.
func (x *saslExchange) identify(user, actFor string) (password []byte) {
	j, err := jid.New(user, x.srv.domain, "")
	if err != nil {
		return []byte(newID())
	}
	x.name = j.Localpart()
	a := x.srv.account(newAddress(j))
	if a == nil || actFor != "" && actFor != a.jid {
		return []byte(newID())
	}
	x.acct = a
	return []byte(a.password)
}

// saslElement returns an element that contains data in Base64.
func saslElement(space, local, data string) *element.Element {
	e := element.New(space, local)
	if data != "" {
		e.Add(base64.StdEncoding.EncodeToString([]byte(data)))
	}
	return e
}

// decodeSASL returns the data in the text of a client's element.
func decodeSASL(text string) (string, error) {
	if text == "=" { // RFC 6120 §6.4.2
		return "", nil
	}
	data, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return "", saslFailure("incorrect-encoding")
	}
	return string(data), nil
}
