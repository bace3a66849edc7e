package sqlstore

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
)

// This file finds out whether the holder of a lease still runs on this machine.
// So a server that is killed and started again need not wait for the expiry.

// A process identifies a run of a program. None of its texts has a space.
type process struct {
	// space is equal for two processes if they can see each other by their pids.
	// Containers can share a host name, and still have pids of their own.
	space string
	pid   int
	id    string // random, because each run in a container can have the same pid
}

var thisProcess = sync.OnceValue(func() process {
	return process{space: spaceOf(os.DirFS("/proc")), pid: os.Getpid(), id: rand.Text()}
})

// spaceOf returns process.space for the given /proc. Only Linux says enough; see
// random(4) and namespaces(7). Elsewhere the result is random, because sandboxes
// and cloned machines can have the same name.
func spaceOf(proc fs.FS) string {
	machine, _ := os.Hostname()
	boot, bootErr := fs.ReadFile(proc, "sys/kernel/random/boot_id")
	namespace, namespaceErr := fs.ReadLink(proc, "self/ns/pid")
	if bootErr != nil || namespaceErr != nil {
		return rand.Text()
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", machine, boot, namespace))
	return fmt.Sprintf("%x", sum[:8])
}

func (p process) String() string { return fmt.Sprintf("%s %d %s", p.space, p.pid, p.id) }

// isDead reports whether p has certainly ended. That is only known if p has run
// in the same space as this process.
func (p process) isDead() bool {
	own := thisProcess()
	switch {
	case p.space != own.space, p == own:
		return false
	case p.pid == own.pid:
		return true
	}
	found, err := os.FindProcess(p.pid)
	if err != nil {
		return false
	}
	defer func() { _ = found.Release() }()
	return errors.Is(found.Signal(syscall.Signal(0)), os.ErrProcessDone)
}
