package sqlstore_test

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestSecondOpenKeepsLocks opens a database twice in one process. If the second
// Open dropped the locks of the first one, another program could delete the
// write-ahead log, and later changes with it.
func TestSecondOpenKeepsLocks(t *testing.T) {
	d := newSQLite(t)
	mustEnable(t, d.open(t, nil), registration(account(0), "n1", 0), 5)
	before := countLocks(t, d.where)
	if before == 0 {
		t.Fatal("SQLite holds no lock on an open database")
	}
	d.handle(t)
	if after := countLocks(t, d.where); after < before {
		t.Errorf("%d locks after the second Open, want at least %d", after, before)
	}
}

// countLocks returns how many locks this process holds on a file. It does not
// read /proc/locks, whose lines shift while other processes take locks.
func countLocks(t *testing.T, file string) (n int) {
	t.Helper()
	var stat syscall.Stat_t
	require.NoError(t, syscall.Stat(file, &stat))
	descriptors, err := os.ReadDir("/proc/self/fdinfo")
	if err != nil {
		testenv.Missing(t, "needs /proc: %v", err)
	}
	for _, fd := range descriptors {
		info, err := os.ReadFile("/proc/self/fdinfo/" + fd.Name())
		if err != nil {
			continue // the file was closed meanwhile
		}
		// lock:	1: POSIX  ADVISORY  READ 4242 fd:01:1234 1073741826 1073742335
		n += strings.Count(string(info), fmt.Sprintf(":%d ", stat.Ino))
	}
	return n
}
