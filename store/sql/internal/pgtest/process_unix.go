//go:build unix

package pgtest

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// processAttributes lets a program run as the server's user, in a process group
// of its own.
func (s *Server) processAttributes() *syscall.SysProcAttr {
	attributes := &syscall.SysProcAttr{Setpgid: true}
	if c := s.credential; c != nil {
		attributes.Credential = &syscall.Credential{Uid: uint32(c.uid), Gid: uint32(c.gid)}
	}
	return attributes
}

// Crash stops the server at once, without a shutdown checkpoint.
func (s *Server) Crash() {
	_ = syscall.Kill(s.pid, syscall.SIGQUIT)
	s.Stop()
}

// Pause suspends the server's processes until the returned function is called.
// Connections stay open, but the server does not answer, as on an overloaded
// machine.
func (s *Server) Pause() (resume func()) {
	var stopped []int
	signal := func(pid int) {
		if syscall.Kill(pid, syscall.SIGSTOP) == nil {
			stopped = append(stopped, pid)
		}
	}
	signal(s.pid) // first, so that the server starts no further processes
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range stats {
		data, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		// Rest begins with the state and the parent's ID.
		_, rest, _ := strings.Cut(string(data), ") ")
		if f := strings.Fields(rest); len(f) > 1 && f[1] == strconv.Itoa(s.pid) {
			if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file))); err == nil {
				signal(pid)
			}
		}
	}
	return sync.OnceFunc(func() {
		for _, pid := range stopped {
			_ = syscall.Kill(pid, syscall.SIGCONT)
		}
	})
}
