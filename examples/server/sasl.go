package main

import (
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"hash"
	"slices"
	"strings"

	"mellium.im/sasl"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file checks the passwords of clients. SASL has the profiles of RFC 6120
// §6 and XEP-0388. The namespace of a client's request selects the profile.
//
// According to their source code, the apps need this of any server:
//
//   - Conversations remembers the strongest mechanism with which it has logged
//     in. So once a server has offered SCRAM-SHA-256-PLUS, it must keep
//     offering it.
//   - Monal disables the account if XEP-0388 has SCRAM, but neither channel
//     binding (XEP-0440) nor downgrade protection (XEP-0474). So a server with
//     that profile offers SCRAM-SHA-256-PLUS and announces the binding type
//     tls-exporter, for TLS 1.3 and for TLS 1.2. Some versions of Monal cannot
//     log in with only one of the two.
//   - Conversations, Siskin and Snikket can also use SCRAM without XEP-0388.

// authenticate performs the exchange that a client's request begins. It returns
// a saslFailure if the client may try again. The caller sends the result.
func (s *Server) authenticate(stream *stream, request *element.Element) (*login, error) {
	ex := &saslExchange{srv: s, stream: stream, space: request.Name.Space}
	mechanism := request.Get("mechanism")
	if !slices.Contains(mechanisms(stream, ex.space), mechanism) {
		return nil, saslFailure("invalid-mechanism")
	}
	first, err := ex.firstResponse(request)
	if err != nil {
		return nil, err
	}

	var additionalData string
	switch mechanism {
	case plain:
		err = ex.plain(first)
	case scramSHA1:
		additionalData, err = ex.scram(sha1.New, false, first)
	case scramSHA256:
		additionalData, err = ex.scram(sha256.New, false, first)
	case scramSHA256Plus:
		additionalData, err = ex.scram(sha256.New, true, first)
	}
	if err != nil && err != errNotAuthorized {
		return nil, err
	}

	wrong := err != nil || ex.acct == nil
	if !s.delayLogin(stream.conn, ex.name, wrong) {
		return nil, saslFailure("temporary-auth-failure")
	}
	if wrong {
		return nil, errNotAuthorized
	}
	in := &login{acct: ex.acct, additionalData: additionalData}
	if ex.space == nsSASL2 {
		in.request = request
		in.client = request.Child(nsSASL2, "user-agent").Get("id")
	}
	return in, nil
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
func mechanisms(stream *stream, space string) []string {
	if space == nsSASL2 && stream.channelBinding() != nil {
		return []string{scramSHA256Plus, scramSHA256, scramSHA1, plain}
	}
	return []string{scramSHA256, scramSHA1, plain}
}

// saslFeatures returns the stream features that announce both profiles.
func saslFeatures(stream *stream) []*element.Element {
	announce := func(space, local string) *element.Element {
		e := element.New(space, local)
		for _, name := range mechanisms(stream, space) {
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
	if stream.channelBinding() != nil {
		exporter := element.New(nsChannelBinding, "channel-binding", "type", tlsExporter)
		types := element.New(nsChannelBinding, "sasl-channel-binding").Add(exporter)
		features = append(features, types)
	}
	return features
}

// firstResponse returns the message of the client with which each mechanism
// begins. If the request does not contain it, firstResponse asks for it.
func (ex *saslExchange) firstResponse(request *element.Element) (string, error) {
	if ex.space == nsSASL && request.Text() != "" {
		return decodeSASL(request.Text())
	}
	if first := request.Child(nsSASL2, "initial-response"); ex.space == nsSASL2 && first != nil {
		return decodeSASL(first.Text())
	}
	return ex.ask("")
}

// ask sends a challenge, and returns the client's response.
func (ex *saslExchange) ask(challenge string) (string, error) {
	ex.stream.send(saslElement(ex.space, "challenge", challenge))
	e, err := ex.stream.flushAndRead()
	switch {
	case err != nil:
		return "", err
	case e.Is(ex.space, "abort"):
		return "", saslFailure("aborted")
	case !e.Is(ex.space, "response"):
		return "", saslFailure("malformed-request")
	}
	return decodeSASL(e.Text())
}

// plain checks the only message of the mechanism PLAIN (RFC 4616 §2).
func (ex *saslExchange) plain(message string) error {
	parts := strings.Split(message, "\x00")
	if len(parts) != 3 {
		return errNotAuthorized
	}
	actFor := parts[0]
	user := parts[1]
	password := parts[2]
	if !hmac.Equal([]byte(password), ex.identify(user, actFor)) {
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
func (ex *saslExchange) identify(user, actFor string) (password []byte) {
	j, err := jid.New(user, ex.srv.domain, "")
	if err != nil {
		return []byte(newID())
	}
	ex.name = j.Localpart()
	a := ex.srv.account(j.String())
	if a == nil || actFor != "" && !addr.Same(actFor, a.jid) {
		return []byte(newID())
	}
	ex.acct = a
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

// The server has its own code for SCRAM (RFC 5802), because package
// mellium.im/sasl has no channel binding for servers.

const (
	// scramRounds is the number of iterations of SCRAM (RFC 7677 §4).
	scramRounds = 4096
	// tlsExporter is the only type of channel binding that the server offers.
	tlsExporter = "tls-exporter"
)

// channelBinding returns the data of the type tls-exporter (RFC 9266 §2). It
// returns nil without TLS, and for TLS 1.2 without an extended master secret.
//
// TLS 1.2 has different results for an empty context and for none. Monal uses
// none (MLStream.m, channelBindingData_TLSExporter). Conversations uses this
// type only with TLS 1.3 (ChannelBinding.java, best).
func (s *stream) channelBinding() []byte {
	conn, ok := s.conn.(*tls.Conn)
	if !ok {
		return nil
	}
	state := conn.ConnectionState()
	data, err := state.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32)
	if err != nil {
		return nil
	}
	return data
}

// scram continues an exchange after the client's first message, and returns the
// server's final message. plus is set for a mechanism with channel binding.
func (ex *saslExchange) scram(newHash func() hash.Hash, plus bool, message string) (string, error) {
	first, ok := parseClientFirst(message)
	if !ok || !ex.allowsBindingFlag(first.bindingFlag, plus) {
		return "", errNotAuthorized
	}
	password := ex.identify(first.user, first.actFor)
	salt := ex.srv.salt(ex.name)
	salted := sasl.SCRAMSaltPassword(newHash, password, salt, scramRounds)

	encode := base64.StdEncoding.EncodeToString
	nonce := first.nonce + newID()
	challenge := fmt.Sprintf("r=%s,s=%s,i=%d", nonce, encode(salt), scramRounds)
	message, err := ex.ask(challenge)
	if err != nil {
		return "", err
	}

	binding := []byte(first.header)
	if plus {
		binding = append(binding, ex.stream.channelBinding()...)
	}
	// The final message is "c=BINDING,r=NONCE,p=PROOF". It can have further
	// attributes before the proof.
	signed, given, _ := strings.Cut(message, ",p=")
	if !strings.HasPrefix(signed+",", "c="+encode(binding)+",r="+nonce+",") {
		return "", errNotAuthorized
	}
	proof, signature := scramSign(newHash, salted, first.bare+","+challenge+","+signed)
	if !hmac.Equal([]byte(given), []byte(encode(proof))) {
		return "", errNotAuthorized
	}
	return "v=" + encode(signature), nil
}

// allowsBindingFlag reports whether the client's statement about channel
// binding agrees with the mechanism and with the server's offer (RFC 5802 §6).
func (ex *saslExchange) allowsBindingFlag(flag string, plus bool) bool {
	if plus {
		return flag == "p="+tlsExporter
	}
	if flag == "y" {
		// The client has seen no mechanism with channel binding. If the server
		// has offered one, somebody has removed it on the way.
		return !slices.Contains(mechanisms(ex.stream, ex.space), scramSHA256Plus)
	}
	return flag == "n"
}

// scramSign returns ClientProof and ServerSignature (RFC 5802 §3).
func scramSign(
	newHash func() hash.Hash, saltedPassword []byte, authMessage string,
) (proof, signature []byte) {
	mac := func(key []byte, text string) []byte {
		h := hmac.New(newHash, key)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	clientKey := mac(saltedPassword, "Client Key")
	h := newHash()
	h.Write(clientKey)
	storedKey := h.Sum(nil)

	proof = make([]byte, len(clientKey))
	subtle.XORBytes(proof, clientKey, mac(storedKey, authMessage))
	serverKey := mac(saltedPassword, "Server Key")
	return proof, mac(serverKey, authMessage)
}

// salt returns the salt for a name. Names without an account have one too, so
// that SCRAM does not show which accounts exist.
func (s *Server) salt(name string) []byte {
	h := hmac.New(sha256.New, []byte(s.saltKey))
	h.Write([]byte(name))
	return h.Sum(nil)[:16]
}

// clientFirst is the client's first message (RFC 5802 §7).
type clientFirst struct {
	// The message is the concatenation of header and bare.
	header, bare string

	bindingFlag string // "n", "y" or "p=TYPE", if the client is correct
	actFor      string // the authorization identity, or empty
	user        string
	nonce       string
}

// unescapeName decodes the commas and equals signs in a name.
var unescapeName = strings.NewReplacer("=2C", ",", "=3D", "=").Replace

// parseClientFirst parses "FLAG,[a=NAME],n=NAME,r=NONCE". It ignores further
// attributes, which Monal sends to test the server.
func parseClientFirst(message string) (first clientFirst, ok bool) {
	parts := strings.Split(message, ",")
	if len(parts) < 4 {
		return clientFirst{}, false
	}
	actFor, hasActFor := strings.CutPrefix(parts[1], "a=")
	if !hasActFor && parts[1] != "" {
		return clientFirst{}, false
	}
	user, hasUser := strings.CutPrefix(parts[2], "n=")
	nonce, hasNonce := strings.CutPrefix(parts[3], "r=")
	if !hasUser || !hasNonce || nonce == "" {
		return clientFirst{}, false
	}
	header := parts[0] + "," + parts[1] + ","
	return clientFirst{
		header:      header,
		bare:        message[len(header):],
		bindingFlag: parts[0],
		actFor:      unescapeName(actFor),
		user:        unescapeName(user),
		nonce:       nonce,
	}, true
}
