package pushhttp

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file shows that the Store cannot decode the devices of an account, for
// example without its encryption key. The database still answers, so the Engine
// decides as if these devices did not exist. The Store reports this only for an
// account that has no working device.

// inspect returns the state of an account, and whether its stored devices are
// unreadable. It tells the History, so that all pages agree.
func (p *Handler) inspect(
	ctx context.Context, name string,
) (st push.AccountStatus, unreadable bool, err error) {
	read := &hostcall.ReadContext{Context: ctx}
	st, err = p.cfg.Engine.Inspect(read, name)
	if err != nil {
		return st, false, err
	}
	unreadable = read.Unreadable() != nil
	now := p.cfg.Now()
	if h := p.cfg.History; h != nil && (unreadable || !p.mayBeUnread(&st, now)) {
		h.inspected(name, now, unreadable)
	}
	return st, unreadable, nil
}

// unreadableAccount returns an account whose devices are still unreadable, or
// "". The History does not learn of a repair in the database, so the accounts
// are read again. One that cannot be checked within a second still counts.
func (p *Handler) unreadableAccount(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	names := p.knownUnreadable()
	slices.Sort(names)
	for _, name := range names {
		if _, unreadable, err := p.inspect(ctx, name); unreadable || err != nil {
			return name
		}
	}
	return ""
}

// knownUnreadable returns the accounts whose latest read found their devices
// unreadable.
//
// Limit: Without a History, only the latest account is known. If that one is
// repaired, the warning ends until the Engine reads another.
func (p *Handler) knownUnreadable() []string {
	if h := p.cfg.History; h != nil {
		return h.unreadableAccounts()
	}
	e := inside.Inspector.EngineOf(p.cfg.Engine)
	if e == nil {
		return nil
	}
	if name := inside.Inspector.LastUnreadable(e); name != "" {
		return []string{name}
	}
	return nil
}

// unreadableWord is for a message that has found only unreadable devices.
var unreadableWord = word{
	mark: MarkUndecided,
	text: "This server could not read the user’s stored devices, so nobody was notified.",
	next: checkKey,
}

const unreadableHead = "*Stored devices cannot be read*, so they get no notifications"

const checkKey = "Check that this server has the right encryption key. " +
	"Its log gives the cause."
