package push

import (
	"errors"
	"reflect"
	"runtime"
	"sync"
	"weak"
)

// This file makes sure that only one Engine of a process uses a Keeper.

// keeperClaims contains the Engine that uses each Keeper of this process. The
// pointers are weak, so that an Engine that was not closed can still be garbage
// collected.
var keeperClaims = struct {
	sync.Mutex
	of map[Keeper]weak.Pointer[Engine]
}{of: make(map[Keeper]weak.Pointer[Engine])}

// errClaimed is returned by New if another open Engine uses the Keeper.
var errClaimed = errors.New("push: Config.Store is a Keeper that another open Engine uses, " +
	"and both would send the stored notifications; close that Engine first, or give each " +
	"Engine its own Store, or one that is not a Keeper: struct{ push.Store }{store}")

// claim reserves the Keeper for e, if there is one. It returns an error if
// another open Engine uses the Keeper, because both would send the stored
// notifications and overwrite each other's snapshots.
//
// claim cannot detect Engines of other processes. If several processes share a
// database, the operator must separate them, for example with the field Owner
// of sqlstore's Options.
func (e *Engine) claim() error {
	k := e.keeper
	if k == nil || !reflect.ValueOf(k).Comparable() {
		return nil
	}
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	if o := keeperClaims.of[k].Value(); o != nil && !o.closed.Load() {
		return errClaimed
	}
	own := weak.Make(e)
	keeperClaims.of[k] = own
	runtime.AddCleanup(e, func(own weak.Pointer[Engine]) { unclaim(k, own) }, own)
	return nil
}

// unclaim releases the Keeper k if it is reserved for the Engine own.
func unclaim(k Keeper, own weak.Pointer[Engine]) {
	if !reflect.ValueOf(k).Comparable() {
		return
	}
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	if keeperClaims.of[k] == own {
		delete(keeperClaims.of, k)
	}
}
