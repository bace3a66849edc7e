package main

import (
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file keeps one user's stanza from ending the stream of another.
//
// A stanza beyond the limits of package element ends the stream of the client
// that has written it. But an answer repeats parts of its request, and a
// component sends the stanzas of many users. So a reply that is too large is
// only replaced by an error, and a large stanza ends no component's stream.

const (
	// maxRepeated limits the parts of a stanza that an answer can repeat, in
	// bytes. Escaping can make them six times as long, and a receipt can have
	// the ID twice. The answer is then still smaller than maxStanza.
	maxRepeated = 16 << 10
	// maxRepeatedAttrs limits the attributes of an IQ. It leaves room for those
	// that its reply adds.
	maxRepeatedAttrs = 60
)

// isAnswerable reports whether this server could read each answer to st.
func isAnswerable(st *element.Element) bool {
	return isRepeatable(st) || getsNoAnswer(st)
}

// getsNoAnswer reports whether st is the reply to an IQ, or a message without
// content, such as a chat state.
func getsNoAnswer(st *element.Element) bool {
	if st.Name.Local == "message" {
		return !slices.ContainsFunc(st.Children(), isContent)
	}
	return st.Name.Local == "iq" && isReply(st)
}

// isRepeatable reports whether the parts that an answer repeats are small.
// slixmpp copies the attributes of a request (StanzaBase.reply), and nbxmpp the
// thread of a message (Message.buildReply). A receipt can name the origin-id.
func isRepeatable(st *element.Element) bool {
	if st.Name.Local == "iq" && len(st.Attr) > maxRepeatedAttrs {
		return false
	}
	size := len(st.Child("", "thread").Text()) + len(st.Child(nsStanID, "origin-id").Get("id"))
	for _, a := range st.Attr {
		size += len(a.Name.Space) + len(a.Name.Local) + len(a.Value)
	}
	return size <= maxRepeated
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
func (s *stream) nextOfClient() (*element.Element, error) {
	e, err := s.in.Next()
	start, isRefused := s.in.Refused()
	if !isRefused || !isReply(start) {
		return e, err
	}
	return standIn(start), s.in.Skip()
}

// nextOfComponent returns the next usable element of the component for a
// domain. It refuses the others, and reads on.
func (s *Server) nextOfComponent(stream *stream, domain string) (*element.Element, error) {
	for {
		st, err := stream.in.Next()
		start, isRefused := stream.in.Refused()
		if isRefused {
			st = start
			err = stream.in.Skip()
		}
		switch {
		case err != nil:
			return nil, err
		case st == nil:
			s.log.Debug("stanza of a component refused", "cause", "its start tag")
		case s.isMalformedIn(domain, st.Get("from")):
			s.refuse(stream, st, "jid-malformed")
		case isRefused && isReply(st):
			return standIn(st), nil
		case isRefused || !isAnswerable(st):
			s.refuse(stream, st, "policy-violation")
		default:
			return st, nil
		}
	}
}

// isMalformedIn reports whether an address is meant for a domain, but is no JID
// there. A gateway can make such an address from a nickname such as "AC/DC".
func (s *Server) isMalformedIn(domain, address string) bool {
	parsed, err := s.addresses.parse(address)
	if err == nil && parsed.Domainpart() == domain {
		return false
	}
	return strings.Contains("@"+strings.ToLower(address)+"/", "@"+domain+"/")
}

// refuse drops a stanza from a component's stream. It sends an error if the
// stanza may get one, and if that error cannot be too large for the component.
func (s *Server) refuse(stream *stream, st *element.Element, condition string) {
	s.log.Debug("stanza of a component refused", "cause", condition)
	reply := element.Error(st, "modify", condition)
	if reply != nil && isRepeatable(reply) {
		stream.send(reply)
	}
}
