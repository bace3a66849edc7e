package ownapp

import (
	"context"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
)

// This file joins the package's publisher with the server's own hooks.

// hooks is the Publisher and the Vetoer that Start gives to the Engine.
type hooks struct {
	own          *publisher
	next         push.Publisher // the server's own, or nil
	veto         push.Vetoer    // the server's own, or nil
	sharedTokens bool
	taken        takenCheck
}

// Publish passes n to the Publisher of its service.
func (h *hooks) Publish(ctx context.Context, n *push.Notification) error {
	if h.next != nil && !h.own.serves(n.Service) {
		return h.next.Publish(ctx, n)
	}
	return h.own.Publish(ctx, n)
}

// VetoStanza calls the server's Vetoer.
func (h *hooks) VetoStanza(r *push.Registration, st push.Stanza) string {
	if h.veto == nil {
		return ""
	}
	return h.veto.VetoStanza(r, st)
}

// VetoPublish calls the server's Vetoer, and delays n if its device has to
// wait. It vetoes n if the phone has another user now. The server's Vetoer
// comes first, because a slow Store would use up its time.
func (h *hooks) VetoPublish(ctx context.Context, n *push.Notification) string {
	reason := ""
	if h.veto != nil {
		reason = h.veto.VetoPublish(ctx, n)
	}
	if reason == "" && h.own.serves(n.Service) && h.taken.isTaken(ctx, n.Account, n.Key) {
		return vetoTaken
	}
	h.own.delay(n)
	return reason
}

// A requestParser is a Publisher that reads the requests of clients itself. See
// pushhost.New.
type requestParser interface {
	ParseRequest(push.SessionID, []byte) (*push.Request, error)
}

// ParseRequest reads the request of a client for package pushhost.
func (h *hooks) ParseRequest(session push.SessionID, data []byte) (*push.Request, error) {
	parse := push.ParseRequest
	if next, ok := h.next.(requestParser); ok {
		parse = next.ParseRequest
	}
	q, err := parse(session, data)
	if err != nil {
		return nil, err
	}
	if enable, ok := q.Event.(push.PushEnable); ok && !h.clientCanEnable(enable.Service) {
		q.Event = nil
		q.Refusal = &stanza.Error{
			Type:      stanza.Cancel,
			Condition: stanza.NotAllowed,
			Text:      map[string]string{"en": "this service cannot be enabled over XMPP"},
		}
	}
	return q, nil
}

// clientCanEnable reports whether a client may enable a service over XMPP.
func (h *hooks) clientCanEnable(service string) bool {
	if h.own.serves(service) {
		// Such a request does not remove the token from its previous user.
		return h.sharedTokens
	}
	return h.next != nil
}
