package main

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// A panic in this server ends only the stream for which the code was running,
// because callSafely calls all code that runs for a stream or a timer. Code
// that handles stanzas must release its locks with defer.
//
// After a panic, the client's session is hibernated, as after a lost
// connection. The stanza that caused the panic counts as handled. Otherwise the
// client would send it again and again.

// errBroken ends a stream after a panic.
var errBroken = errors.New("internal error")

// callSafely calls f. If f panics, callSafely logs the panic and returns an
// error that wraps errBroken. what describes f in the log.
func (s *Server) callSafely(what string, f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", errBroken, r)
			s.log.Error("this server's code panicked",
				"in", what, "panic", r, "stack", string(debug.Stack()))
		}
	}()
	return f()
}

// runSafely is like callSafely, for functions that return no error.
func (s *Server) runSafely(what string, f func()) {
	_ = s.callSafely(what, func() error {
		f()
		return nil
	})
}
