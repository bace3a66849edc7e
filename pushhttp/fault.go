package pushhttp

import (
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/detail"
	"github.com/xmpp-push/push/internal/base/words"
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

// The pages show these texts in place of the error if a publish has no reply.
const (
	noAnswer   = "no answer"
	notReached = "not reached"
	noWayBack  = "no way back"
	notSent    = "not sent"
	strayReply = "wrong sender"
)

// missingReplies has the Failure and the text for each fault of a publish that
// has no reply.
var missingReplies = map[fault]struct {
	failure push.Failure
	text    string
}{
	faultSilent:     {0, noAnswer},
	faultStray:      {0, strayReply},
	faultUnreached:  {push.ErrNotReached, notReached},
	faultNoWayBack:  {push.ErrNoWayBack, noWayBack},
	faultUnsendable: {push.ErrUnsendable, notSent},
}

// faultOf returns the fault that a reply shows, unless it is a success.
func faultOf(r push.Reply) fault {
	switch {
	case r.Failure == push.ErrNoWayBack:
		return faultNoWayBack
	case r.Failure == push.ErrUnsendable:
		return faultUnsendable
	// A server on the way sends this error (RFC 6120 §8.3.3.16).
	case r.Failure == push.ErrNotReached, r.Condition == "remote-server-not-found":
		return faultUnreached
	// A server on the way sends this error if it cannot connect (RFC 6120
	// §8.3.3.17). But some also send it for a request without an answer.
	case r.Missing, r.Condition == "remote-server-timeout":
		return faultSilent
	}
	return faultRefused
}

// publishError is the error of a publish, without its text. The zero value
// stands for no error, or for one that is not known.
type publishError struct {
	fault          fault
	typ, condition string // both are empty if the reply is missing
}

// isMissing reports whether the publish has had no reply.
func (e publishError) isMissing() bool {
	return e.fault != faultRefused && e.condition == ""
}

// name returns the type and the condition, or says why the reply is missing.
func (e publishError) name() string {
	if e.isMissing() {
		return missingReplies[e.fault].text
	}
	return strings.Trim(e.typ+"/"+e.condition, "/")
}

// reply returns a reply that has the error e.
func (e publishError) reply() push.Reply {
	if e.isMissing() {
		return push.Reply{Missing: true, Failure: missingReplies[e.fault].failure}
	}
	return push.Reply{Type: e.typ, Condition: e.condition}
}

// failure describes a publish that has failed.
type failure struct {
	publishError
	said string // the text of the error, or the Publisher's diagnosis
}

// maxDetail limits the bytes of an error's text. A Publisher's diagnosis
// includes advice.
const maxDetail = 512

// failureOf describes a reply. The result is zero for a success.
func failureOf(r push.Reply) failure {
	f := failure{fault: faultOf(r), typ: cut(r.Type), condition: cut(r.Condition)}
	said := words.Cut(r.Detail, maxDetail)
	stray, isStray := detail.FindWrongSender(said)
	switch {
	case !r.Missing:
		f.said = said
	case isStray:
		f.fault = faultStray
		f.said = stray
	// Only an error with a Failure is written for operators. Any other error of
	// a Publisher can contain anything, such as its password.
	case r.Failure != 0:
		f.said = strings.TrimPrefix(said, r.Failure.Error()+": ")
	}
	return f
}

// publishError returns the error in the line of a publish. A veto of the host
// takes the place of the condition.
func (l *line) publishError() publishError {
	return publishError{l.fault, l.errorType(), l.detail}
}

// failure describes the line of a publish that has ended. The result is zero if
// the publish was accepted.
func (l *line) failure() failure { return failure{l.publishError(), l.errorText} }

// sentence describes the latest failure at a push service.
func (f failure) sentence() sentence {
	if f.name() == "" { // the failure is older than the history
		return nil
	}
	switch f.fault {
	case faultSilent:
		return phrase("The last notification got no answer%v.%v%v",
			inBrackets(f.condition), quote(f.said),
			asAdvice("If this server had an error of its own, its log shows it."))
	case faultStray:
		return phrase("The last reply came from another address, and was ignored.%v%v",
			asAdvice("Tell the service’s operator."), quote(f.said))
	case faultUnreached:
		return phrase("This server could not reach the service%v.%v",
			inBrackets(f.condition), quote(f.said))
	case faultNoWayBack:
		return phrase("Notifications go out, but the service cannot connect to this server "+
			"to answer.%v", quote(f.said))
	case faultUnsendable:
		return phrase("This server could not send the last notification.%v", quote(f.said))
	}
	return phrase("The service’s last error was %v.%v", f.name(), quote(f.said))
}
