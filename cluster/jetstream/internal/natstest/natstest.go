// Package natstest starts NATS servers for the tests of the cluster.
package natstest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Restricted is like Start, but each client has only the permissions that the
// file readme lists. The test fails if the server refuses a subject.
func Restricted(t *testing.T, readme string, change func(*server.Options)) *server.Server {
	t.Helper()
	s := Start(t, func(o *server.Options) {
		Permit(t, o, readme)
		if change != nil {
			change(o)
		}
	})
	FailOnRefusal(t, s)
	return s
}

// Start starts a server with the defaults of NATS, except that it waits longer
// for a client to log in. If change is not nil, it can change the options.
func Start(t *testing.T, change func(*server.Options)) *server.Server {
	t.Helper()
	o := &server.Options{
		Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: t.TempDir(),
		NoSigs: true, NoLog: true,
	}
	if change != nil {
		change(o)
	}
	o.AuthTimeout = time.Minute.Seconds()
	// By default, the server pings two seconds after CONNECT. If the machine has
	// stalled since, the login gets that PING instead of its PONG, and fails
	// (nats.go, Conn.sendConnect).
	o.DisableShortFirstPing = true
	s, err := server.NewServer(o)
	require.NoError(t, err)
	s.Start()
	require.True(t, s.ReadyForConnections(20*time.Second))
	t.Cleanup(func() {
		s.Shutdown()
		s.WaitForShutdown()
	})
	return s
}

// Permit adds to o the user that the file readme configures. A client without a
// login counts as this user. The changes are pairs of an old and a new text.
func Permit(t *testing.T, o *server.Options, readme string, changes ...string) {
	t.Helper()
	text, err := Configuration(readme)
	require.NoError(t, err)
	for i := 0; i < len(changes); i += 2 {
		require.Contains(t, text, changes[i])
		text = strings.ReplaceAll(text, changes[i], changes[i+1])
	}
	require.NoError(t, o.ProcessConfigString(text))
	o.NoAuthUser = "push"
	o.SyncAlways = false // no power failure is tested
}

// Configuration returns the block for a NATS server in the file readme.
func Configuration(readme string) (string, error) {
	page, err := os.ReadFile(readme)
	if err != nil {
		return "", err
	}
	for block := range strings.SplitSeq(string(page), "```") {
		if strings.Contains(block, "\nauthorization {") {
			return block, nil
		}
	}
	return "", fmt.Errorf("natstest: %s has no configuration for NATS", readme)
}

// FailOnRefusal fails the test at its end if s has refused a subject. It
// ignores the lines of the server's log that contain an expected text.
func FailOnRefusal(t *testing.T, s *server.Server, expected ...string) {
	log := &refusalLog{expected: expected}
	s.SetLogger(log, false, false)
	t.Cleanup(func() {
		for line := range log.lines.Range {
			assert.Fail(t, "NATS has refused a subject", line)
		}
	})
}

// refusalLog is a server.Logger that keeps the lines of pubPermissionViolation
// and subPermissionViolation in server/client.go.
type refusalLog struct {
	expected []string
	lines    sync.Map
}

func (l *refusalLog) Errorf(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	has := func(text string) bool { return strings.Contains(line, text) }
	if has("Violation - ") && !slices.ContainsFunc(l.expected, has) {
		l.lines.Store(line, true)
	}
}

func (*refusalLog) Noticef(string, ...any) {}
func (*refusalLog) Warnf(string, ...any)   {}
func (*refusalLog) Fatalf(string, ...any)  {}
func (*refusalLog) Debugf(string, ...any)  {}
func (*refusalLog) Tracef(string, ...any)  {}
