// Package feedback lets the library's Publishers tell package dispatch about a
// publish before it ends. They find a Listener in the context of the publish,
// so that also works through Publishers that wrap others.
package feedback

import (
	"context"
	"strings"
)

// A Listener follows one publish. Its methods do not block, and can be called
// from any goroutine, even after the publish.
type Listener interface {
	// WantsPing reports whether a ping should follow a publish of Push 2.0.
	WantsPing() bool
	// AnswersPings reports whether the push service has lately answered a ping.
	// A publish of Push 2.0 then counts as lost until its ping is answered.
	AnswersPings() bool
	// Arrived says that the service has answered a ping that was sent after the
	// publish. Stanzas keep their order (RFC 6120 §10.1), so the publish has
	// arrived too. A bounce does not show that; see MayBeBounce.
	Arrived()
	// Crowded says that the Publisher will soon refuse publishes, because too
	// many of them are in flight.
	Crowded()
}

// MayBeBounce reports whether a server may have sent the error reply to a ping
// in place of the push service with the given JID.
//
// A server sends the type wait for a service that has just gone down. For a
// client that is offline, it refuses the ping, but stores the publish (RFC 6121
// §8.5.3.2). A client that knows no pings refuses them with the same condition
// (XEP-0199 §4.4), so it counts as a service that ignores them.
func MayBeBounce(service, errorType, condition string) bool {
	isClient := strings.Contains(service, "/")
	return errorType == "wait" || isClient && condition == "service-unavailable"
}

// Context is a context with a Listener. Unlike the result of context.WithValue,
// it can be a field, which saves an allocation. If Listener is nil, it hides
// the Listener of its parent.
type Context struct {
	context.Context
	Listener Listener
}

type key struct{}

// Value implements context.Context.
func (c *Context) Value(k any) any {
	if k == (key{}) {
		return c.Listener
	}
	return c.Context.Value(k)
}

// Of returns the Listener of a publish's context, or nil.
func Of(ctx context.Context) Listener {
	l, _ := ctx.Value(key{}).(Listener)
	return l
}
