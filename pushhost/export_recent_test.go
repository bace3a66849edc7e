package pushhost

// RecentMessages returns the number of messages that the Host remembers for an
// account, including equal ones.
func (h *Host) RecentMessages(account string) (n int) {
	a := h.lock(account)
	defer a.raiseAndUnlock(nil)
	for m := range a.recent.all() {
		for ; m != nil; m = m.older {
			n++
		}
	}
	return n
}

// KeptStanzas returns the number of stanzas that the session has in its lists.
func (s *Session) KeptStanzas() int {
	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	return len(s.entries) + len(s.repeats) + len(s.missed) + len(s.received)
}
