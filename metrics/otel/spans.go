package pushotel

import (
	"context"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/xmpp-push/push"
)

// This file creates the spans of events and publishes.

// parent is the span of a caller of Handle.
type parent struct {
	event  string // name of the event that the caller passed
	stanza string // result of stanzaOf for the event
	span   trace.SpanContext
}

// Handler handles events. A [push.Engine] implements it.
type Handler interface {
	Handle(ctx context.Context, ev push.Event) (push.Decision, error)
}

// Handle passes an event to the Engine. The event's span becomes a child of the
// span in ctx. If the span in ctx is not sampled, or the event is unusable,
// Handle only calls e.Handle.
func (t *Telemetry) Handle(ctx context.Context, e Handler, ev push.Event) (push.Decision, error) {
	span := trace.SpanContextFromContext(ctx)
	if t.cfg.Tracer == nil || !span.IsSampled() || push.CheckEvent(ev) != nil {
		return e.Handle(ctx, ev)
	}
	account := ev.Subject().Account
	p := parent{event: ev.Name(), stanza: stanzaOf(ev), span: span}
	t.mu.Lock()
	t.parents[account] = append(t.parents[account], p)
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.takeParent(account, func(o parent) bool {
			return o.event == p.event && o.stanza == p.stanza && o.span.Equal(p.span)
		})
	}()
	return e.Handle(ctx, ev)
}

// takeParent removes the first parent of an account for which match returns
// true, and returns its span. t.mu must be held.
func (t *Telemetry) takeParent(account string, match func(parent) bool) trace.SpanContext {
	ps := t.parents[account]
	i := slices.IndexFunc(ps, match)
	if i < 0 {
		return trace.SpanContext{}
	}
	span := ps[i].span
	if len(ps) == 1 {
		delete(t.parents, account)
	} else {
		t.parents[account] = slices.Delete(ps, i, i+1)
	}
	return span
}

// stanzaOf returns a text that distinguishes an event from other events with
// the same name. For most events with a stanza, it is the ID of the stanza.
func stanzaOf(ev push.Event) string {
	switch e := ev.(type) {
	case push.ArchiveAdded:
		return e.Stanza.ID
	case push.Offline:
		return e.Stanza.ID
	case push.RoomMessage:
		return e.Stanza.ID
	case push.StanzaQueued:
		return e.Session.ID + " " + e.Stanza.ID
	default:
		return ev.Subject().ID
	}
}

// maxCauses limits the number of events in Telemetry.causes. The spans of
// publishes have no link to older events.
const maxCauses = 8192

// maxFlights limits the number of publishes in Telemetry.flights. Further
// publishes have no span.
const maxFlights = 8192

// flight identifies a publish that waits for a reply.
type flight struct {
	account string
	key     push.Key
}

// traceDecided creates the span of an event that causes a notification.
func (t *Telemetry) traceDecided(
	number uint64, at time.Time, ev push.Event, d *push.Decision, took time.Duration,
) {
	if !d.Notifies() {
		return
	}
	t.mu.Lock()
	above := t.takeParent(d.Account, func(p parent) bool {
		return p.event == ev.Name() && p.stanza == stanzaOf(ev)
	})
	t.mu.Unlock()
	ctx := background
	if above.IsValid() {
		ctx = trace.ContextWithSpanContext(background, above)
	}
	_, span := t.cfg.Tracer.Start(ctx, ev.Name(), trace.WithTimestamp(at),
		trace.WithSpanKind(trace.SpanKindConsumer), trace.WithAttributes(
			system, process, attribute.String(operationName, ev.Name()),
			attribute.String("push.event", ev.Name()),
			attribute.Int64("push.number", int64(number)),
			attribute.Int("push.registrations", len(d.Verdicts)),
		))
	span.End(trace.WithTimestamp(at.Add(took)))
	sc := span.SpanContext()
	if !sc.IsSampled() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.causes, t.causeNumbers[t.oldestCause])
	t.causeNumbers[t.oldestCause] = number
	t.oldestCause = (t.oldestCause + 1) % maxCauses
	t.causes[number] = sc
}

func (t *Telemetry) traceSent(at time.Time, n *push.Notification) {
	var links []trace.Link
	t.mu.Lock()
	full := len(t.flights) >= maxFlights
	for _, number := range n.Events {
		if sc, ok := t.causes[number]; ok {
			links = append(links, trace.Link{SpanContext: sc})
		}
	}
	t.mu.Unlock()
	if full {
		return
	}
	ctx := background
	if len(links) == 1 && len(n.Events) == 1 {
		ctx = trace.ContextWithSpanContext(background, links[0].SpanContext)
	}
	service := t.sources.Services.Name(n.Service)
	_, span := t.cfg.Tracer.Start(ctx, "publish "+service, trace.WithTimestamp(at),
		trace.WithSpanKind(trace.SpanKindClient), trace.WithLinks(links...),
		trace.WithAttributes(
			system, publish, send, attribute.String(destination, service),
			attribute.String("push.class", n.Class.String()),
			attribute.Int("messaging.batch.message_count", n.Count),
			attribute.Int("push.try", n.Try),
		))
	f := flight{n.Account, n.Key}
	t.mu.Lock()
	old := t.flights[f]
	t.flights[f] = span
	t.mu.Unlock()
	if old != nil {
		old.End(trace.WithTimestamp(at)) // the registration was removed before the reply
	}
}

func (t *Telemetry) traceReplied(
	at time.Time, n *push.Notification, reply push.Reply, res push.Result, _ time.Duration,
) {
	if t.cfg.Meter == nil { // otherwise countReplied has done it
		t.sources.Services.Replied(at, n, res.Outcome)
	}
	f := flight{n.Account, n.Key}
	t.mu.Lock()
	span := t.flights[f]
	delete(t.flights, f)
	t.mu.Unlock()
	if span == nil {
		return
	}
	service := t.sources.Services.Name(n.Service) // this reply may have given it a name
	span.SetName("publish " + service)
	span.SetAttributes(attribute.String(destination, service))
	span.SetAttributes(attribute.String("push.outcome", res.Outcome.String()))
	switch {
	case reply.OK(), !wasSent(res):
	case reply.Missing:
		span.SetAttributes(attribute.String(errorType, failure(reply, res)))
		span.SetStatus(codes.Error, reply.Failure.Error())
	default:
		span.SetAttributes(attribute.String(errorType, reply.Condition))
		span.SetStatus(codes.Error, reply.Type+"/"+reply.Condition)
	}
	span.End(trace.WithTimestamp(at))
}
