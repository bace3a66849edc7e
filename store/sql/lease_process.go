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

	"github.com/xmpp-push/push"
)

// This file finds out whether the holder of a lease still runs on this machine.
// Behind a pooler, nothing else shows its death before the lease expires.

// A process identifies a run of a program. None of its texts has a space.
type process struct {
	// space is equal for two processes if they can see each other by their pids.
	// Containers can share a host name, and still have pids of their own.
	space string
	pid   int
	id    string // random, because each run in a container can have the same pid
}

var thisProcess = sync.OnceValue(func() process {
	machine, _ := os.Hostname()
	// These two exist only on Linux; see random(4) and namespaces(7).
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	namespace, _ := os.Readlink("/proc/self/ns/pid")
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", machine, boot, namespace))
	return process{space: fmt.Sprintf("%x", sum[:8]), pid: os.Getpid(), id: rand.Text()}
})

func (p process) String() string { return fmt.Sprintf("%s %d %s", p.space, p.pid, p.id) }

// isRunning says whether p is running. That is unknown for another machine. It
// also counts as unknown for this process, which can outlast its Engines.
func (p process) isRunning() push.Fact {
	own := thisProcess()
	switch {
	case p.space != own.space, p == own:
		return push.FactUnknown
	case p.pid == own.pid:
		return push.FactNo
	}
	found, err := os.FindProcess(p.pid)
	if err != nil { // only on Windows
		return push.FactOf(errors.Is(err, fs.ErrPermission))
	}
	defer func() { _ = found.Release() }()
	return push.FactOf(!errors.Is(found.Signal(syscall.Signal(0)), os.ErrProcessDone))
}
