// Package daemon runs Prosody, ejabberd and other servers as processes, for
// tests and measurements. A server keeps all its files in a folder that the
// caller provides.
package daemon

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

// ErrMissing is wrapped by the error for a server that is not installed.
var ErrMissing = errors.New("not installed")

// Process is a running server.
type Process struct {
	// Cmd has been started. The Process calls its method Wait.
	Cmd    *exec.Cmd
	exited chan struct{} // closed when the process has ended
}

// prosodyBase is the beginning of Prosody's configuration. It is a format,
// whose argument is the folder.
const prosodyBase = `
run_as_root = true
data_path = %[1]q
certificates = %[1]q
log = { warn = "*console" }
interfaces = { "127.0.0.1" }
component_interfaces = { "127.0.0.1" }
`

// Prosody starts Prosody, and waits until it listens at addrs. Its data is in
// dir, and it listens on the loopback interface, unless config says otherwise.
// The whole configuration is in the file prosody.cfg.lua in dir.
func Prosody(dir, config string, addrs ...string) (*Process, error) {
	if _, err := exec.LookPath("prosody"); err != nil {
		return nil, fmt.Errorf("prosody is %w; on Debian: apt-get install prosody", ErrMissing)
	}
	// Prosody fails to warn of a repeated option if the file has a long path.
	const file = "./prosody.cfg.lua"
	config = fmt.Sprintf(prosodyBase, dir) + config
	if err := os.WriteFile(filepath.Join(dir, file), []byte(config), 0o600); err != nil {
		return nil, err
	}
	return Start(exec.Command("prosody", "-F", "--config", file), dir, addrs...)
}

// Ejabberd starts ejabberd, and waits until it listens at addrs. Its data is in
// dir, and so is config, in the file ejabberd.yml. flags are passed to the
// Erlang runtime.
//
// Ejabberd does not use ejabberdctl, which needs its own user and folders, and
// opens further ports for Erlang's distribution.
func Ejabberd(dir, config string, flags []string, addrs ...string) (*Process, error) {
	libraries, _ := filepath.Glob("/usr/lib/*/ejabberd-*")
	if _, err := exec.LookPath("erl"); err != nil || len(libraries) == 0 {
		return nil, fmt.Errorf("ejabberd is %w; on Debian: apt-get install ejabberd", ErrMissing)
	}
	file := filepath.Join(dir, "ejabberd.yml")
	// ejabberdctl reads the file as another user.
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return nil, err
	}
	cmd := exec.Command("erl", "-noinput", "-mnesia", "dir", strconv.Quote(dir), "-s", "ejabberd")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = append(os.Environ(),
		"EJABBERD_CONFIG_PATH="+file,
		"EJABBERD_LOG_PATH="+filepath.Join(dir, "ejabberd.log"),
		"ERL_LIBS="+filepath.Dir(libraries[0]),
		"ERL_CRASH_DUMP=/dev/null",
		"HOME="+dir,
	)
	return Start(cmd, dir, addrs...)
}

// Start starts a server in dir, and waits until it listens at addrs.
func Start(cmd *exec.Cmd, dir string, addrs ...string) (*Process, error) {
	log, err := os.OpenFile(filepath.Join(dir, "log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Dir = dir
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{Cmd: cmd, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait()
		close(p.exited)
	}()
	for _, addr := range addrs {
		if err := p.WaitUntil(func() bool { return listens(addr) }); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// listens reports whether a program listens at addr.
func listens(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// startTimeout limits each wait for a server that starts. Several ejabberds
// that start together on a busy machine need minutes.
const startTimeout = 5 * time.Minute

// WaitUntil waits until ready returns true. If the server exits or takes too
// long, WaitUntil kills it, and returns an error with its log.
func (p *Process) WaitUntil(ready func() bool) error {
	timeout := time.After(startTimeout)
	for !ready() {
		select {
		case <-time.After(50 * time.Millisecond):
			continue
		case <-p.exited:
		case <-timeout:
		}
		p.Kill()
		return fmt.Errorf("%s does not start:\n%s", p.Cmd.Args[0], p.Log())
	}
	return nil
}

// Log returns the end of the server's output.
func (p *Process) Log() string {
	const limit = 8 << 10
	log, err := os.ReadFile(filepath.Join(p.Cmd.Dir, "log"))
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-limit):])
}

// Stop lets the server save its data and exit. If that takes ten seconds, Stop
// kills the server. Stop and Kill can be called more than once.
func (p *Process) Stop() {
	_ = p.Cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.exited:
	case <-time.After(10 * time.Second):
		p.Kill()
	}
}

// Kill ends the server at once.
func (p *Process) Kill() {
	_ = p.Cmd.Process.Kill()
	<-p.exited
}
