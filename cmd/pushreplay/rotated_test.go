package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

type fileInMemory struct{ bytes.Buffer }

func (*fileInMemory) Close() error { return nil }

// recordResentMessage returns the files of a recording in which Juliet's phone
// sleeps. Romeo's app sends its last message twice, with the origin-id "resent".
func recordResentMessage(t *testing.T, maxBytes int64) (files []*fileInMemory) {
	const juliet = "juliet@example.com"
	synctest.Test(t, func(t *testing.T) {
		create := func(string) (io.WriteCloser, error) {
			files = append(files, new(fileInMemory))
			return files[len(files)-1], nil
		}
		rec, err := trace.NewRecorder(trace.RecorderConfig{MaxBytes: maxBytes, Create: create})
		require.NoError(t, err)
		accept := func(context.Context, *push.Notification) error { return nil }
		engine, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(),
			Publisher: push.PublisherFunc(accept), Observer: rec.Observer(),
		})
		require.NoError(t, err)
		handle := func(ev push.Event) {
			_, err := engine.Handle(t.Context(), ev)
			require.NoError(t, err)
			time.Sleep(30 * time.Second)
		}
		s := push.SessionID{Account: juliet, ID: "s1"}
		queue := func(id, origin string) {
			const format = `<message type="chat" from="romeo@example.net/a" to=%q><body>x</body>` +
				`<origin-id xmlns="urn:xmpp:sid:0" id=%q/></message>`
			st, err := push.ParseStanza(id, fmt.Appendf(nil, format, juliet, origin))
			require.NoError(t, err)
			handle(push.StanzaQueued{Session: s, Stanza: st})
		}
		handle(push.SessionOpen{Session: s, JID: juliet + "/phone"})
		handle(push.PushEnable{Session: s, Service: "push.example.net", Node: "n"})
		handle(push.HibernationStart{Session: s})
		for i := range 10 {
			queue(fmt.Sprint("m", i), fmt.Sprint("o", i))
		}
		queue("first", "resent")
		queue("second", "resent")
		require.NoError(t, engine.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
	return files
}

// The first file is gone. A changed origin-id stands for a version that no
// longer recognises the copy, so that the phone would ring twice.
func TestTroubleNoticesLostDeduplication(t *testing.T) {
	compared := 0
	for maxBytes := int64(2000); maxBytes < 4000; maxBytes += 200 {
		var recording string
		for _, f := range recordResentMessage(t, maxBytes)[1:] {
			recording += f.String()
		}
		require.Equal(t, 2, strings.Count(recording, "resent"))
		status, _, stderr := command(t, recording, "-trouble")
		require.Zero(t, status)
		if strings.Contains(stderr, "not compared") { // the second file begins within a publish
			continue
		}
		compared++
		status, _, _ = command(t, strings.Replace(recording, "resent", "other", 1), "-trouble")
		assert.Equal(t, 1, status)
	}
	assert.NotZero(t, compared)
}
