package jetstream

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// A node takes over the accounts of connected phones. A replay of its recording
// must compare all of them, and find no difference.
func TestRecordingAfterTakeover(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const users = 24
	conn := newNATS(t)
	a := join(t, conn, "a", acceptAll)
	secret := []push.Field{{Var: "secret", Values: []string{"s3cret"}}}
	for i := range users {
		s := push.SessionID{Account: userAccount(i), ID: "s1"}
		handle(t, a, push.SessionOpen{Session: s, JID: s.Account + "/phone"})
		handle(t, a, push.PushEnable{Session: s, Key: phone, Options: secret})
	}

	dir := t.TempDir()
	recorder, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
	require.NoError(t, err)
	b := join(t, conn, "b", acceptAll, func(c *Config) { c.Push.Observer = recorder.Observer() })
	require.Eventually(t, func() bool {
		st := b.Status()
		return len(st.Nodes) == 2 && st.Sum().Owned == st.Share(st.Node)
	}, time.Minute, 10*time.Millisecond)
	for i := range users {
		handle(t, a, messageTo(userAccount(i), "m1"))
		// The node waits for this Decision, which follows that of the message.
		tablet := enable(userAccount(i))
		tablet.Node = "tablet"
		handle(t, a, tablet)
	}
	require.NoError(t, closeWithin(t, b, time.Minute))
	require.NoError(t, recorder.Close())

	names, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	require.Len(t, names, 1)
	recording, err := os.ReadFile(names[0])
	require.NoError(t, err)
	assert.Contains(t, string(recording), push.ReasonLive.String())
	assert.NotContains(t, string(recording), "s3cret")
	replay := trace.NewReplay(func(l *trace.Line) {
		assert.NotEqual(t, "difference", l.Kind, l.Text)
	})
	require.ErrorIs(t, replay.Run(trace.NewReader(bytes.NewReader(recording))), io.EOF)
	assert.Zero(t, replay.Incomparable())
}

// A replay must repeat the Decisions on reports that have waited for another
// node.
func TestRecordingOfWaits(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	recorder, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
	require.NoError(t, err)
	svc := new(double.Publisher)
	conn := newNATS(t)
	record := func(c *Config) { c.Push.Observer = recorder.Observer() }
	a := join(t, conn, "a", svc, record)
	b := join(t, conn, "b", svc, record)
	for _, n := range []*Node{a, b} {
		require.Eventually(t, func() bool { return n.Ready() == nil }, time.Minute, time.Millisecond)
	}
	line := func(id, joined string) push.RoomMessage {
		st := message(id).Stanza
		st.From = "verona@rooms.example.net/romeo"
		st.Type = push.MessageGroupchat
		st.Info = &push.ChatInfo{Nick: "juliet", Public: push.FactNo}
		return push.RoomMessage{Account: juliet, Joined: []string{joined}, Stanza: st}
	}
	logIn(t, a)
	handle(t, a, line("1", "s1"))
	handle(t, b, line("1", "laptop"))
	handle(t, b, line("2", "laptop")) // the phone has left the room
	awaitSent(t, svc, 1)
	handle(t, a, push.HibernationStart{Session: session("s1")})
	queued := push.StanzaQueued{Session: session("s1"), Stanza: message("3").Stanza}
	queued.Stanza.Archived = true
	handle(t, a, queued)
	handle(t, b, message("3"))
	awaitSent(t, svc, 2)
	require.NoError(t, recorder.Close())

	names, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	require.Len(t, names, 1)
	recording, err := os.ReadFile(names[0])
	require.NoError(t, err)
	assert.Contains(t, string(recording), push.ReasonAwaitingNode.String())
	assert.NotContains(t, string(recording), `"`+push.ReasonVeto.String()+`"`)
	replay := trace.NewReplay(func(l *trace.Line) {
		assert.NotEqual(t, "difference", l.Kind, l.Text)
	})
	require.ErrorIs(t, replay.Run(trace.NewReader(bytes.NewReader(recording))), io.EOF)
	assert.Zero(t, replay.Incomparable())
}
