package main

import (
	"context"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// A restart is the story of a server that stops while the message m1 is in the
// queue of a sleeping phone.
type restart struct {
	downBefore, downAfter bool     // the push service refuses all publishes
	queuedAfter           []string // the messages that the second process reports
}

// record returns the recording of both processes.
func (r restart) record(t *testing.T) (recording string) {
	s := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	k := push.Key{Service: "push.example.net", Node: "n"}
	queued := func(id string) push.Event {
		st := push.Stanza{ID: id, From: "romeo@example.net", Class: push.ClassImportant}
		return push.StanzaQueued{Session: s, Stanza: st}
	}
	after := []push.Event{
		push.SessionRestored{Session: s, Bound: k, IsBound: true, Hibernated: true},
	}
	for _, id := range r.queuedAfter {
		after = append(after, queued(id))
	}
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		recording = recordProcess(t, store, r.downBefore, push.SessionOpen{Session: s},
			push.PushEnable{Session: s, Key: k}, push.HibernationStart{Session: s}, queued("m1"))
		recording += recordProcess(t, store, r.downAfter, after...)
	})
	return recording
}

// recordProcess runs an Engine for ten minutes, and returns its recording.
func recordProcess(t *testing.T, store push.Store, down bool, events ...push.Event) string {
	dir := t.TempDir()
	rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
	require.NoError(t, err)
	publish := func(context.Context, *push.Notification) error {
		if down {
			return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
		}
		return nil
	}
	e, err := push.New(push.Config{
		Host: "example.com", Store: store, Publisher: push.PublisherFunc(publish),
		Observer: rec.Observer(),
	})
	require.NoError(t, err)
	for _, ev := range events {
		_, err := e.Handle(t.Context(), ev)
		require.NoError(t, err)
	}
	time.Sleep(10 * time.Minute)
	// The pages end at the last event.
	_, err = e.Handle(t.Context(), push.ChatChanged{Account: "juliet@example.com"})
	require.NoError(t, err)
	require.NoError(t, e.Close(t.Context()))
	require.NoError(t, rec.Close())
	names, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	require.Len(t, names, 1)
	data, err := os.ReadFile(names[0])
	require.NoError(t, err)
	return string(data)
}

// The replay lacks what the second process has read from its Keeper. It must
// admit that, and still say what has become of the message.
func TestRecordingWithRestart(t *testing.T) {
	for name, story := range map[string]restart{
		"accepted before":       {queuedAfter: []string{"m1"}},
		"accepted after":        {downBefore: true},
		"reported again":        {downBefore: true, queuedAfter: []string{"m1"}},
		"accepted with another": {downBefore: true, queuedAfter: []string{"m2"}},
		"never accepted":        {downBefore: true, downAfter: true, queuedAfter: []string{"m1"}},
	} {
		t.Run(name, func(t *testing.T) {
			recording := story.record(t)
			status, out, stderr := command(t, recording, "-summary")
			assert.Zero(t, status, stderr)
			assert.Contains(t, out, "No difference was found, but 1 account is not compared.")

			_, why, stderr := command(t, recording, "-why", "m1")
			assert.Contains(t, stderr, "older than a restart")
			w, err := readAll(strings.NewReader(recording), options{}, io.Discard)
			require.NoError(t, err)
			var overview lookupPage
			overview.get(w.pages, "")
			assert.NotContains(t, overview.Summary, "same decisions")
			phone := w.replay.Inspect("juliet@example.com", w.lastTime).Registrations[0]
			if story.downAfter {
				assert.Contains(t, why, "waiting:")
				assert.Contains(t, overview.Summary, "1 user is waiting")
				assert.Equal(t, 1, phone.Waiting)
				return
			}
			assert.Contains(t, why, "alert accepted:")
			assert.Contains(t, overview.Summary, "nobody is waiting")
			assert.Zero(t, phone.Waiting)
		})
	}
}

func TestAccountCountsOnceAfterSeveralRestarts(t *testing.T) {
	recording := restart{queuedAfter: []string{"m1"}}.record(t)
	_, out, _ := command(t, recording+recording, "-summary")
	assert.Contains(t, out, "1 account is not compared.")
}

// The replay does not know that the second process has waited for the phone to
// connect again, so it must blame nothing for that minute.
func TestWhyLateAfterRestart(t *testing.T) {
	s := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	m1 := push.Stanza{ID: "m1", From: "romeo@example.net", Class: push.ClassImportant}
	var recording string
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		recording = recordProcess(t, store, false,
			push.SessionOpen{Session: s},
			push.PushEnable{Session: s, Service: "push.example.net", Node: "n"},
			push.SessionPresence{Session: s, DoNotDisturb: true},
			push.HibernationStart{Session: s},
			push.StanzaQueued{Session: s, Stanza: m1})
		recording += recordProcess(t, store, false)
	})
	w, err := readAll(strings.NewReader(recording), options{}, io.Discard)
	require.NoError(t, err)
	request := httptest.NewRequest("GET", "http://localhost/story?stanza=m1&jid="+s.Account, nil)
	request.RemoteAddr = "127.0.0.1:1234"
	request.Header.Set("Accept", "application/json")
	page := httptest.NewRecorder()
	w.pages.ServeHTTP(page, request)
	const want = `started again [^.]*\. [^.]* waited until [^.]*\. The history does not show why\."`
	assert.Regexp(t, want, page.Body.String())
}
