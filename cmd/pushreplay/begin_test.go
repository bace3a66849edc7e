package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// afterRestart returns a recording that begins with a restart of the server,
// while notifications wait for 20 users. Their push service is unavailable, and
// answers ten minutes later.
func afterRestart(t *testing.T) (file string) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		down.Store(true)
		cfg := push.Config{Host: "example.com", Store: push.NewMemoryStore(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				if down.Load() {
					return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
				}
				return nil
			})}
		user := func(i int) string { return fmt.Sprintf("user%02d@example.com", i) }
		session := func(i int) push.SessionID {
			return push.SessionID{Account: user(i), ID: fmt.Sprint("c2s-", i)}
		}
		k := push.Key{Service: "push.example.net", Node: "n"}
		var e *push.Engine
		raise := func(ev push.Event) {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
		}
		send := func(id string) {
			for i := range 20 {
				st := push.Stanza{
					ID: id, From: "romeo@example.net", To: user(i), Class: push.ClassImportant,
				}
				raise(push.ArchiveAdded{Account: user(i), Stanza: st})
				raise(push.StanzaQueued{Session: session(i), Stanza: st})
			}
			time.Sleep(time.Minute)
		}
		var err error
		e, err = push.New(cfg)
		require.NoError(t, err)
		for i := range 20 {
			raise(push.SessionOpen{Session: session(i), JID: user(i) + "/phone"})
			raise(push.PushEnable{Session: session(i), Key: k})
			raise(push.HibernationStart{Session: session(i)})
		}
		send("before-1")
		send("before-2")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ctx)

		rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
		require.NoError(t, err)
		cfg.Observer = rec.Observer()
		e, err = push.New(cfg)
		require.NoError(t, err)
		for i := range 20 {
			raise(push.SessionRestored{
				Session: session(i), JID: user(i) + "/phone", Bound: k, IsBound: true,
				Hibernated: true,
			})
		}
		send("before-2") // servers repeat the events that a restart may have lost
		for i := range 5 {
			send(fmt.Sprint("down-", i))
		}
		down.Store(false)
		time.Sleep(10 * time.Minute)
		for i := range 5 {
			send(fmt.Sprint("up-", i))
		}
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
	fs, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	require.Len(t, fs, 1)
	return fs[0]
}

// TestReplayWithPendingNotifications checks a recording that begins while
// notifications are pending. The recording does not contain them, so they must
// not be reported as differences.
func TestReplayWithPendingNotifications(t *testing.T) {
	status, out, stderr := command(t, "", "-trouble", afterRestart(t))
	assert.Zero(t, status, stderr)
	assert.NotContains(t, out, "≠")
	assert.Contains(t, stderr, "20 accounts are not compared with what was recorded: something waited for them when the recording began")
}

// TestReplayWithoutFirstLines checks that a recording without its first
// lines can be used. The devices are known from the recorded Decisions.
func TestReplayWithoutFirstLines(t *testing.T) {
	data, err := os.ReadFile(afterRestart(t))
	require.NoError(t, err)
	lines := strings.SplitAfter(string(data), "\n")
	for _, cut := range []int{1, 150, 300} {
		file := filepath.Join(t.TempDir(), "cut.jsonl")
		require.NoError(t, os.WriteFile(file, []byte(strings.Join(lines[cut:], "")), 0o600))
		status, out, stderr := command(t, "", file)
		assert.Less(t, status, 2, stderr)
		assert.NotContains(t, out, "no registration", "without the first %d lines", cut)
		assert.NotContains(t, out, "differs from the recorded decision",
			"without the first %d lines", cut)
		_, out, stderr = command(t, "", "-why", "up-3", file)
		assert.Equal(t, 20, strings.Count(out,
			"alert accepted: The push service accepted the notification for"), "%s%s", out, stderr)
	}
}
