package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestBackupOnFullDisk has room for two and a half backups. The third must
// fail, and leave the others intact.
func TestBackupOnFullDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("mounts a file system")
	}
	s := use(t, "push.db")
	rs := make([]push.Registration, 200)
	for i := range rs {
		rs[i].Account = fmt.Sprintf("user%d@example.com", i)
		rs[i].Node = strings.Repeat("n", 800)
	}
	require.NoError(t, s.Import(t.Context(), rs))
	must(t, "backup", "sample.db")
	info, err := os.Stat("sample.db")
	require.NoError(t, err)
	disk := t.TempDir()
	size := fmt.Sprint("size=", info.Size()*5/2)
	if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, size); err != nil {
		testenv.Missing(t, "only root can mount a file system: %v", err)
	}
	t.Cleanup(func() { assert.NoError(t, syscall.Unmount(disk, 0)) })

	file := filepath.Join(disk, "saved.db")
	must(t, "backup", file)
	must(t, "backup", file)
	_, err = command(t, "backup", file)
	assert.ErrorContains(t, err, "disk is full")
	files, _ := filepath.Glob(disk + "/*")
	assert.Len(t, files, 2)
	for _, file := range files {
		assert.Contains(t, must(t, "restore", file), "200 registrations")
	}
}

// A key that could not be written must not block the next try.
func TestKeyOnFullDisk(t *testing.T) {
	m := newMove(t, "")
	assert.Contains(t, m.shell("ulimit -f 0; ! pushstore key new.key"), "file too large")
	m.shell("pushstore key new.key")
}
