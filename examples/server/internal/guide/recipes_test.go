package guide_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// This file follows an operator's recipes of docs/cluster.md and the runbook.

// TestRecipes moves a single server's devices into a cluster, stops the whole
// cluster, and removes the devices of a push service that has closed.
func TestRecipes(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	w := &world{t: t, stopsInTurn: true}
	juliet := &user{world: w, account: "juliet@example.com"}
	ring := func(want int64) {
		t.Helper()
		w.alerts.Store(0)
		juliet.senderNode = w.servers[0]
		juliet.receive(romeo, true)
		isDone := func() bool { return w.alerts.Load() >= want && w.isQuiet() }
		require.Eventually(t, isDone, time.Minute, 20*time.Millisecond, "alerts are missing")
		require.Equal(t, want, w.alerts.Load())
	}
	w.start(singleDatabase(t, juliet.account, "push.example.net", "closed.example.net"))
	ring(2)
	backup := w.backUp()

	last := w.servers[2]
	juliet.connect(last, "laptop", "").Close()
	juliet.phoneNode = last
	juliet.await(func(s push.SessionStatus) bool { return s.Hibernated })
	last.expire(juliet.account + "/laptop")
	require.NoError(t, last.host.Wait(t.Context(), juliet.account))
	w.stop()

	w.start(purge(t, backup, "closed.example.net"))
	ring(1)
	st, err := w.servers[0].node.Inspect(t.Context(), juliet.account)
	require.NoError(t, err)
	require.Len(t, st.Registrations, 1)
	assert.Equal(t, "push.example.net", st.Registrations[0].Service)
}

// singleDatabase returns the file push.db of a server that has stopped. The
// account has a device at each of the services.
func singleDatabase(t *testing.T, account string, services ...string) []byte {
	file := filepath.Join(t.TempDir(), "push.db")
	db, err := sqlite.Open(file)
	require.NoError(t, err)
	store, err := sqlstore.Open(t.Context(), db, sqlstore.SQLite, nil)
	require.NoError(t, err)
	for _, service := range services {
		r := push.Registration{Account: account, Service: service, Node: "n", Enabled: time.Now()}
		_, err := store.Enable(t.Context(), r, 0)
		require.NoError(t, err)
	}
	require.NoError(t, db.Close())
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	return data
}

// purge runs "pushstore purge -service" on a backup, and returns the result.
func purge(t *testing.T, backup []byte, service string) []byte {
	file := filepath.Join(t.TempDir(), "backup.db")
	require.NoError(t, os.WriteFile(file, backup, 0o600))
	cmd := exec.CommandContext(t.Context(), "go", "run", ".",
		"-database", file, "purge", "-service", service)
	cmd.Dir = "../../../../store/sql/cmd/pushstore"
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	backup, err = os.ReadFile(file)
	require.NoError(t, err)
	return backup
}
