package line

import "sync"

// A Signal is a boolean for which goroutines can wait. The zero Signal is not
// set, and a nil Signal never is.
type Signal struct {
	mu    sync.Mutex // guards the fields below
	isSet bool
	c     chan struct{} // closed if isSet; nil until it is needed
}

// Set sets or resets the Signal.
func (s *Signal) Set(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if on == s.isSet {
		return
	}
	s.isSet = on
	if on && s.c != nil {
		close(s.c)
	}
	s.c = nil
}

// IsSet reports whether the Signal is set.
func (s *Signal) IsSet() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isSet
}

// C returns a channel that is closed as soon as the Signal is set.
func (s *Signal) C() <-chan struct{} {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.c == nil {
		s.c = make(chan struct{})
		if s.isSet {
			close(s.c)
		}
	}
	return s.c
}
