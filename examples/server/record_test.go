package main

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestRecordingContinues checks that the server logs when it cannot write a
// recording, and continues the recording when there is space again.
func TestRecordingContinues(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second of real time")
	}
	t.Parallel()
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("this system has no /dev/full")
	}
	dir := t.TempDir()
	file, room := filepath.Join(dir, "recording.jsonl"), filepath.Join(dir, "room")
	require.NoError(t, os.Symlink("/dev/full", file))
	require.NoError(t, os.WriteFile(room, nil, 0o600))
	var log bytes.Buffer
	o := &options{record: file}
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	recorder, err := record(o)
	require.NoError(t, err)
	tell := func() {
		o.Observer.Decided(1, time.Now(), push.AccountRemoved{Account: "juliet@localhost"},
			&push.Decision{Account: "juliet@localhost"}, 0)
	}
	for begin := time.Now(); !recorder.Stats().Failing; time.Sleep(10 * time.Millisecond) {
		require.Less(t, time.Since(begin), time.Minute)
		tell()
	}
	require.NoError(t, os.Remove(file))
	require.NoError(t, os.Symlink(room, file))
	for begin := time.Now(); recorder.Stats().Lines == 0; time.Sleep(10 * time.Millisecond) {
		require.Less(t, time.Since(begin), time.Minute)
		tell()
	}
	require.Error(t, recorder.Close(), "Close must report missing lines")
	assert.Contains(t, log.String(), "recording stopped")
	assert.Contains(t, log.String(), "recording continues")
	written, err := os.ReadFile(room)
	require.NoError(t, err)
	assert.Contains(t, string(written), "account-removed")
}
