package pushhost

// AddLost changes the number of lost messages that other accounts have.
func (h *Host) AddLost(n int64) { h.lost.Add(n) }

// WhileRemoving calls f just before an idle account is removed from memory.
// Calls for the account block until f has returned.
func (h *Host) WhileRemoving(account string, f func()) {
	a := h.lock(account)
	f()
	a.raiseAndUnlock(nil)
}
