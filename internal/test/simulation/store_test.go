package simulation

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file contains the server's Store. It records how long each call has
// taken, for the oracle.

// The methods of the Store have the names that package double reports.
const (
	storeList   part = "List"
	storeEnable part = "Enable"
	storeRemove part = "Remove"
	storeUpdate part = "Update"
	storeKeep   part = "Keep"
	storeKept   part = "Kept"
)

var storeMethods = []part{storeList, storeEnable, storeRemove, storeUpdate, storeKeep, storeKept}

// store returns the process's view of the database.
func (p *process) store() push.Store {
	var store push.Store = &double.Store{Store: p.db, Before: p.callStore}
	if p.overlaps {
		store = store.(*double.Store).Full().WithMailbox(p.db, &p.mailbox)
	} else if p.keeper {
		store = store.(*double.Store).Full()
	}
	if !p.cache {
		return store
	}
	return double.Cached(store, func(account string) ([]push.Registration, bool) {
		rs, _ := p.db.Cached(account)
		return rs, len(account)%2 == 0 // it knows some accounts
	})
}

// troublesKept reports whether the method Kept is in trouble.
func (s *server) troublesKept() bool {
	return slices.ContainsFunc(s.ongoing, func(tr *ongoing) bool {
		return (tr.what == storeKept || tr.what == theStore) && s.now() < tr.until
	})
}

// callStore is called first by each method of the Store.
func (p *process) callStore(ctx context.Context, name, account string) (err error) {
	method := part(name)
	p.lock()
	defer p.unlock()
	if !p.isCalled(method) {
		return errEnded
	}
	u := p.byJID[account]
	if method == storeList {
		u.checkReadIsNeeded()
	}
	hadSession := u != nil && u.hasSession()
	if tr := p.troubleOf(method, u); tr != nil {
		err = p.sufferInStore(ctx, tr, method, u)
	} else {
		err = p.query(ctx, method, u)
	}
	if err == nil && method == storeList && !u.removing {
		u.listedAt = p.now()
	}
	switch {
	case err != nil:
	case method == storeKept:
		p.excuseReadsAfterKept()
	case method == storeUpdate:
		u.excuseReadAfterUpdate()
	case method == storeRemove:
		u.removing = false
	case hadSession && (method == storeList || method == storeEnable):
		u.wasRead()
	}
	return err
}

// maxWriters is the number of connections that the database accepts for writes.
// It is PostgreSQL's default for max_connections.
const maxWriters = 100

// query waits for a healthy database. For Kept, u is nil.
func (p *process) query(ctx context.Context, method part, u *user) error {
	isWrite := method == storeUpdate || method == storeKeep
	if isWrite && !u.mayWriteWithoutSlot() {
		p.writes++
		defer func() { p.writes-- }()
		if p.writes > maxWriters {
			p.breaks(nil, "writes are limited", "the database refuses a connection at %v", p.now())
			return double.ErrDown
		}
	}
	if p.connections == 0 || u == nil {
		return p.wait(ctx, time.Millisecond)
	}
	call := u.storeCalls.begin(p.now())
	defer func() { call.to = p.now() }()
	defer p.occupy(p.line(theStore), storeSlots, forever)()
	defer p.occupy(p.line(thePool), p.connections, forever)()
	p.unlocked(func() { p.pool <- struct{}{} })
	defer func() { <-p.pool }()
	return p.wait(ctx, p.queryTime)
}

// sufferInStore is like suffer, and records the call. For Kept, u is nil.
func (p *process) sufferInStore(ctx context.Context, tr *ongoing, method part,
	u *user) (err error) {
	var call *span
	if u == nil {
		call = p.unrestored.begin(p.now())
		defer func() { p.keptFailed(span{call.from, p.now()}) }()
	} else {
		call = u.storeCalls.begin(p.now())
		defer p.occupy(p.line(theStore), storeSlots, longestTurn(method))()
	}
	if method == storeEnable {
		u.slowEnables = append(u.slowEnables, call)
	}
	err = double.ErrDown // if it panics
	defer func() {
		call.to = p.now()
		excuseStorePause(call, u, err)
		if err != nil && method == storeList {
			u.listFailedAt = p.now()
		}
	}()
	return p.suffer(ctx, tr)
}

// keptFailed is called after a call of Kept that was in trouble.
func (p *process) keptFailed(call span) {
	p.keptCalls++
	p.keptSince = cmp.Or(p.keptSince, call.from)
	p.excuseSlowKeeper(call)
}
