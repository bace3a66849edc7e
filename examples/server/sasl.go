package main

import (
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"

	"github.com/xmpp-push/push/examples/server/internal/element"
	"mellium.im/sasl"
	"mellium.im/xmpp/jid"
)

// This file implements SASL in the profiles of RFC 6120 §6 and XEP-0388.

const (
	nsSASL  = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsSASL2 = "urn:xmpp:sasl:2"
)

// saslMechanisms are the supported mechanisms in order of preference. Older
// clients need SCRAM-SHA-1.
var saslMechanisms = []sasl.Mechanism{sasl.ScramSha256, sasl.ScramSha1, sasl.Plain}

// mechanisms returns the element that announces saslMechanisms.
func mechanisms(space, local string) *element.Element {
	e := element.New(space, local)
	for _, m := range saslMechanisms {
		e.Add(element.New(space, "mechanism").Add(m.Name))
	}
	return e
}

// authenticate performs one SASL exchange. It returns nil if the exchange
// failed and the client may try again.
func (s *Server) authenticate(t *stream, auth *element.Element) (*login, error) {
	space, v2 := auth.Name.Space, auth.Name.Space == nsSASL2
	refuse := func(condition string) (*login, error) {
		t.send(element.New(space, "failure").Add(element.New(nsSASL, condition)))
		return nil, t.flush()
	}
	var name string // of the account that the client claims to have
	var a *account
	// find returns the password of a user. A user without an account has one
	// that nobody knows, and takes the same steps and time as the others.
	find := func(user, authz []byte) (password []byte) {
		j, err := jid.New(string(user), s.domain, "")
		name, a = j.Localpart(), s.account(newAddress(j))
		// This server does not let a user act for another one (RFC 4616 §2).
		if err != nil || a == nil || len(authz) > 0 && string(authz) != a.jid {
			a = nil
			return []byte(newID())
		}
		return []byte(a.password)
	}
	var mechanism sasl.Mechanism
	for _, m := range saslMechanisms {
		if m.Name == auth.Get("mechanism") {
			mechanism = m
		}
	}
	if mechanism.Name == "" {
		return refuse("invalid-mechanism")
	}
	n := sasl.NewServer(mechanism, func(n *sasl.Negotiator) bool {
		user, password, authz := n.Credentials()
		return hmac.Equal(password, find(user, authz))
	}, sasl.SaltedCredentials(func(user, authz []byte, _ string) ([]byte, []byte, int64, error) {
		hash := sha256.New
		if mechanism.Name == sasl.ScramSha1.Name {
			hash = sha1.New
		}
		password := find(user, authz)
		salt := s.salt(name)
		return salt, sasl.SCRAMSaltPassword(hash, password, salt, scramRounds), scramRounds, nil
	}))
	text, given := auth.Text(), auth.Text() != ""
	if v2 {
		first := auth.Child(nsSASL2, "initial-response")
		text, given = first.Text(), first != nil
	}
	for {
		if text == "=" {
			text = ""
		}
		in, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			return refuse("incorrect-encoding")
		}
		if !given {
			// All supported mechanisms begin with a response from the client.
			// This client did not send it with its request.
			t.send(element.New(space, "challenge"))
		} else {
			more, out, err := n.Step(in)
			failed := err != nil || !more && a == nil
			if (failed || !more) && !s.pause(t.conn, name, failed) {
				return refuse("temporary-auth-failure")
			}
			if failed {
				return refuse("not-authorized")
			}
			if !more && v2 {
				return &login{
					acct: a, sasl2: true, additionalData: out, request: auth,
					client: auth.Child(nsSASL2, "user-agent").Get("id"),
				}, nil
			}
			name := "challenge"
			if !more {
				name = "success"
			}
			reply := element.New(space, name)
			if len(out) > 0 {
				reply.Add(base64.StdEncoding.EncodeToString(out))
			}
			t.send(reply)
			if !more {
				return &login{acct: a}, t.flush()
			}
		}
		if err := t.flush(); err != nil {
			return nil, err
		}
		e, err := t.in.Next()
		if err != nil {
			return nil, err
		}
		if e.Is(space, "abort") {
			return refuse("aborted")
		}
		if !e.Is(space, "response") {
			return refuse("malformed-request")
		}
		text, given = e.Text(), true
	}
}

// scramRounds is the number of iterations of SCRAM (RFC 7677 §4).
const scramRounds = 4096

// salt returns the salt for a name. Names without an account have one too, so
// that SCRAM does not show which accounts exist.
func (s *Server) salt(name string) []byte {
	h := hmac.New(sha256.New, []byte(s.saltKey))
	h.Write([]byte(name))
	return h.Sum(nil)[:16]
}
