package ownapp

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// This file notices that a token has passed to another account. If that has
// happened at another Engine, this one can have the old registration in memory
// for some minutes.
//
// The check runs in VetoPublish, after the server's Vetoer. So it misses a
// notification that is already being sent, or whose Vetoer hangs or panics. It
// also misses a token that its next account has already given up, if the
// previous account has another token. That looks like a replaced token.

// vetoTaken is the reason for the veto.
const vetoTaken = "the token no longer belongs to this account"

// takenReadTimeout ends the reads of a check. They outlast the wait for them,
// because a canceled query can cost its connection. But reads that nobody waits
// for must not keep the Engine from the database for long.
const takenReadTimeout = time.Second

// A takenCheck asks the Store which account has a token.
type takenCheck struct {
	store   push.Store                                        // nil in a cluster
	holders func(context.Context, push.Key) ([]string, error) // nil with SharedTokens
	own     *publisher
	calls   *hostcall.Func
	stall   stallGuard
}

// isTaken reports whether a token may have passed from account to another.
// It returns false if the Store fails, or needs more than 100 milliseconds. At
// the end of a stall, it can first wait as long for the stallGuard.
//
// A cluster needs no check, because one node decides all events of an account.
func (c *takenCheck) isTaken(ctx context.Context, account string, token push.Key) bool {
	if c.store == nil || c.holders == nil {
		return false
	}
	if ctx.Err() == nil {
		return c.ask(account, token)
	}
	// The server's Vetoer has used all its time. The Engine discards its
	// changes unless VetoPublish returns within hostcall.Grace.
	answer := make(chan bool, 1)
	go func() { answer <- c.ask(account, token) }()
	select {
	case taken := <-answer:
		return taken
	case <-time.After(hostcall.Grace / 2):
		return false
	}
}

// ask calls read. It returns false without a call while a read for the account
// is overdue, while too many other reads are, and mostly during a stall.
func (c *takenCheck) ask(account string, token push.Key) bool {
	if !c.stall.admit() {
		return false
	}
	read := func(context.Context) (bool, error) {
		deadline := time.Now().Add(takenReadTimeout)
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		taken, err := c.read(ctx, account, token)
		c.stall.record(err != nil && time.Until(deadline) <= 0)
		return taken, err
	}
	// With a time limit of zero, Ask waits only for hostcall.Grace.
	taken, err := hostcall.Ask(context.Background(), c.calls, account, 0, read)
	return err == nil && taken
}

// read makes the reads for isTaken.
func (c *takenCheck) read(ctx context.Context, account string, token push.Key) (bool, error) {
	// Holders alone proves nothing, because it may return too many accounts.
	all, err := c.store.List(hostcall.Uncached(ctx), account)
	if err != nil {
		return false, err
	}
	if slices.ContainsFunc(all, func(r push.Registration) bool { return r.Key == token }) {
		return false, nil
	}
	isOther := func(holder string) bool { return addr.Spelled(addr.Bare(holder)) != account }
	isOfApp := func(r push.Registration) bool { return c.own.serves(r.Service) }
	for _, key := range c.own.aliases(token) {
		holders, err := c.holders(ctx, key)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(holders, isOther) {
			return true, nil
		}
		if key == token && len(holders) == 0 && !slices.ContainsFunc(all, isOfApp) {
			return true, nil
		}
	}
	// A token that was only replaced can still reach the right phone.
	return false, nil
}
