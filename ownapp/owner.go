package ownapp

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/hostcall"
)

// This file notices that a token has passed to another account. If that has
// happened at another Engine, this one can have the old registration in memory
// for some minutes.
//
// The check runs in VetoPublish, after the server's Vetoer. So it misses a
// notification that is already being sent, or whose Vetoer hangs or panics. It
// also misses a token that its next account has already given up, because that
// looks like a token that was replaced.

// vetoTaken is the reason for the veto.
const vetoTaken = "the token belongs to another account now"

// ownerReadTimeout ends the reads of a check. They outlast the wait for them,
// because a canceled query can cost its connection. But reads that nobody waits
// for must not keep the Engine from the database for long.
const ownerReadTimeout = time.Second

// An ownerCheck asks the Store which account has a token.
type ownerCheck struct {
	store   push.Store                                        // nil in a cluster
	holders func(context.Context, push.Key) ([]string, error) // nil with SharedTokens
	calls   *hostcall.Func
}

// isTaken reports whether a token has passed from the given account to another.
// It returns false if the Store fails, or needs more than 100 milliseconds. A
// cluster needs no check, because one node decides all events of an account.
func (c *ownerCheck) isTaken(account string, token push.Key) bool {
	if c.store == nil || c.holders == nil {
		return false
	}
	read := func(context.Context) (bool, error) { return c.read(account, token) }
	// With a time limit of zero, Ask waits only for hostcall.Grace.
	taken, err := hostcall.Ask(context.Background(), c.calls, account, 0, read)
	return err == nil && taken
}

// read makes the reads for isTaken.
func (c *ownerCheck) read(account string, token push.Key) (taken bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), ownerReadTimeout)
	defer cancel()
	// Holders alone proves nothing, because it may return too many accounts.
	all, err := c.store.List(hostcall.Uncached(ctx), account)
	if err != nil {
		return false, err
	}
	if slices.ContainsFunc(all, func(r push.Registration) bool { return r.Key == token }) {
		return false, nil
	}
	// A token that was only replaced can still reach the right phone.
	holders, err := c.holders(ctx, token)
	if err != nil {
		return false, err
	}
	isOther := func(holder string) bool { return addr.Spelled(addr.Bare(holder)) != account }
	return slices.ContainsFunc(holders, isOther), nil
}
