package trace_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/trace"
)

// This file tests the replay of the wake-up before a session ends.

// A session in a room continues after a restart, and is woken 12 hours later.
func TestReplayOfRestoredWakeUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := push.SessionID{Account: "juliet@example.com", ID: "s1"}
		store := push.NewMemoryStore()
		phone := push.Key{Service: "push.example.net", Node: "n"}
		r := push.Registration{Account: id.Account, Key: phone, Client: "c", Enabled: time.Now()}
		_, err := store.Enable(t.Context(), r, 0)
		require.NoError(t, err)

		var files tape
		rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create})
		require.NoError(t, err)
		var service double.Publisher
		e, err := push.New(push.Config{
			Host: "example.com", Store: store, Publisher: &service, Observer: rec.Observer(),
		})
		require.NoError(t, err)
		_, err = e.Handle(t.Context(), push.SessionRestored{
			Session: id, Client: "c", Hibernated: true, Extended: true, InRoom: push.FactYes,
			Since: time.Now().Add(-24 * time.Hour),
		})
		require.NoError(t, err)
		time.Sleep(13 * time.Hour)
		require.NoError(t, e.Close(context.Background()))
		require.NoError(t, rec.Close())
		require.Len(t, service.Take(), 1)

		out, err := replayIn(t, files.joined())
		require.ErrorIs(t, err, io.EOF)
		assert.Contains(t, out, `"kind":"publish"`)
		assert.NotContains(t, out, "nothing to send")
	})
}

// Versions without the field "wakes" have woken no phone by default.
func TestReplayKnowsRecordedDefault(t *testing.T) {
	const events = `
{"at":1000,"type":"session-open","session":"s1","jid":"a@b/c"}
{"at":1000,"type":"push-enable","session":"s1","service":"p"}
{"at":1000,"type":"hibernation-start","session":"s1","in_room":"yes"}
{"at":129601000,"type":"publish","user":"a@b","service":"p","class":"plain","try":1}
`
	const config = `{"type":"config","replies":"recorded","started":1`
	old, err := replay(t, []byte(config+`}`+events))
	require.ErrorIs(t, err, io.EOF)
	assert.Contains(t, old, "nothing to send")

	current, err := replay(t, []byte(config+`,"wakes":true}`+events))
	require.ErrorIs(t, err, io.EOF)
	assert.NotContains(t, current, "nothing to send")
}

// A file that begins while a session sleeps does not say when its wake-up is
// due. That wake-up is no difference.
func TestReplayOfWakeUpInRotatedFile(t *testing.T) {
	out, err := replay(t, []byte(`{"type":"config","replies":"recorded","started":1,"wakes":true}
{"at":1000,"type":"account","user":"a@b","registrations":[{"service":"p","node":"n"}],`+
		`"sessions":[{"session":"s1","service":"p","node":"n","hibernated":true,"extended":true}]}
{"at":1000,"type":"ping","user":"a@b"}
{"at":1000,"type":"publish","user":"a@b","service":"p","node":"n","class":"plain","try":1}
{"at":1000,"type":"publish-result","user":"a@b","service":"p","node":"n"}
{"at":90000,"type":"publish","user":"a@b","service":"p","node":"n","class":"plain","try":1}
`))
	require.ErrorIs(t, err, io.EOF)
	assert.NotContains(t, out, "nothing to send")
}
