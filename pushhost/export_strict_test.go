package pushhost

// LimitChecks replaces maxChecked. Call it before any other method.
func (h *Host) LimitChecks(n int) { h.strict.limit = n }

// LargestCheck returns the size of the largest map of Config.Strict.
func (h *Host) LargestCheck() int {
	c := h.strict
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(len(c.messages), len(c.archived), len(c.accounts), len(c.unclosed))
}
