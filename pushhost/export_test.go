package pushhost

import "maps"

// Sizes returns the sizes of the Host's data structures that are not empty.
func (h *Host) Sizes() map[string]int {
	sizes := make(map[string]int)
	for _, a := range h.accounts.all() {
		a.mu.Lock()
		sizes["accounts"]++
		sizes["sessions"] += len(a.sessions)
		if a.steps != nil {
			sizes["steps"] += len(a.steps.pending)
		}
		sizes["messages"] += a.recent.len()
		sizes["rooms"] += len(a.rooms)
		for _, s := range a.sessions {
			sizes["entries"] += len(s.entries)
			sizes["missed"] += len(s.missed)
			sizes["received"] += len(s.received)
		}
		a.mu.Unlock()
	}
	maps.DeleteFunc(sizes, func(_ string, n int) bool { return n == 0 })
	return sizes
}

// XMLOf is xmlOf.
var XMLOf = xmlOf
