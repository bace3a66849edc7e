package push

import (
	"cmp"
	"errors"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"weak"

	"github.com/xmpp-push/push/internal/addr"
)

// This file lets the Engines of several domains keep their snapshots in one
// database.

// ownsSnapshot reports whether e should restore k. logged contains the Hosts
// whose snapshots e has already reported as left alone.
//
// A snapshot belongs to the Host that has kept it. The account's domain does
// not show that, because one Engine can serve several domains. If this process
// has no Engine for that Host, the setting may have changed, so the Engine of
// the account's domain takes over.
//
// A snapshot without a Host belongs to the account's domain. If this process
// has no Engine for that domain, e may be serving it, and takes over.
func (e *Engine) ownsSnapshot(k Kept, logged map[string]bool) bool {
	host := snapshotHost(k.State)
	domain := addr.Domain(k.Account)
	switch owner := cmp.Or(host, domain); {
	case owner == e.cfg.Host:
		return true
	case isClaimed(owner):
		return false
	case host == "", domain == e.cfg.Host:
		return true
	}
	if !logged[host] {
		logged[host] = true
		const text = "push: stored notifications are left to the Engine with another Config.Host"
		e.record(k.Account, slog.LevelInfo, text, slog.String("host", cutJID(host)))
	}
	return false
}

// keeperClaims contains the open Engines of this process that use a Keeper, by
// Config.Host. The pointers are weak, so that an Engine that was not closed can
// still be garbage collected.
//
// New uses it to refuse a second Engine for the same Keeper and Host, and
// ownsSnapshot to leave a snapshot to the Engine that owns it. Otherwise two
// Engines would send the same notification. The variable is global, because
// Engines do not know each other, and a Keeper has no method to record a claim.
var keeperClaims = struct {
	sync.Mutex
	of map[string][]weak.Pointer[Engine]
}{of: make(map[string][]weak.Pointer[Engine])}

// errClaimed is returned by New if another open Engine uses the Keeper for the
// same Host.
var errClaimed = errors.New("push: Config.Store is a Keeper that another open Engine uses " +
	"with the same Host, and both would send the stored notifications; close that Engine " +
	"first, or give each Engine its own Store, or one that is not a Keeper: " +
	"struct{ push.Store }{store}")

// claim records that e uses its Keeper, if it has one. It returns an error if
// another open Engine with the same Host uses the Keeper, because both would
// send the stored notifications and overwrite each other's snapshots.
//
// claim cannot detect Engines of other processes. If several processes with one
// Host share a database, the operator must separate them, for example with the
// field Owner of sqlstore's Options.
func (e *Engine) claim() error {
	if e.keeper == nil {
		return nil
	}
	host := e.cfg.Host
	canCompare := reflect.ValueOf(e.keeper).Comparable()
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	for _, p := range keeperClaims.of[host] {
		if other := p.Value(); canCompare && other != nil && other.keeper == e.keeper {
			return errClaimed
		}
	}
	own := weak.Make(e)
	keeperClaims.of[host] = append(keeperClaims.of[host], own)
	runtime.AddCleanup(e, func(own weak.Pointer[Engine]) { unclaim(host, own) }, own)
	return nil
}

// unclaim removes the claim of the Engine own, if there is one.
func unclaim(host string, own weak.Pointer[Engine]) {
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	isOwn := func(p weak.Pointer[Engine]) bool { return p == own }
	keeperClaims.of[host] = slices.DeleteFunc(keeperClaims.of[host], isOwn)
	if len(keeperClaims.of[host]) == 0 {
		delete(keeperClaims.of, host)
	}
}

// isClaimed reports whether this process has an open Engine with the given Host
// and a Keeper.
func isClaimed(host string) bool {
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	return len(keeperClaims.of[host]) > 0
}
