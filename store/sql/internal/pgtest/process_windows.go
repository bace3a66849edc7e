package pgtest

import "syscall"

// New skips its test on Windows, so these methods only let the tests compile.

func (s *Server) processAttributes() *syscall.SysProcAttr { return nil }

// Crash needs the signals of Unix.
func (s *Server) Crash() { panic("pgtest: Crash needs Unix") }

// Kill needs the signals of Unix.
func (s *Server) Kill() { panic("pgtest: Kill needs Unix") }

// Pause needs the signals of Unix.
func (s *Server) Pause() (resume func()) { panic("pgtest: Pause needs Unix") }
