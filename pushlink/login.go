package pushlink

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// This file authenticates this server on a stream that it has opened.

// loginTimeout limits the time to authenticate. Together with portTimeout, it
// is shorter than the default of Policy.ReplyTimeout, so that a publish can
// return the error.
const loginTimeout = 20 * time.Second

var errNoExternal = errors.New("it does not offer EXTERNAL")

// login authenticates this server with SASL EXTERNAL (XEP-0178 §3), or else
// with dialback (XEP-0220 §2.1).
func (l *Link) login(s *stream, domain string) error {
	stop := s.endAfter(loginTimeout)
	defer stop()
	g, err := l.restart(s, domain)
	if isUnknownHost(err) {
		return refusedStream(err)
	}
	if err != nil {
		return l.refusedLogin(err)
	}

	refusal := errNoExternal
	if strings.Contains(g.features.text, "EXTERNAL") {
		answer, err := l.tryExternal(s, domain)
		if err != nil {
			return l.refusedLogin(err)
		}
		if answer.is(nsSASL, "success") {
			return nil
		}
		// ejabberd before 25.07 offers EXTERNAL, and then refuses a certificate
		// without clientAuth (ejabberd#4392). The stream stays open.
		refusal = answer.asError()
	}

	// MongooseIM offers dialback only in its header (XEP-0220 §2.4.1).
	isOffered := g.features.has("dialback")
	if !isOffered && !g.header.declaresDialback {
		return l.refusedExternal(refusal)
	}
	key := l.dialbackKey(domain, g.header.id)
	s.send(`<db:result from="%s" to="%s">%s</db:result>`, l.cfg.Domain, domain, key)
	answer, err := s.read()
	triedExternal := refusal != errNoExternal
	switch {
	case answer.is(nsDialback, "result") && answer.typ == "valid":
		return nil
	case triedExternal && err == io.EOF:
		// Some servers end the stream with their refusal of EXTERNAL.
		return l.refusedLogin(refusal)
	case triedExternal && !isOffered:
		// ejabberd's header declares dialback even if it is turned off.
		return l.refusedExternal(refusal)
	case err == io.EOF:
		return l.refusedDialback(errors.New("it has closed the stream"))
	case err != nil:
		return l.refusedDialback(err)
	case answer.typ == "invalid":
		return l.refusedDialback(errors.New("the key was not confirmed"))
	}
	return l.refusedDialback(answer.asError())
}

// tryExternal tries SASL EXTERNAL, and returns the other server's answer.
func (l *Link) tryExternal(s *stream, domain string) (element, error) {
	name := base64.StdEncoding.EncodeToString([]byte(l.cfg.Domain))
	s.send(`<auth xmlns="%s" mechanism="EXTERNAL">%s</auth>`, nsSASL, name)
	answer, err := s.read()
	if answer.is(nsSASL, "success") {
		_, err = l.restart(s, domain)
	}
	return answer, err
}

// refusedLogin returns the error for a login that the other server has refused.
func (l *Link) refusedLogin(cause error) error {
	return l.refusedOurs(fmt.Errorf("login: refused; ask the other server's operator: %w", cause))
}

// refusedExternal is like refusedLogin for a server without dialback.
func (l *Link) refusedExternal(cause error) error {
	own, err := l.checkCertificate()
	if err != nil || allowsClientAuth(own) {
		return l.refusedLogin(cause)
	}
	return fmt.Errorf("login: this server's certificate lacks clientAuth and was refused; "+
		"the other server needs dialback or an update: %w", cause)
}

// refusedDialback returns the error for a key that the other server has not
// accepted. To verify a key, that server has to connect back.
func (l *Link) refusedDialback(cause error) error {
	advice := l.checkPort(l.ctx).advice()
	return l.refusedOurs(fmt.Errorf("dialback: %w: %w", advice, cause))
}
