package main

import (
	"strings"

	"github.com/xmpp-push/push/internal/element"
)

// This file keeps one user's stanza from ending the stream of another.
//
// A stanza beyond the limits of package element ends the stream of the client
// that has written it. But an answer repeats parts of its request, and a
// component sends the stanzas of many users.

const (
	// maxRepeated limits the parts of a stanza that an answer can repeat, in
	// bytes. Escaping can make them six times as long, and a receipt can have
	// the ID twice. The answer is then still smaller than maxStanza.
	maxRepeated = 16 << 10
	// maxRepeatedAttrs limits the attributes of a stanza. It leaves room for
	// those that an answer adds.
	maxRepeatedAttrs = 60
)

// isAnswerable reports whether this server could read an answer to st. slixmpp
// copies the attributes of a request (StanzaBase.reply), and nbxmpp the thread
// of a message (Message.buildReply). A receipt can name the origin-id.
func isAnswerable(st *element.Element) bool {
	size := len(st.Child("", "thread").Text()) + len(st.Child(nsStanID, "origin-id").Get("id"))
	for _, a := range st.Attr {
		size += len(a.Name.Space) + len(a.Name.Local) + len(a.Value)
	}
	return size <= maxRepeated && len(st.Attr) <= maxRepeatedAttrs
}

// isReply reports whether st is a stanza of type result or error. st may be
// nil.
func isReply(st *element.Element) bool {
	typ := st.Get("type")
	return (typ == "result" || typ == "error") && st.Name.Space == ""
}

// standIn returns an error that replaces a refused reply, so that the request
// does not stay unanswered. start is the reply without its children.
func standIn(start *element.Element) *element.Element {
	condition := element.New(element.NSStanzas, "undefined-condition")
	return start.Set("type", "error").Add(element.New("", "error", "type", "cancel").Add(condition))
}

// nextOfClient returns the next element of a client that has logged in. It
// replaces a reply that exceeds a limit, because that can return the payload of
// another user (RFC 6120 §8.3.1).
func (t *stream) nextOfClient() (*element.Element, error) {
	e, err := t.in.Next()
	start, isRefused := t.in.Refused()
	if !isRefused || !isReply(start) {
		return e, err
	}
	return standIn(start), t.in.Skip()
}

// nextOfComponent returns the next usable element of the component for a
// domain. It answers the others with an error, if it can read their start tag.
func (s *Server) nextOfComponent(t *stream, domain string) (*element.Element, error) {
	for {
		st, err := t.in.Next()
		start, isRefused := t.in.Refused()
		if isRefused {
			st = start
			err = t.in.Skip()
		}
		switch {
		case err != nil:
			return nil, err
		case st == nil:
			s.log.Debug("unreadable stanza of a component dropped", "domain", domain)
		case s.isMalformedIn(domain, st.Get("from")):
			t.refuse(st, "jid-malformed")
		case isRefused && isReply(st):
			return standIn(st), nil
		case isRefused || !isAnswerable(st):
			t.refuse(st, "policy-violation")
		default:
			return st, nil
		}
	}
}

// isMalformedIn reports whether an address belongs to a domain, but is no valid
// JID. A gateway can make such an address from a stranger's nickname.
func (s *Server) isMalformedIn(domain, address string) bool {
	if _, err := s.addresses.parse(address); err == nil {
		return false
	}
	bare, _, _ := strings.Cut(address, "/")
	return bare == domain || strings.HasSuffix(bare, "@"+domain)
}

// refuse answers a component's stanza with an error. It stays silent if the
// error would be so large that the component might end its stream.
func (t *stream) refuse(st *element.Element, condition string) {
	reply := element.Error(st, "modify", condition)
	if reply != nil && isAnswerable(reply) {
		t.send(reply)
	}
}
