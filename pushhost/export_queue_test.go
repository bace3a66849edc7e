package pushhost

// KeptText returns the bytes of the messages that the Host has read last.
func (h *Host) KeptText() (n int) {
	for i := range h.lastRead {
		l := &h.lastRead[i]
		l.mu.Lock()
		n += len(l.stanza.XML)
		l.mu.Unlock()
	}
	return n
}

// QueueRoom returns the number of entries for which the session has memory.
func (s *Session) QueueRoom() int {
	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	return cap(s.entries)
}
