package probe

import "sync"

// watchers contains one list for each call of Watch that has not been stopped.
// AddEngine adds each new Engine to all lists.
var watchers struct {
	sync.Mutex
	all map[*[]any]bool
}

// Watch records all Engines that are created until stop is called. stop returns
// these Engines. They check whether they are used correctly, as with
// Config.Strict, but do not return misuses as errors.
func Watch() (stop func() []any) {
	watchers.Lock()
	defer watchers.Unlock()
	if watchers.all == nil {
		watchers.all = make(map[*[]any]bool)
	}
	made := new([]any)
	watchers.all[made] = true
	return func() []any {
		watchers.Lock()
		defer watchers.Unlock()
		delete(watchers.all, made)
		return *made
	}
}

// AddEngine must be called with each new Engine, and each new Host of package
// pushhost. It reports whether Watch has been called and its function stop has
// not.
func AddEngine(engine any) bool {
	watchers.Lock()
	defer watchers.Unlock()
	for made := range watchers.all {
		*made = append(*made, engine)
	}
	return len(watchers.all) > 0
}
