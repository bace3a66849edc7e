package main

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// This file handles Ctrl-C and SIGTERM, even if a command does not react.
//
// Some calls do not return when their context ends: opening a named pipe,
// writing to a full one, or a transaction that waits for the database. The
// program can exit during such a call, because each change is a transaction.

// interruptGrace is how long an interrupted command has to end by itself.
const interruptGrace = time.Second

// These are the errors of an interrupted command.
var (
	errAbandoned = errors.New("interrupted; the database is intact, " +
		"but the command may have done only a part of its work")
	errNothingChanged = errors.New("interrupted; nothing was changed")
	// An interrupt during COMMIT leaves open whether that has succeeded.
	errAllOrNothing = errors.New("interrupted; the command has done all of its work or none, " +
		"and it is safe to repeat it")
)

// interruptError returns the error for a task that has ended because of an
// interrupt. Its own error would only name the call that has noticed that.
func interruptError(t task) error {
	switch {
	case t.onlyReads:
		return errNothingChanged
	case t.isAtomic:
		return errAllOrNothing
	}
	return errAbandoned
}

// A supervisor runs a command. The zero value is ready to use.
type supervisor struct {
	// succeeded is set when the command only has to close the database.
	succeeded atomic.Bool

	mu       sync.Mutex
	cleanups []func()
}

// run returns the result of command. If command outlasts ctx by
// interruptGrace, run abandons it, and the program must exit.
func (s *supervisor) run(ctx context.Context, command func() error) error {
	result := make(chan error, 1)
	go func() { result <- command() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(interruptGrace):
	}
	if s.succeeded.Load() {
		return nil
	}
	s.mu.Lock()
	cleanups := s.cleanups
	s.mu.Unlock()
	for _, cleanup := range cleanups {
		cleanup()
	}
	return errAbandoned
}

// ifAbandoned arranges to call f if the command is abandoned before it calls
// cancel. The deferred calls of such a command never run.
func (s *supervisor) ifAbandoned(f func()) (cancel func()) {
	var once sync.Once
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cleanups = append(s.cleanups, func() { once.Do(f) })
	return func() { once.Do(func() {}) }
}

// removeIfAbandoned is like ifAbandoned, for temporary files or folders. They
// can contain secrets.
func (s *supervisor) removeIfAbandoned(paths ...string) (cancel func()) {
	return s.ifAbandoned(func() {
		for _, path := range paths {
			_ = os.RemoveAll(path)
		}
	})
}
