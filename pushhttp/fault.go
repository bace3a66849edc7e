package pushhttp

import (
	"cmp"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/detail"
	"github.com/xmpp-push/push/internal/words"
)

// This file tells apart the ways in which a publish can fail. An operator looks
// in a different place for each of them.

// fault is the way in which a publish has failed.
type fault uint8

const (
	// faultRefused means that the push service answered with an error.
	faultRefused fault = iota
	// faultSilent means that the publish may have been sent, but had no answer.
	faultSilent
	// faultStray means that the only reply came from another address than the
	// push service's, and was ignored. push.Router and package pushlink do not
	// report this for Push 2.0.
	faultStray
	// faultUnreached means that the publish did not get to the push service.
	faultUnreached
	// faultNoWayBack means that the publish was sent, but that the push service
	// cannot deliver its answer.
	faultNoWayBack
	// faultUnsendable means that this server could not send the publish, for a
	// cause that has nothing to do with the push service.
	faultUnsendable
)

// The pages use these texts in place of the error condition if a publish has no
// reply. A real condition cannot have spaces.
const (
	noAnswer   = "no answer"
	notReached = "not reached"
	noWayBack  = "no way back"
	notSent    = "not sent"
	strayReply = "wrong sender"
)

// missingReplies contains the condition for each cause of a missing reply.
var missingReplies = map[push.Failure]string{
	push.ErrNotReached: notReached,
	push.ErrNoWayBack:  noWayBack,
	push.ErrUnsendable: notSent,
}

// maxDetail limits the bytes of an error's text. A Publisher's diagnosis
// includes advice.
const maxDetail = 512

// shownReply returns a reply as the pages show it. A missing reply gets a
// condition.
func shownReply(r push.Reply) push.Reply {
	r.Detail = words.Cut(r.Detail, maxDetail)
	if !r.Missing {
		return r
	}
	r.Condition = cmp.Or(missingReplies[r.Failure], noAnswer)
	if text, found := detail.FindWrongSender(r.Detail); found {
		r.Condition = strayReply
		r.Detail = text
	} else if r.Failure == 0 {
		// Only an error with a Failure is written for operators. Any other
		// error of a Publisher can contain anything, such as its password.
		r.Detail = ""
	} else {
		r.Detail = strings.TrimPrefix(r.Detail, r.Failure.Error()+": ")
	}
	return r
}

// parseReply returns the reply whose error the pages show as text. The text is
// a condition, with or without a type and a slash before it.
func parseReply(text string) push.Reply {
	for failure, condition := range missingReplies {
		if text == condition {
			return push.Reply{Missing: true, Failure: failure}
		}
	}
	if text == noAnswer || text == strayReply {
		return push.Reply{Missing: true}
	}
	if typ, condition, ok := strings.Cut(text, "/"); ok {
		return push.Reply{Type: typ, Condition: condition}
	}
	return push.Reply{Condition: text}
}

// faultOf returns the fault of a publish with the given error condition.
func faultOf(condition string) fault {
	switch condition {
	case noAnswer, "remote-server-timeout":
		// A server on the way sends this error if it cannot connect (RFC 6120
		// §8.3.3.17). But some also send it for a request without an answer.
		return faultSilent
	case notReached, "remote-server-not-found":
		// A server on the way sends this error (RFC 6120 §8.3.3.16).
		return faultUnreached
	case strayReply:
		return faultStray
	case noWayBack:
		return faultNoWayBack
	case notSent:
		return faultUnsendable
	}
	return faultRefused
}

// failure describes a publish that has failed.
type failure struct {
	fault fault
	error string // the type and the condition
	said  string // the text of the error, or the Publisher's diagnosis
}

// failureOf describes a result of shownReply that is not a success.
func failureOf(r push.Reply) failure {
	return failure{
		fault: faultOf(r.Condition),
		error: strings.Trim(cut(r.Type)+"/"+cut(r.Condition), "/"),
		said:  r.Detail,
	}
}

// failure describes the line of a publish that has ended. The result is zero if
// the publish was accepted.
func (l *line) failure() failure {
	if l.accepted() {
		return failure{}
	}
	return failure{fault: faultOf(l.detail), error: errorOf(l), said: l.errorText()}
}

// sentence describes the latest failure at a push service.
func (f failure) sentence() sentence {
	if f.error == "" { // the failure is older than the history
		return nil
	}
	switch f.fault {
	case faultSilent:
		return phrase("The last notification got no answer%v.%v%v",
			inBrackets(conditionOf(f.error)), quote(f.said),
			asAdvice("If this server had an error of its own, its log shows it."))
	case faultStray:
		return phrase("The last reply came from another address, and was ignored.%v%v",
			asAdvice("Tell the service’s operator."), quote(f.said))
	case faultUnreached:
		return phrase("This server could not reach the service%v.%v",
			inBrackets(conditionOf(f.error)), quote(f.said))
	case faultNoWayBack:
		return phrase("Notifications go out, but the service cannot connect to this server "+
			"to answer.%v", quote(f.said))
	case faultUnsendable:
		return phrase("This server could not send the last notification.%v", quote(f.said))
	}
	return phrase("The service’s last error was %v.%v", f.error, quote(f.said))
}

// conditionOf returns the condition of an error. It returns "" for a missing
// reply.
func conditionOf(text string) string { return parseReply(text).Condition }
