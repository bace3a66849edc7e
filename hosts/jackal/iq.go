package jackal

import (
	"context"

	"github.com/jackal-xmpp/stravaganza"
	"github.com/ortuman/jackal/pkg/hook"
	"github.com/xmpp-push/push"
)

// stanzaReceived is called when a client has sent an element that stream
// management has not handled. It answers requests to enable or disable push.
func (m *Module) stanzaReceived(ctx context.Context, stm stream, inf *hook.C2SStreamInfo) error {
	s := m.sessions.byStream(stm)
	e, ok := inf.Element.(stravaganza.Stanza)
	if s == nil || !ok {
		return nil
	}
	// The module cannot send the publishes of Push 2.0, so jackal refuses it.
	n := root(e)
	if n.child(push.NSPush2, "enable") != nil || n.child(push.NSPush2, "disable") != nil {
		return nil
	}
	if a := s.FromClient(element{e}); a != nil {
		if err := m.answer(ctx, e, a); err != nil {
			return err
		}
		return hook.ErrStopped
	}
	// jackal calls no further hook for a message to a component.
	msg, ok := e.(*stravaganza.Message)
	if ok && m.Components.IsComponentHost(msg.ToJID().Domain()) {
		m.message(msg.FromJID(), "", msg)
	}
	return nil
}

// MatchesNamespace implements module.IQProcessor. Clients send requests to
// their own account, and some to the server.
func (m *Module) MatchesNamespace(ns string, _ bool) bool { return ns == push.NS }

// ProcessIQ implements module.IQProcessor. It refuses requests to enable or
// disable push for another account. The module's hooks answer all others.
func (m *Module) ProcessIQ(ctx context.Context, iq *stravaganza.IQ) error {
	q, err := push.ReadRequest(push.SessionID{}, newTokens(iq))
	if err != nil {
		return err
	}
	return m.answer(ctx, iq, q.Answer(ctx, m.host))
}

// answer sends the answer to a request.
func (m *Module) answer(ctx context.Context, request stravaganza.Stanza, a *push.Answer) error {
	reply, err := parseIQ(a.AppendXML(nil), request.ToJID().String(), request.FromJID().String())
	if err != nil {
		return err
	}
	_, err = m.Router.Route(ctx, reply)
	return err
}
