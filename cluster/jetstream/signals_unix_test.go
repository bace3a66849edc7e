//go:build unix

package jetstream

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// pause stops the process until resume is called.
func (p *proc) pause(*testing.T) { p.signal(syscall.SIGSTOP) }

func (p *proc) resume() { p.signal(syscall.SIGCONT) }

// suspend stops a process, and waits until it no longer runs.
func suspend(t *testing.T, p *proc) {
	p.pause(t)
	_, err := syscall.Wait4(p.cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
	require.NoError(t, err)
}
