package main

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base32"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"mellium.im/sasl"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/element"
)

// This file takes a client from its connection to its session.
//
// The server does not use the streams of mellium.im/xmpp. A Session of that
// package belongs to one connection, and as a server it only supports SASL
// PLAIN. For stream management, this server must store all outgoing stanzas,
// and move sessions from one connection to another.

const (
	nsTLS  = "urn:ietf:params:xml:ns:xmpp-tls"
	nsBind = "urn:ietf:params:xml:ns:xmpp-bind"
)

// maxConnections limits the connections of an account, including those that
// have no session yet, or no longer.
const maxConnections = 2 * maxSessions

// ServeClient serves the connection of a client until it ends.
func (s *Server) ServeClient(conn net.Conn) {
	s.serveStream(conn, element.NSClient, s.serveClient)
}

func (s *Server) serveClient(t *stream, loggedIn func()) {
	var in *login
	err := s.callSafely("login", func() (err error) {
		in, err = s.login(t)
		return err
	})
	if err != nil {
		s.log.Debug("login failed", "remote", t.conn.RemoteAddr(), "err", err)
		t.closeWithError(err)
		t.flush()
		t.conn.Close()
		return
	}

	go t.writeLoop()
	defer in.acct.connections.Add(-1)
	if in.acct.connections.Add(1) > maxConnections {
		t.close("policy-violation")
	} else {
		err := s.serveSession(t, in, loggedIn)
		t.closeWithError(err)
	}
	<-t.writeEnded
}

// serveSession lets an authenticated client begin or resume a session, calls
// loggedIn, and handles the client's elements. It returns why the stream ended.
func (s *Server) serveSession(t *stream, in *login, loggedIn func()) error {
	var x *session
	err := s.callSafely("binding", func() (err error) {
		x, err = s.enter(t, in)
		return err
	})
	if err != nil {
		s.log.Debug("no session", "account", in.acct.jid, "err", err)
		return err
	}
	loggedIn()

	err = s.callSafely("a client's stream", func() error { return x.read(t) })
	if errors.Is(err, element.ErrXML) || errors.Is(err, errBroken) {
		t.closeWithError(err) // before the end of the session closes it without an error
	}
	closed := errors.Is(err, element.ErrClosed)
	s.runSafely("the end of a client's stream", func() { s.route(x.disconnected(t, closed)...) })
	return err
}

// login is an authenticated client.
type login struct {
	acct *account
	// additionalData is the SASL mechanism's data for the success element.
	additionalData string
	// request is the client's request of XEP-0388, which can contain further
	// requests. The success element has to answer those, so it is not sent yet.
	// request is nil if the client has logged in as in RFC 6120.
	request *element.Element
	// client is the ID that the client sent with XEP-0388, or empty.
	client string
}

// maxLoginTries limits the SASL exchanges on a stream (RFC 6120 §6.4.5).
const maxLoginTries = 3

// login performs STARTTLS and SASL.
func (s *Server) login(t *stream) (*login, error) {
	request, err := s.offerLogin(t)
	if err != nil {
		return nil, err
	}
	for tries := 0; ; tries++ {
		if request.Is(nsTLS, "starttls") && s.canStartTLS(t) {
			if err := t.startTLS(s.tls); err != nil {
				return nil, err
			}
			return s.login(t) // a new stream begins
		}
		isSASL := request.Is(nsSASL, "auth") || request.Is(nsSASL2, "authenticate")
		if !isSASL || !t.isPrivate() || tries == maxLoginTries {
			t.close("not-authorized")
			return nil, fmt.Errorf("<%s/> before logging in", request.Name.Local)
		}

		in, err := s.authenticate(t, request)
		if err == nil {
			return in, s.confirmLogin(t, in)
		}
		failure, ok := errors.AsType[saslFailure](err)
		if !ok {
			return nil, err
		}
		condition := element.New(nsSASL, string(failure))
		t.send(element.New(request.Name.Space, "failure").Add(condition))
		request, err = t.flushAndRead()
		if err != nil {
			return nil, err
		}
	}
}

// offerLogin begins a stream, offers STARTTLS and SASL as far as the stream
// allows them, and returns the client's first element.
func (s *Server) offerLogin(t *stream) (*element.Element, error) {
	if err := s.greet(t); err != nil {
		return nil, err
	}
	var features []*element.Element
	if s.canStartTLS(t) {
		start := element.New(nsTLS, "starttls")
		if !t.isPrivate() {
			start.Add(element.New(nsTLS, "required"))
		}
		features = append(features, start)
	}
	if t.isPrivate() {
		features = append(features, saslFeatures(t)...)
	}
	t.sendStreamElement("features", features...)
	return t.flushAndRead()
}

// canStartTLS reports whether the client may request STARTTLS.
func (s *Server) canStartTLS(t *stream) bool {
	return s.tls != nil && !t.hasTLS() && !t.framed
}

// confirmLogin sends the success element of RFC 6120, and begins a new stream.
// It does nothing for a client of XEP-0388, whose stream continues.
func (s *Server) confirmLogin(t *stream, in *login) error {
	if in.request != nil {
		return nil
	}
	t.send(saslElement(nsSASL, "success", in.additionalData))
	if err := t.flush(); err != nil {
		return err
	}
	return s.greet(t)
}

// greet exchanges stream headers.
func (s *Server) greet(t *stream) error {
	head, err := t.readHeader(s.domain)
	if err != nil {
		return err
	}
	t.sendHeader(s.domain, newID())
	if to := head.Get("to"); to != "" && to != s.domain {
		t.close("host-unknown")
		return fmt.Errorf("a stream to %q", to)
	}
	return nil
}

// onThisMachine reports whether both ends of a connection are on this machine.
// Such a connection needs no encryption.
func onThisMachine(c net.Conn) bool {
	a, ok := c.RemoteAddr().(*net.TCPAddr)
	return !ok || a.IP.IsLoopback()
}

// maxBindTries limits the tries to bind or resume (RFC 6120 §7.7.3).
const maxBindTries = 6

// enter returns the session of an authenticated client. It waits until the
// client binds a resource, which creates a session, or resumes an old session
// (XEP-0198 §5).
func (s *Server) enter(t *stream, in *login) (*session, error) {
	if in.request != nil {
		x, err := s.enterInline(t, in)
		if x != nil || err != nil {
			return x, err
		}
	}
	t.sendStreamElement("features",
		element.New(nsBind, "bind"),
		element.New(nsLegacy, "session").Add(element.New(nsLegacy, "optional")),
		element.New(nsSM, "sm"),
		element.New(nsCSI, "csi"))
	for range maxBindTries {
		e, err := t.in.Next()
		if err != nil {
			return nil, err
		}
		switch {
		case e.Is("", "iq") && e.Get("type") == "set" && e.Child(nsBind, "bind") != nil:
			if x := s.bindResource(t, in, e); x != nil {
				return x, nil
			}
			t.send(element.Error(e, "modify", "bad-request"))
		case e.Is(nsSM, "resume"):
			sendAnswer := func(_ *session, resumed *element.Element) { t.send(resumed) }
			x, failed := in.acct.resume(t, e, sendAnswer)
			if x != nil {
				return x, nil
			}
			t.send(failed)
		default:
			t.close("not-authorized")
			return nil, fmt.Errorf("<%s/> before binding", e.Name.Local)
		}
	}
	t.close("policy-violation")
	return nil, errors.New("too many tries to bind")
}

// bindResource creates the session that an IQ requests (RFC 6120 §7), and sends
// the result. It returns nil if the resource is invalid.
func (s *Server) bindResource(t *stream, in *login, iq *element.Element) *session {
	resource := iq.Child(nsBind, "bind").Child(nsBind, "resource").Text()
	x, out := in.acct.bind(t, cmp.Or(resource, newID()), in.client, func(x *session) {
		address := element.New(nsBind, "jid").Add(x.jid.String())
		t.send(element.Result(iq, element.New(nsBind, "bind").Add(address)))
	})
	s.route(out...)
	return x
}

// SASL has the profiles of RFC 6120 §6 and XEP-0388. The namespace of a
// client's request selects the profile.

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
	a := x.srv.owner(j.String())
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
func (t *stream) channelBinding() []byte {
	conn, ok := t.conn.(*tls.Conn)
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
func (x *saslExchange) scram(newHash func() hash.Hash, plus bool, message string) (string, error) {
	first, ok := parseClientFirst(message)
	if !ok || !x.allowsBindingFlag(first.bindingFlag, plus) {
		return "", errNotAuthorized
	}
	password := x.identify(first.user, first.actFor)
	salt := x.srv.salt(x.name)
	salted := sasl.SCRAMSaltPassword(newHash, password, salt, scramRounds)

	encode := base64.StdEncoding.EncodeToString
	nonce := first.nonce + newID()
	challenge := fmt.Sprintf("r=%s,s=%s,i=%d", nonce, encode(salt), scramRounds)
	message, err := x.ask(challenge)
	if err != nil {
		return "", err
	}

	binding := []byte(first.header)
	if plus {
		binding = append(binding, x.stream.channelBinding()...)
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
func (x *saslExchange) allowsBindingFlag(flag string, plus bool) bool {
	if plus {
		return flag == "p="+tlsExporter
	}
	if flag == "y" {
		// The client has seen no mechanism with channel binding. If the server
		// has offered one, somebody has removed it on the way.
		return !slices.Contains(mechanisms(x.stream, x.space), scramSHA256Plus)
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

// With XEP-0388, clients need only one round trip to log in. They can bind a
// resource and enable features (XEP-0386), or resume a session (XEP-0198 §9),
// in the same request.

const nsBind2 = "urn:xmpp:bind:0"

// inlineFeatures returns the features that a client can request with its login.
func inlineFeatures() *element.Element {
	bind := element.New(nsBind2, "inline")
	for _, f := range []string{nsSM, nsCarbons, nsCSI} {
		bind.Add(element.New(nsBind2, "feature", "var", f))
	}
	return element.New(nsSASL2, "inline").Add(
		element.New(nsBind2, "bind").Add(bind), element.New(nsSM, "sm"),
	)
}

// success sends the success element to a client. It contains the client's
// address and the results of its other requests.
func (in *login) success(t *stream, as string, rest ...any) {
	e := element.New(nsSASL2, "success")
	if in.additionalData != "" {
		e.Add(saslElement(nsSASL2, "additional-data", in.additionalData))
	}
	e.Add(element.New(nsSASL2, "authorization-identifier").Add(as))
	t.send(e.Add(rest...))
}

// enterInline handles the requests that a client sent with its login. It
// returns no session and no error if the client still has to bind a resource.
//
// XEP-0386 lets a server drop the offline messages here, because the client can
// fetch them from the archive. But Conversations queries the archive only if it
// knows an earlier message (MessageArchiveManager.java, catchup). So the server
// drops them only after a query; see session.usesArchive.
func (s *Server) enterInline(t *stream, in *login) (*session, error) {
	a := in.acct
	var rest []any
	if resume := in.request.Child(nsSM, "resume"); resume != nil {
		x, failed := a.resume(t, resume, func(x *session, resumed *element.Element) {
			in.success(t, x.jid.String(), resumed) // and no stream features
		})
		if x != nil {
			return x, nil
		}
		rest = append(rest, failed)
	}
	bind := in.request.Child(nsBind2, "bind")
	if bind == nil {
		in.success(t, a.jid, rest...)
		return nil, nil
	}
	resource := in.resource(bind.Child(nsBind2, "tag").Text())
	x, out := a.bind(t, resource, in.client, func(x *session) {
		bound := x.enableInline(bind)
		// A session that can be resumed must be stored first.
		s.db.After(func(err error) {
			if err == nil {
				in.success(t, x.jid.String(), append(rest, bound)...)
				t.sendStreamElement("features", element.New(nsCSI, "csi"))
			}
		})
	})
	s.route(out...)
	if x == nil {
		t.close("policy-violation")
		return nil, errors.New("no resource")
	}
	return x, nil
}

// enableInline enables the features that a client has requested together with
// its resource, and returns the answer.
func (x *session) enableInline(bind *element.Element) *element.Element {
	bound := element.New(nsBind2, "bound")
	if enable := bind.Child(nsSM, "enable"); enable != nil {
		bound.Add(x.enableSM(enable))
	}
	x.carbons = bind.Child(nsCarbons, "enable") != nil
	x.inactive = bind.Child(nsCSI, "inactive") != nil
	x.save()
	return bound
}

// resource returns a resource for a client with the given tag. A client that
// has sent its ID always gets the same resource, so that its new session
// replaces its old one.
func (in *login) resource(tag string) string {
	unique := newID()
	if in.client != "" {
		sum := sha256.Sum256([]byte(in.acct.jid + "\x00" + in.client))
		unique = strings.ToLower(base32.StdEncoding.EncodeToString(sum[:10]))
	}
	if tag == "" {
		return unique
	}
	return tag + "~" + unique
}

// A stranger is a client that has not logged in yet. It uses a connection, two
// goroutines and up to maxLoginElement bytes, for at most negotiateTimeout.
// The number of strangers from each address is limited, so that one address
// cannot use up all file descriptors. After the login, only the limits of the
// account apply (maxSessions), because many people can share an address. The
// rate at which strangers can try passwords is limited too.

// strangers counts the connections of strangers by address.
type strangers struct {
	mu     sync.Mutex
	counts map[netip.Prefix]int
	// pausedUntil contains the time before which no login is answered.
	pausedUntil map[attempt]time.Time
}

// attempt identifies the logins from one address with one name.
type attempt struct {
	from netip.Prefix
	name string
}

const (
	// wrongPasswordPause is the time that a wrong password adds to the pause.
	wrongPasswordPause = time.Second
	// maxPause is the pause at which further logins are refused.
	maxPause = 20 * time.Second
)

// pause must be called before the server tells a client whether its password is
// right. It waits until earlier tries with this name from the same address are
// answered, so that many connections cannot try more passwords than one. pause
// returns false if the caller must refuse the login, and must not say whether
// the password is right.
func (s *Server) pause(conn net.Conn, name string, wrong bool) bool {
	from, _ := countingKey(conn)
	key := attempt{from, name}
	c := &s.strangers
	c.mu.Lock()
	wait := max(0, time.Until(c.pausedUntil[key]))
	ok := wait < maxPause
	if ok && wrong {
		wait += wrongPasswordPause
		c.pausedUntil[key] = time.Now().Add(wait)
	}
	c.mu.Unlock()
	if !ok || wait == 0 {
		return ok
	}
	select {
	case <-time.After(wait):
	case <-s.closing:
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Until(c.pausedUntil[key]) <= 0 {
		delete(c.pausedUntil, key)
	}
	return true
}

// countStranger counts a new connection. ok is false if its address has too
// many strangers. Otherwise the caller must call uncount after the login or the
// end of the connection. Further calls of uncount have no effect.
//
// Connections from this machine are not limited, because they can come from a
// proxy with many clients.
func (s *Server) countStranger(conn net.Conn) (uncount func(), ok bool) {
	at, counted := countingKey(conn)
	limit := cmp.Or(s.cfg.StrangersPerAddress, 100)
	if !counted || limit < 0 {
		return func() {}, true
	}
	c := &s.strangers
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts[at] >= limit {
		return nil, false
	}
	if c.counts == nil {
		c.counts = make(map[netip.Prefix]int)
	}
	c.counts[at]++
	return sync.OnceFunc(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.counts[at]--
		if c.counts[at] == 0 {
			delete(c.counts, at)
		}
	}), true
}

// countingKey returns the key of a connection in strangers.counts. For IPv4
// this is the client's address. For IPv6 it is the client's /64 network,
// because each client has many addresses. counted is false if connections from
// this client are not counted.
func countingKey(conn net.Conn) (at netip.Prefix, counted bool) {
	tcp, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok || tcp.IP.IsLoopback() {
		return netip.Prefix{}, false
	}
	ip := tcp.AddrPort().Addr().Unmap().WithZone("")
	at, err := ip.Prefix(min(ip.BitLen(), 64))
	return at, err == nil
}
