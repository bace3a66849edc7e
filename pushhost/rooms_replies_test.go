package pushhost_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/trace"
)

// This file tests replies that have only the ID of the user's line in a room.

// publicChats lets each room need a mention, and everybody be a stranger.
var publicChats = chatsFunc(func(string) push.ChatInfo {
	return push.ChatInfo{Public: push.FactYes, Contact: push.FactNo}
})

// lineWithID returns a message to which the room has given an ID.
func lineWithID(nick, id, child string) pushhost.XML {
	return pushhost.AddStanzaID(withChild(said(nick, "m"+id, "Hi"), child), room, id)
}

func replyToID(id string) string { return `<reply xmlns="urn:xmpp:reply:0" id="` + id + `"/>` }

func (w *world) passLine(s *pushhost.Session, line pushhost.XML) {
	w.Message(juliet, "", line)
	s.ToClient(line)
}

// replyHoursLater lets her line with the given child reach the open app, so
// that no hook is called for it. Romeo replies while the phone sleeps.
func replyHoursLater(w *world, child string) {
	phone := w.phone("phone")
	join(phone, "jule")
	w.passLine(phone, lineWithID("jule", "1", child))
	w.passLine(phone, lineWithID("nurse", "2", child))
	phone.FromClient(ack(3))
	phone.Disconnected()
	time.Sleep(3 * time.Hour)
	w.passLine(phone, lineWithID("romeo", "3", replyToID("2")))
	w.want()
	w.passLine(phone, lineWithID("romeo", "4", replyToID("1")))
	w.want("phone")
}

func TestReplyToOwnLine(t *testing.T) {
	for name, child := range map[string]string{
		"text":       "",
		"correction": `<replace xmlns="urn:xmpp:message-correct:0" id="m0"/>`,
	} {
		t.Run(name, func(t *testing.T) {
			cfg := push.Config{Chats: publicChats}
			inWorld(t, cfg, func(w *world) { replyHoursLater(w, child) })
		})
	}
}

// The recording does not show that the line is hers.
func TestReplyToOwnLineIsReplayed(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		recorder, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
		require.NoError(t, err)
		defer recorder.Close()
		w := &world{T: t}
		w.cfg = push.Config{
			Store: push.NewMemoryStore(),
			Host:  "example.com", Publisher: &w.service,
			Observer: recorder.Observer(), Chats: publicChats,
		}
		w.start()
		defer w.Close(t.Context())
		replyHoursLater(w, "")
	})
	files, err := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	require.NoError(t, err)
	require.Len(t, files, 1)
	data, err := os.ReadFile(files[0])
	require.NoError(t, err)
	require.Contains(t, string(data), `"Reply":`)
	replay := trace.NewReplay(func(*trace.Line) {})
	require.ErrorIs(t, replay.Run(trace.NewReader(bytes.NewReader(data))), io.EOF)
	require.Zero(t, replay.Differences())
}

// She writes to 300 strangers, and 300 lines in a room. The latest 256 chats
// and 255 lines are remembered.
func TestLinesAndChatsHaveSeparateLimits(t *testing.T) {
	inWorld(t, push.Config{Chats: publicChats}, func(w *world) {
		phone := w.login("phone")
		require.Nil(w, phone.FromClient(el(`<iq type="set" id="e"><enable xmlns="urn:xmpp:push:0" `+
			`jid="push.example.net" node="phone"><ignore-unknown `+
			`xmlns="tigase:push:filter:ignore-unknown:0"/></enable></iq>`)).Refusal)
		join(phone, "jule")
		const text = `<message type="chat" from="%s/a" to="%s"><body>Hi</body></message>`
		seller := func(i int) string { return fmt.Sprint("seller", i, "@example.net") }
		for i := range 300 {
			w.Message(juliet, "", el(text, juliet, seller(i)))
			w.passLine(phone, lineWithID("jule", fmt.Sprint(i), ""))
			phone.FromClient(ack(uint32(i + 2)))
			time.Sleep(time.Minute)
		}
		phone.Disconnected()

		w.passLine(phone, el(text, seller(300-257), juliet))
		w.passLine(phone, lineWithID("romeo", "a", replyToID(fmt.Sprint(300-256))))
		w.want()
		w.passLine(phone, el(text, seller(300-256), juliet))
		w.want("phone")
		w.passLine(phone, lineWithID("romeo", "b", replyToID(fmt.Sprint(300-255))))
		w.want("phone")
	})
}

// While a cluster fails, a reply to somebody else follows a mention.
func TestReplyDisplacesNoLostMention(t *testing.T) {
	inCluster(t, func(w *world) {
		join(w.openPlain("desk"), "jule")
		w.failWith(context.DeadlineExceeded)
		w.Message(juliet, "", said("romeo", "1", "Jule, come"))
		w.Message(juliet, "", lineWithID("nurse", "2", replyToID("0")))
		require.Contains(w, w.comeBack(), "Jule, come")
	})
}
