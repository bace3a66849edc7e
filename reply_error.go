package push

import (
	"cmp"
	"encoding/xml"
	"errors"
	"slices"
	"strings"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/enable"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
	"github.com/xmpp-push/push/internal/words"
)

// This file reads the error replies of push services, and turns the errors of a
// Publisher into a Reply.

// ReplyError is an error reply of a push service (RFC 6120 §8.3).
type ReplyError struct {
	// Type is "cancel", "modify", "auth", "wait" or "continue". Condition is
	// the defined condition. If the error also has a condition of XEP-0060 that
	// Reply.Classify knows, such as "payload-too-big", Condition is that one.
	Type, Condition string
	// Text is the service's description of the error, or empty. It can quote
	// secrets and messages, so Error omits it. [Notification.ReplyOf] returns
	// it in a form that is safe to log.
	Text string
}

func (e *ReplyError) Error() string {
	if e == nil {
		return "push: nil *ReplyError: the push service accepted the publish"
	}
	answer := words.Cut(e.Type, 20) + "/" + words.Cut(e.Condition, 64)
	return "push: the push service answered " + answer
}

// ReplyOf returns the Reply for an error of a Publisher. An error reply is a
// *ReplyError, a stanza.Error or a *stanza.Error, possibly wrapped. A nil
// pointer of these types stands for a reply of type result.
func ReplyOf(err error) Reply { return (*Notification)(nil).ReplyOf(err) }

// ReplyOf does the same as the function ReplyOf for a publish of n. Unless n is
// nil, it also sets Reply.Detail and Reply.Failure. It removes the publish
// options, the node, the sender and the message from the detail.
func (n *Notification) ReplyOf(err error) Reply {
	if isNoError(err) {
		return Reply{}
	}
	if e := errorReplyIn(err); e != nil {
		reply := Reply{Type: cmp.Or(e.Type, "cancel"), Condition: e.Condition}
		if n != nil && e.Text != "" {
			reply.Detail = words.Redact(e.Text, maxDetail, n.secrets(), n.message())
		}
		return reply
	}
	reply := Reply{Missing: true}
	if n != nil {
		reply.Failure, _ = errors.AsType[Failure](err)
		reply.Detail = n.diagnosis(err)
	}
	return reply
}

// Limits for the length of Reply.Detail, in bytes.
const (
	maxDetail    = 200 // the text of an error reply
	maxDiagnosis = 500 // the Publisher's error, which may include advice
)

// errorReplyIn returns the error reply that err wraps, or nil.
func errorReplyIn(err error) *ReplyError {
	if e, _ := errors.AsType[*ReplyError](err); e != nil {
		return e
	}
	s, _ := errors.AsType[*stanza.Error](err)
	if value, ok := errors.AsType[stanza.Error](err); ok {
		s = &value
	}
	if s == nil {
		return nil
	}
	text := cmp.Or(s.Text["en"], s.Text[""])
	for _, other := range s.Text { // any language is better than none
		text = cmp.Or(text, other)
	}
	return &ReplyError{Type: string(s.Type), Condition: string(s.Condition), Text: text}
}

// diagnosis returns the text of a Publisher's error, without the secrets and
// the message of n.
//
// words.Redact also hides words that only resemble a quotation, such as the
// sender's domain. The operator needs such words, so they stay unless the text
// quotes something private.
func (n *Notification) diagnosis(err error) string {
	text := err.Error()
	isQuoted := func(private string) bool {
		start := private[:min(len(private), 16)]
		return len(start) >= 4 && strings.Contains(text, start)
	}
	secrets := n.secrets()
	shown := n.message()
	quotesXML := strings.Contains(text, "</")
	if quotesXML || slices.ContainsFunc(slices.Concat(secrets, shown), isQuoted) {
		return words.Redact(text, maxDiagnosis, secrets, shown)
	}
	return words.Redact(text, maxDiagnosis, nil, nil)
}

// secrets returns the values of n with which a stranger could notify the
// device.
func (n *Notification) secrets() []string {
	secrets := []string{n.Node, n.push2Client()}
	for _, f := range n.Options {
		if f.Var != enable.FormType {
			secrets = append(secrets, f.Values...)
		}
	}
	return secrets
}

// message returns the sender and the text of the message that n shows.
func (n *Notification) message() []string {
	return []string{n.Sender, strings.TrimPrefix(n.Body, n.standIn)}
}

// isNoError reports whether err is nil, or consists only of nil pointers to
// error replies.
func isNoError(err error) bool {
	switch e := err.(type) {
	case *ReplyError:
		return e == nil
	case *stanza.Error:
		return e == nil
	case interface{ Unwrap() error }:
		return e.Unwrap() != nil && isNoError(e.Unwrap())
	case interface{ Unwrap() []error }:
		errs := e.Unwrap()
		isError := func(err error) bool { return err == nil || !isNoError(err) }
		return len(errs) > 0 && !slices.ContainsFunc(errs, isError)
	}
	return err == nil
}

// ReadReply reads the reply to a publish from r, which must be positioned
// before the stanza's start element. The reply is an IQ of type result or error
// or, for Push 2.0, a message of type error. ReadReply returns the attribute
// from as written, and the error reply, which is nil for a result. It is for a
// host's own Publisher.
//
// The error wraps ErrNotPush if the stanza is not such a reply, and ErrStanza
// if r does not contain a stanza.
func ReadReply(r xml.TokenReader) (from string, e *ReplyError, err error) {
	x := stanzaxml.New(r)
	if !x.Open() || !isReply(x) {
		return "", nil, cmp.Or(x.Err(), ErrNotPush)
	}
	from = x.Attr("from")
	if x.SharedAttr("type") == "error" {
		e = readReplyError(x)
	}
	return from, e, x.Err()
}

// isReply reports whether the stanza that r has opened can be the reply to a
// publish. In Push 2.0, the only replies are messages of type error.
func isReply(r *stanzaxml.Reader) bool {
	typ := r.SharedAttr("type")
	switch kindOf(r) {
	case KindIQ:
		return typ == "result" || typ == "error"
	case KindMessage:
		return typ == "error"
	}
	return false
}

// readReplyError reads the error in a stanza of type error (RFC 6120 §8.3). It
// ignores the other children. Some services include a copy of the publish
// there.
func readReplyError(r *stanzaxml.Reader) *ReplyError {
	var e ReplyError
	for range r.Children {
		if r.Local != "error" || !message.IsStanzaNS(r.Space) || e != (ReplyError{}) {
			continue
		}
		e.Type = r.Attr("type")
		for range r.Children {
			switch {
			case r.Is(stanza.NSError, "text"):
				if e.Text == "" {
					e.Text, _ = r.Text(maxReplyText)
				}
			case r.Space == stanza.NSError && e.Condition == "":
				e.Condition = strings.Clone(r.Local)
			case r.Is(nsPubsub+"#errors", "payload-too-big"):
				e.Condition = "payload-too-big"
			}
		}
	}
	return e.sanitized()
}

// maxReplyText limits the text that is read from an error reply, in bytes.
const maxReplyText = 1024

// sanitized returns a copy of e whose type and condition are safe to store and
// to display.
func (e *ReplyError) sanitized() *ReplyError {
	s := *e
	switch stanza.ErrorType(s.Type) {
	case stanza.Cancel, stanza.Modify, stanza.Auth, stanza.Wait, stanza.Continue:
	default:
		s.Type = "cancel"
	}
	if !isCondition(s.Condition) {
		s.Condition = "undefined-condition"
	}
	return &s
}

// isCondition reports whether s has the form of an error's condition.
func isCondition(s string) bool {
	isForeign := func(r rune) bool { return r != '-' && (r < 'a' || r > 'z') }
	return s != "" && len(s) <= 64 && !strings.ContainsFunc(s, isForeign)
}
