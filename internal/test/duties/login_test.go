package duties

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// This file contains the server's two logins. That with SASL2 follows "Bind 2"
// in docs/recipes.md.

const (
	nsSASL  = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsBind  = "urn:ietf:params:xml:ns:xmpp-bind"
	nsSASL2 = "urn:xmpp:sasl:2"
	nsBind2 = "urn:xmpp:bind:0"
	nsFAST  = "urn:xmpp:fast:0"

	streamHeader = `<stream:stream xmlns="jabber:client" xmlns:stream="` + element.NSStream + `">`
	smFeature    = `<sm xmlns="` + nsSM + `"/>`
)

// A login is a client on its way to a session.
type login struct {
	conn    *conn
	in      *element.Reader
	account string
	client  string // the ID in <user-agent/>, or empty
}

// offer sends stream features, and returns the client's next element.
func (l *login) offer(features string) *element.Element {
	l.conn.out <- `<stream:features>` + features + `</stream:features>`
	return l.next()
}

// next returns the client's next element, or an empty one after its last.
func (l *login) next() *element.Element {
	e, err := l.in.Next()
	if err != nil {
		return new(element.Element)
	}
	return e
}

// greet exchanges stream headers, and returns the client's.
func (l *login) greet() *element.Element {
	header, _ := l.in.Header()
	l.conn.out <- streamHeader
	return header
}

// logIn returns the client's session, or nil if it refuses the client.
func (s *server) logIn(c *conn, r *element.Reader) *session {
	l := &login{conn: c, in: r}
	header := l.greet()
	request := l.offer(s.logins(header.Get("from") != ""))
	if request.Is(nsSASL2, "authenticate") {
		return s.logInWithSASL2(l, request)
	}
	if !s.does(offerOldLogin) || !s.admits(l, "PLAIN", request.Text()) {
		c.out <- failure(nsSASL)
		return nil
	}
	c.out <- `<success xmlns="` + nsSASL + `"/>`
	l.greet()
	return s.bindOrResume(l)
}

func failure(space string) string {
	return element.New(space, "failure").Add(element.New(nsSASL, "not-authorized")).String()
}

// logins returns the first stream features. Like Prosody, the server offers
// tokens only to a client that has named its account.
func (s *server) logins(isNamed bool) (features string) {
	if s.does(offerOldLogin) {
		features = `<mechanisms xmlns="` + nsSASL + `"><mechanism>PLAIN</mechanism></mechanisms>`
	}
	if !s.does(offerSASL2) {
		return features
	}
	inline := ""
	if s.does(offerInlineSM) {
		inline = smFeature
	}
	if s.does(offerBind2) {
		inline += `<bind xmlns="` + nsBind2 + `"><inline>`
		if s.does(offerInlineSM) {
			inline += `<feature var="` + nsSM + `"/>`
		}
		inline += `</inline></bind>`
	}
	if isNamed {
		mechanism := element.New(nsFAST, "mechanism").Add(s.tokenMechanism())
		inline += element.New(nsFAST, "fast").Add(mechanism).String()
	}
	return features + `<authentication xmlns="` + nsSASL2 + `"><mechanism>` + s.sasl2Mechanism() +
		`</mechanism><inline>` + inline + `</inline></authentication>`
}

func (s *server) sasl2Mechanism() string {
	if s.does(offerKnownMechanism) {
		return "PLAIN"
	}
	return "SCRAM-SHA-512-PLUS"
}

func (s *server) tokenMechanism() string {
	if s.does(offerKnownTokens) {
		return "HT-SHA-256-NONE"
	}
	return "HT-SHA-256-EXPR"
}

// A token lets one client log in without the password (XEP-0484).
type token struct{ account, client, secret string }

// admits reports whether a client may log in, and sets l.account. Any password
// is right until the user changes it.
func (s *server) admits(l *login, mechanism, response string) bool {
	text, _ := base64.StdEncoding.DecodeString(response)
	name, proof, _ := strings.Cut(strings.TrimPrefix(string(text), "\x00"), "\x00")
	l.account = name + "@" + pushtest.Host
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isDown {
		return false
	}
	if mechanism == "PLAIN" {
		changed := s.passwords[l.account]
		return changed == "" || changed == proof
	}
	return slices.ContainsFunc(s.tokens, func(t token) bool {
		mac := hmac.New(sha256.New, []byte(t.secret))
		mac.Write([]byte("Initiator"))
		return t.account == l.account && t.client == l.client && proof == string(mac.Sum(nil))
	})
}

// bindOrResume takes an authenticated client to its session, step by step.
func (s *server) bindOrResume(l *login) *session {
	e := l.offer(`<bind xmlns="` + nsBind + `"/>` + smFeature)
	if e.Is(nsSM, "resume") {
		return s.resume(l, e, nil)
	}
	if e.Find("resource") == nil {
		return nil
	}
	jid := l.account + "/" + e.Find("resource").Text()
	bound := parse(`<bind xmlns=%q><jid>%s</jid></bind>`, nsBind, jid)
	l.conn.out <- element.Result(e, bound).String()
	l.next() // <enable/>
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.open(l, jid)
	x.write(s.enabled(x))
	return x
}

// logInWithSASL2 is the part of logIn for an <authenticate/>. It refuses a
// client that requests what the server has not offered.
func (s *server) logInWithSASL2(l *login, request *element.Element) *session {
	l.client = request.Child(nsSASL2, "user-agent").Get("id")
	mechanism := s.sasl2Mechanism()
	if request.Child(nsFAST, "fast") != nil {
		mechanism = s.tokenMechanism()
	}
	wish := request.Child(nsFAST, "request-token")
	resume := request.Child(nsSM, "resume")
	bind := request.Child(nsBind2, "bind")
	switch {
	case request.Get("mechanism") != mechanism,
		wish != nil && wish.Get("mechanism") != s.tokenMechanism(),
		bind != nil && !s.does(offerBind2),
		(resume != nil || bind.Child(nsSM, "enable") != nil) && !s.does(offerInlineSM),
		!s.admits(l, mechanism, request.Child(nsSASL2, "initial-response").Text()):
		l.conn.out <- failure(nsSASL2)
		return nil
	}

	success := element.New(nsSASL2, "success")
	if wish != nil {
		success.Add(s.issueToken(l))
	}
	switch {
	case resume != nil:
		return s.resume(l, resume, success)
	case bind != nil:
		return s.bindInline(l, bind, success)
	default:
		l.conn.out <- success.Add(identifier(l.account)).String()
		return s.bindOrResume(l)
	}
}

func identifier(jid string) *element.Element {
	return element.New(nsSASL2, "authorization-identifier").Add(jid)
}

func (s *server) issueToken(l *login) *element.Element {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := token{account: l.account, client: l.client, secret: rand.Text()}
	s.tokens = append(s.tokens, t)
	return element.New(nsFAST, "token", "token", t.secret, "expiry", "2100-01-01T00:00:00Z")
}

// bindInline gives the client a new resource at each login, which XEP-0386
// allows.
func (s *server) bindInline(l *login, bind, success *element.Element) *session {
	s.mu.Lock()
	x := s.open(l, l.account+"/"+bind.Child(nsBind2, "tag").Text()+"."+rand.Text())
	bound := element.New(nsBind2, "bound")
	isManaged := bind.Child(nsSM, "enable") != nil
	if isManaged {
		bound.Add(s.enabled(x))
	}
	success.Add(identifier(x.jid), bound)
	if s.does(passSuccess) {
		x.push.ToClient(xmlOf(success))
	}
	l.conn.out <- success.String()
	s.mu.Unlock()
	if isManaged {
		l.conn.out <- `<stream:features/>`
		return x
	}

	l.offer(smFeature) // <enable/>
	s.mu.Lock()
	defer s.mu.Unlock()
	x.write(s.enabled(x))
	return x
}

// open begins a session, and ends the one that it replaces. s.mu must be held.
func (s *server) open(l *login, jid string) *session {
	x := &session{id: rand.Text(), jid: jid, client: l.client, conn: l.conn}
	old := s.replacedBy(x)
	if old != nil && !s.does(openBeforeClose) {
		s.end(old)
	}
	client := pushhost.Client{JID: jid}
	switch {
	case !s.does(keepClientID):
		client.ID = x.id
	case !s.does(distinguishClients):
		client.ID = "app"
	case s.does(passUserAgent):
		client.ID = x.client
	}
	if x.client == "" || s.does(openInline) {
		x.push = s.host.Open(client)
	}
	if !s.does(storeLatestState) {
		x.firstState = x.push.State()
	}
	if old != nil {
		s.end(old)
	}
	s.sessions = append(s.sessions, x)
	return x
}

// replacedBy returns the session that has the JID or the client ID of x, or
// nil.
func (s *server) replacedBy(x *session) *session {
	for _, old := range s.sessions {
		isOfClient := x.client != "" && old.client == x.client && old.account() == x.account()
		if old.jid == x.jid || isOfClient && s.does(endOlderSessions) {
			return old
		}
	}
	return nil
}

func (s *server) enabled(x *session) *element.Element {
	seconds := 3 * 24 * 60 * 60
	if !s.does(announceThreeDays) {
		seconds = 600
	}
	return parse(`<enabled xmlns=%q resume="true" id=%q max="%d"/>`, nsSM, x.id, seconds)
}

// resume handles a <resume/>. Unless success is nil, the request was inside of
// an <authenticate/>, and its answer belongs into success.
func (s *server) resume(l *login, request, success *element.Element) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	isInline := success != nil
	wrap := func(answer *element.Element) *element.Element {
		if isInline {
			return success.Add(identifier(l.account), answer)
		}
		return answer
	}
	x := s.find(request.Get("previd"))
	if x == nil {
		l.conn.out <- wrap(element.New(nsSM, "failed")).String()
		if isInline {
			l.conn.out <- `<stream:features/>`
		}
		return nil
	}
	x.acknowledge(request)
	x.release()
	x.conn = l.conn
	switch {
	case !s.does(callResumed), isInline && !s.does(callResumedInline):
	case !s.does(passClientsCount):
		x.push.Resumed(uint32(x.received))
	case !s.does(passAnyCount):
		x.push.Resumed(0)
	default:
		x.push.Resumed(uint32(x.acked))
	}
	x.write(wrap(parse(`<resumed xmlns=%q previd=%q h="%d"/>`, nsSM, x.id, x.received)))
	for _, e := range x.queue {
		l.conn.out <- e.String()
	}
	if s.does(requestAfterResumption) && (!isInline || s.does(requestAfterInline)) {
		s.requestAck(x)
	}
	return x
}
