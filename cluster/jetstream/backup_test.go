package jetstream

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// commands returns the commands in the n-th code block after a heading of a
// page.
func commands(t *testing.T, page, heading string, n int) string {
	t.Helper()
	data, err := os.ReadFile(page)
	require.NoError(t, err)
	_, text, found := strings.Cut(string(data), "\n"+heading+"\n")
	require.True(t, found)
	blocks := strings.Split(text, "```")
	require.Greater(t, len(blocks), 2*n+1)
	return blocks[2*n+1]
}

// TestBackup runs the commands for backups in README.md with NATS' own
// tool. It copies all three streams, deletes everything and restores it.
func TestBackup(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("nats"); err != nil {
		const how = "no nats: go install github.com/nats-io/natscli/nats@latest"
		testenv.Missing(t, how)
	}
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "backup"), 0o700))
	run := func(srv *embedded.Server, n int) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, "sh", "-c",
			commands(t, "README.md", "## Backups", n))
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "HOME="+dir, "NATS_URL="+srv.URL(),
			"NATS_USER=push", "NATS_PASSWORD=s3cret")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	serve := func() *embedded.Server {
		return start(t, embedded.Config{Listen: "127.0.0.1:0", Secret: "s3cret"})
	}
	svc := newService()
	srv := serve()
	n := join(t, srv, "a", svc)
	handle(t, n, push.PushEnable{
		Session: push.SessionID{Account: juliet}, Key: phone,
		Options: []push.Field{{Var: "secret", Values: []string{"s"}}},
	})
	handle(t, n, message("m1"))
	svc.next(t, time.Minute)
	run(srv, 0)
	require.NoError(t, n.Close(t.Context()))
	srv.Close()

	srv = serve()
	run(srv, 1)
	n = join(t, srv, "a", svc)
	handle(t, n, message("m1")) // the device was already notified of this message
	handle(t, n, message("m2"))
	got := svc.next(t, time.Minute)
	assert.Equal(t, 1, got.Count)
	assert.Equal(t, "s", got.Options[0].Values[0])
}

// TestReplaceMachine replaces a machine by another one with the same name and
// an empty folder. When no copy is late any more, the new machine has all data,
// so another machine may stop.
func TestReplaceMachine(t *testing.T) {
	testenv.SecondTry(t, "NATS can refuse to write for minutes after a loss")
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(50, 2, 10*time.Millisecond)
	f.procs[0].kill()
	require.Eventually(t, func() bool {
		st, err := f.procs[1].status()
		return err == nil && st.Copies == 3 && len(st.LateCopies) == 1 && st.LateCopies[0] == "n0"
	}, time.Minute, 100*time.Millisecond, "Status does not report the missing copy of n0")
	f.procs[0].cfg.Dir = t.TempDir()
	f.procs[0].start()
	require.Eventually(t, func() bool {
		st, err := f.procs[1].status()
		return err == nil && st.Copies == 3 && len(st.LateCopies) == 0
	}, time.Minute, 100*time.Millisecond, "the new machine did not receive all data")
	f.owned()
	f.procs[1].kill()
	f.owned()
	time.Sleep(500 * time.Millisecond)
	l.end(t)
}
