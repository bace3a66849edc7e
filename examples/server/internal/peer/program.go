package peer

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// Program is another XMPP server that runs as a process. All its files are in a
// temporary folder.
type Program struct {
	Clients, Components string // addresses
	cmd                 *exec.Cmd
	exited              chan struct{} // closed when the process has ended
	dir                 string
}

// startTimeout limits each wait for a program that starts. A slow disk needs
// time to create the accounts.
const startTimeout = 2 * time.Minute

// newProgram returns a Program with its ports and its folder.
func newProgram(name string) (*Program, error) {
	clients, err := FreePort()
	if err != nil {
		return nil, err
	}
	components, err := FreePort()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", name)
	if err != nil {
		return nil, err
	}
	return &Program{Clients: clients, Components: components, dir: dir}, nil
}

// start starts the program and waits until it accepts clients and components.
func (p *Program) start(cmd *exec.Cmd) error {
	p.cmd = cmd
	cmd.Dir = p.dir
	if err := cmd.Start(); err != nil {
		return err
	}
	p.exited = make(chan struct{})
	go func() {
		cmd.Wait()
		close(p.exited)
	}()
	return p.waitUntil(func() bool { return accepts(p.Components) && accepts(p.Clients) })
}

// waitUntil waits until ready returns true. If the program exits or takes too
// long, waitUntil stops it and returns its log as an error.
func (p *Program) waitUntil(ready func() bool) error {
	timeout := time.After(startTimeout)
	for !ready() {
		select {
		case <-time.After(50 * time.Millisecond):
			continue
		case <-p.exited:
		case <-timeout:
		}
		log := p.Log()
		p.Stop()
		return errors.New(log)
	}
	return nil
}

// accepts reports whether a program listens at addr.
func accepts(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

func port(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

// usedPorts contains the ports that FreePort has returned.
var usedPorts sync.Map

// FreePort returns an address with a free port, for another program. The port
// is outside the range that operating systems use for outgoing connections. So
// no such connection can use the port before the program does. FreePort returns
// no port twice, because its first program may not be listening yet.
func FreePort() (string, error) {
	for range 100 {
		port := 10000 + rand.IntN(20000)
		if _, used := usedPorts.LoadOrStore(port, true); used {
			continue
		}
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			l.Close()
			return l.Addr().String(), nil
		}
	}
	return "", errors.New("no free port at 127.0.0.1")
}

// Log returns the program's warnings and errors.
func (p *Program) Log() string {
	f, err := os.Open(filepath.Join(p.dir, "log"))
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, 1<<16))
	return string(b)
}

// PID returns the program's process ID.
func (p *Program) PID() int { return p.cmd.Process.Pid }

// Stop stops the program and removes its folder.
func (p *Program) Stop() {
	p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.exited:
	case <-time.After(10 * time.Second):
		p.cmd.Process.Kill()
		<-p.exited
	}
	os.RemoveAll(p.dir)
}
