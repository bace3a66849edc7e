package pushhost

import (
	"cmp"
	"context"
	"errors"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file lets a removal find its devices, however the server spells the
// account.
//
// The Engine takes each spelling for an account of its own. A Session registers
// its device under the prepared bare JID. But a PushEnable that the server
// passes to Raise or Handle keeps its spelling. So a removal is made for both.

// respelled returns a removal for the prepared bare JID of its account. It
// returns nil if ev is no removal, or already has that spelling.
func respelled(ev push.Event) push.Event {
	if removalLimit(ev) == 0 {
		return nil
	}
	account := accountOf(ev.Subject().Account)
	if account == "" || account == ev.Subject().Account {
		return nil
	}
	switch ev := ev.(type) {
	case push.AccountRemoved:
		ev.Account = account
		return ev
	case push.AffiliationNone:
		ev.Account = account
		return ev
	case push.PushDisable:
		ev.Session.Account = account
		return ev
	default:
		return nil
	}
}

// decide passes an event to the Engine. If it makes a removal for two
// spellings, the Decision has the effects of both.
func (h *Host) decide(ctx context.Context, ev push.Event) (push.Decision, error) {
	prepared := respelled(ev)
	if prepared == nil {
		return h.engine.Handle(ctx, ev)
	}
	ctx = inside.Host.WithBothSpellings(hostcall.OrBackground(ctx))
	given, givenErr := h.engine.Handle(ctx, ev)
	d, err := h.engine.Handle(ctx, prepared)
	if errors.Is(err, push.ErrMisuse) { // the server has not raised this event
		err = nil
	}
	err = cmp.Or(err, givenErr)
	if len(d.Changes) == 0 && len(given.Changes) > 0 {
		return given, err
	}
	d.Changes = append(d.Changes, given.Changes...)
	d.Advice = append(d.Advice, given.Advice...)
	d.Drops = append(d.Drops, given.Drops...)
	return d, err
}
