package sqlstore_test

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/system/checkpoint"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

// This file tests copies of SQLite's files that are made by hand.

// copyFiles copies those files of a database that exist. It uses another
// process, because this one would lose its locks.
func copyFiles(t *testing.T, from, to database, suffixes ...string) {
	if runtime.GOOS == "windows" {
		t.Skip("needs the command cp")
	}
	for _, suffix := range suffixes {
		if _, err := os.Stat(from.where + suffix); err == nil {
			require.NoError(t, exec.Command("cp", from.where+suffix, to.where+suffix).Run())
		}
	}
}

// devicesInCopy returns the number of devices in a copy of the main file alone.
func devicesInCopy(t *testing.T, d database) int {
	saved := newSQLite(t).fast()
	copyFiles(t, d, saved, "")
	counts, err := saved.open(t, nil).Count(ctx)
	require.NoError(t, err)
	return counts.Untried
}

func TestCopyHasEachDeviceOfAMinuteAgo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSQLite(t).fast()
		s := d.open(t, nil)
		for i := range 3 {
			mustEnable(t, s, registration(account(i), "phone", 0), 5)
			time.Sleep(time.Minute)
			assert.Equal(t, i+1, devicesInCopy(t, d))
		}
	})
}

func TestLongReaderDelaysOnlyTheCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSQLite(t).fast()
		s := d.open(t, nil)
		reader, err := d.handle(t).Begin()
		require.NoError(t, err)
		require.NoError(t, reader.QueryRow("SELECT count(*) FROM "+d.table()).Scan(new(int)))
		began := time.Now()
		for i := range 3 {
			mustEnable(t, s, registration(account(i), "phone", 0), 5)
			time.Sleep(time.Minute)
		}
		assert.Equal(t, 3*time.Minute, time.Since(began))
		require.NoError(t, reader.Rollback())
		time.Sleep(time.Minute)
		assert.Equal(t, 3, devicesInCopy(t, d))
	})
}

// The folder is copied while the server runs, and again after its stop.
func TestStoppedServerHasCompleteFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, moved := newSQLite(t).fast(), newSQLite(t).fast()
		db := d.handle(t)
		s, err := d.tryOpen(db, nil)
		require.NoError(t, err)
		e := newWaiting(t, s, new(double.Publisher), push.KeepLate)
		for i := range 70 {
			if i == 3 {
				copyFiles(t, d, moved, "", "-shm", "-wal")
			}
			mustEnable(t, s, registration(account(i), "phone", 0), 5)
		}
		require.NoError(t, e.Close(ctx))
		assert.Equal(t, 70, devicesInCopy(t, d), "before the database is closed")
		require.NoError(t, db.Close())
		copyFiles(t, d, moved, "", "-shm", "-wal")
		assert.Len(t, all(t, moved.open(t, nil), sqlstore.Filter{}), 70)
	})
}

// TestBorderOfCheckpoints logs the figure in docs/operators.md.
func TestBorderOfCheckpoints(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		d := newSQLite(t).fast()
		s := d.open(t, nil)
		const step = 5000
		devices := 0
		for devicesInCopy(t, d) == devices {
			require.Less(t, devices, checkpoint.MaxBytes/100, "a large file still gets checkpoints")
			var rs []push.Registration
			for range step {
				rs = append(rs, registration(account(devices), "phone", 0))
				devices++
			}
			require.NoError(t, s.Import(ctx, rs))
			time.Sleep(time.Minute)
		}
		t.Log("the file stays complete up to", devices-step, "devices")
		assert.GreaterOrEqual(t, devices-step, 30_000)
	})
}

// The server has run for a while when another program fills the disk.
func TestRemovalsOnAFullDisk(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	if exec.Command("mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", dir).Run() != nil {
		testenv.Missing(t, "mounting a small disk requires root")
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	synctest.Test(t, func(t *testing.T) {
		d := newSQLite(t)
		d.where = dir + "/push.db"
		s := d.open(t, nil)
		for i := range 100 {
			mustEnable(t, s, registration(account(i), "phone", 0), 5)
			time.Sleep(time.Minute)
		}
		require.Error(t, os.WriteFile(dir+"/filler", make([]byte, 4<<20), 0o600))
		for i := range 30 { // each checkpoint makes room in the log again
			assert.Len(t, mustRemove(t, s, account(i), push.Key{}), 1)
			time.Sleep(16 * time.Second)
		}
	})
}
