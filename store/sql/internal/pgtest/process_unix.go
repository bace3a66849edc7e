//go:build unix

package pgtest

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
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

// Kill ends each of the server's processes with SIGKILL.
func (s *Server) Kill() {
	_ = syscall.Kill(s.pid, syscall.SIGSTOP) // so that it starts no further processes
	// A new server refuses to start while one of them has the shared memory.
	for children := s.children(); len(children) > 0; children = s.children() {
		for _, pid := range children {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		time.Sleep(time.Millisecond)
	}
	_ = syscall.Kill(s.pid, syscall.SIGKILL)
	s.Stop()
}

// Pause suspends the server's processes until the returned function is called.
// Connections stay open, but the server does not answer, as on an overloaded
// machine.
func (s *Server) Pause() (resume func()) {
	_ = syscall.Kill(s.pid, syscall.SIGSTOP) // so that it starts no further processes
	children := s.children()
	for _, pid := range children {
		_ = syscall.Kill(pid, syscall.SIGSTOP)
	}
	return sync.OnceFunc(func() {
		for _, pid := range append(children, s.pid) {
			_ = syscall.Kill(pid, syscall.SIGCONT)
		}
	})
}

// children returns the IDs of the living processes that the server has started.
func (s *Server) children() (pids []int) {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range stats {
		data, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		// Rest begins with the state and the parent's ID.
		_, rest, _ := strings.Cut(string(data), ") ")
		if f := strings.Fields(rest); len(f) > 1 && f[0] != "Z" && f[1] == strconv.Itoa(s.pid) {
			if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file))); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}
