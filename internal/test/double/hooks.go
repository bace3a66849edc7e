package double

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/xmpp-push/push"
)

// Hooks implements all hooks of a push.Config. Their answers keep no device
// from being notified, except that VetoStanza vetoes the stanzas of Spammer.
type Hooks struct {
	// Before is called first in each method, if it is not nil. If it returns
	// ErrNonsense, the method returns invalid data instead of an error.
	Before Hook
}

// ErrNonsense makes a method of Hooks return invalid data.
var ErrNonsense = errors.New("nonsense")

// Spammer is the sender whose stanzas Hooks vetoes.
const Spammer = "spam@example.net/a"

func (h *Hooks) before(ctx context.Context, method, account string) error {
	if h.Before == nil {
		return nil
	}
	return h.Before(ctx, method, account)
}

// Unread implements push.UnreadCounter.
func (h *Hooks) Unread(ctx context.Context, account string) (int, error) {
	return h.count(ctx, "Unread", account)
}

// PendingSubscriptions implements push.SubscriptionCounter.
func (h *Hooks) PendingSubscriptions(ctx context.Context, account string) (int, error) {
	return h.count(ctx, "PendingSubscriptions", account)
}

func (h *Hooks) count(ctx context.Context, method, account string) (int, error) {
	err := h.before(ctx, method, account)
	if err == ErrNonsense {
		return math.MinInt, nil
	}
	return 7, err
}

// Elsewhere implements push.Liveness.
func (h *Hooks) Elsewhere(ctx context.Context, account string) ([]push.Key, error) {
	err := h.before(ctx, "Elsewhere", account)
	if err == ErrNonsense {
		return []push.Key{{}, {Service: "nobody's"}, {Service: "nobody's"}}, nil
	}
	return nil, err
}

// Contact implements push.Contacts.
func (h *Hooks) Contact(ctx context.Context, account, _ string) (bool, error) {
	return true, h.before(ctx, "Contact", account)
}

// Chat implements push.Chats.
func (h *Hooks) Chat(ctx context.Context, account, _ string) (push.ChatInfo, error) {
	err := h.before(ctx, "Chat", account)
	if err == ErrNonsense {
		return push.ChatInfo{Contact: 77, Public: 99, Nick: "\x00"}, nil
	}
	return push.ChatInfo{}, err
}

// VetoStanza implements push.Vetoer.
func (h *Hooks) VetoStanza(r *push.Registration, st push.Stanza) string {
	if h.before(context.Background(), "VetoStanza", r.Account) == ErrNonsense {
		*r = push.Registration{}
	}
	if st.From == Spammer {
		return "spam"
	}
	return ""
}

// VetoPublish implements push.Vetoer.
func (h *Hooks) VetoPublish(ctx context.Context, n *push.Notification) string {
	if h.before(ctx, "VetoPublish", n.Account) == ErrNonsense {
		*n = push.Notification{Account: "nobody@example.com", Class: n.Class, Count: n.Count}
	}
	return ""
}

// ResumeTimeout implements push.Resumption.
func (h *Hooks) ResumeTimeout(session push.SessionID, _ time.Duration, _ push.Reason) {
	_ = h.before(context.Background(), "ResumeTimeout", session.Account)
}

// Observer returns an Observer whose functions call Before, with the method
// "Observer", or "Quick" if quick is set.
func (h *Hooks) Observer(quick bool) *push.Observer {
	method := "Observer"
	if quick {
		method = "Quick"
	}
	see := func(account string) { _ = h.before(context.Background(), method, account) }
	return &push.Observer{
		Quick: quick,
		Read:  func(account string, _ time.Time, _ []push.Registration) { see(account) },
		Decided: func(_ uint64, _ time.Time, _ push.Event, d *push.Decision, _ time.Duration) {
			see(d.Account)
		},
		Affected: func(account string, _ time.Time, _ *push.Effects) { see(account) },
		Sent:     func(_ time.Time, n *push.Notification) { see(n.Account) },
		Stored: func(account string, _ time.Time, _ string, _ time.Duration, _ error) {
			see(account)
		},
		Replied: func(_ time.Time, n *push.Notification, _ push.Reply, _ push.Result,
			_ time.Duration) {
			see(n.Account)
		},
	}
}
