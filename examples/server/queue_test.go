package main

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

var missed = []string{"O Romeo", "wherefore art thou", "Romeo?"}

// writeStoredQueue writes a folder with a hibernated session and its
// unacknowledged messages.
func writeStoredQueue(t *testing.T, to string) {
	ok := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	p := start(t, filepath.Join(to, "folder"), "-user", "juliet:pw", "-user", "romeo:pw",
		"-resume-timeout", "3s")
	romeo, err := peer.Connect(p.dial(), folderLogin("romeo", "phone"))
	ok(err)
	ok(romeo.Available())
	ok(romeo.Settle(t.Context()))
	romeo.Drop()
	juliet, err := peer.Connect(p.dial(), folderLogin("juliet", "balcony"))
	ok(err)
	for _, text := range missed {
		_, err := juliet.Chat("romeo@localhost", text)
		ok(err)
	}
	ok(juliet.Settle(t.Context()))
	juliet.Close()
	p.end(syscall.SIGTERM)
}

// TestStoredQueue logs in after a session that an earlier commit has stored
// timed out. The client must receive the unacknowledged messages of that
// session.
func TestStoredQueue(t *testing.T) {
	testenv.Samples(t, "queue", writeStoredQueue, checkStoredQueue)
}

func checkStoredQueue(t *testing.T, from string) {
	t.Parallel()
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join(from, "folder"))))
	p := start(t, dir, "-user", "juliet:pw", "-user", "romeo:pw")
	defer p.end(syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	romeo, err := peer.Connect(p.dial(), folderLogin("romeo", "laptop"))
	if err == nil {
		err = romeo.Available()
	}
	for _, text := range missed {
		if err == nil {
			err = romeo.Body(ctx, text)
		}
	}
	require.NoError(t, err)
}
