package trace_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/trace"
)

type bufferFile struct{ bytes.Buffer }

func (*bufferFile) Close() error { return nil }

// replayHost records what play does to an account whose phone has logged out.
// It returns the differences of the replay, and the error that has ended it.
func replayHost(t *testing.T, play func(*pushhost.Host)) (differences []string, err error) {
	var file bufferFile
	synctest.Test(t, func(t *testing.T) {
		recorder, err := trace.NewRecorder(trace.RecorderConfig{
			Create: func(string) (io.WriteCloser, error) { return &file, nil },
		})
		require.NoError(t, err)
		accept := func(context.Context, *push.Notification) error { return nil }
		host, _, err := pushhost.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(),
			Publisher: push.PublisherFunc(accept),
			Observer:  recorder.Observer(), Logger: slog.New(slog.DiscardHandler),
		}, push.New)
		require.NoError(t, err)
		phone := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
		phone.FromClient(pushhost.XML(`<iq type="set" id="1">` +
			`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
		phone.Close()
		time.Sleep(time.Hour)
		play(host)
		time.Sleep(time.Hour)
		require.NoError(t, host.Close(t.Context()))
		require.NoError(t, recorder.Close())
	})
	replay := trace.NewReplay(func(l *trace.Line) {
		if l.Kind == "difference" {
			differences = append(differences, l.Text)
		}
	})
	err = replay.Run(trace.NewReader(&file))
	return differences, err
}

// TestLongIDOfUnreadableMessage checks that one message of 220 kB does not
// make the rest of a recording unreadable.
func TestLongIDOfUnreadableMessage(t *testing.T) {
	_, err := replayHost(t, func(host *pushhost.Host) {
		host.Offline("juliet@example.com", pushhost.XML(
			`<message from="romeo@example.net/a" to="juliet@example.com" id="`+
				strings.Repeat("'", 220_000)+`"><body>Hi</body>`+
				strings.Repeat("<a>", 70)+strings.Repeat("</a>", 70)+`</message>`))
	})
	assert.ErrorIs(t, err, io.EOF)
}

// TestRoutedSenders replays chats with addresses that ParseStanza accepts
// because servers route them.
func TestRoutedSenders(t *testing.T) {
	for _, from := range []string{"romeo@example.net", "romeo@my_host.lan", "☕@example.net"} {
		differences, err := replayHost(t, func(host *pushhost.Host) {
			laptop := host.Open(pushhost.Client{JID: "juliet@example.com/laptop"})
			for i := range 6 {
				m := fmt.Appendf(nil, `<message from="%s/a" to="juliet@example.com" type="chat" `+
					`id="m%d"><body>Hi</body></message>`, from, i)
				host.Message("juliet@example.com", fmt.Sprint("a", i), pushhost.XML(m))
				laptop.ToClient(pushhost.XML(m))
				time.Sleep(100 * time.Millisecond)
				laptop.FromClient(pushhost.XML(fmt.Sprintf(`<message to="%s" type="chat">`+
					`<displayed xmlns="urn:xmpp:chat-markers:0" id="m%d"/></message>`, from, i)))
				time.Sleep(time.Duration(i) * time.Second)
			}
		})
		assert.ErrorIs(t, err, io.EOF, from)
		assert.Empty(t, differences, from)
	}
}

// A contact with an address that only servers accept asks for a subscription.
// The user answers before the phone is notified.
func TestAnswerToRoutedSender(t *testing.T) {
	for _, from := range []string{"romeo@example.net", "romeo@my_host.lan"} {
		differences, err := replayHost(t, func(host *pushhost.Host) {
			for _, contact := range []string{"nurse@example.net", from} {
				host.Offline("juliet@example.com", pushhost.XML(
					`<presence type="subscribe" from="`+contact+`" to="juliet@example.com"/>`))
				time.Sleep(100 * time.Millisecond)
			}
			laptop := host.Open(pushhost.Client{JID: "juliet@example.com/laptop"})
			laptop.FromClient(pushhost.XML(`<presence type="subscribed" to="` + from + `"/>`))
			time.Sleep(time.Hour)
			host.Offline("juliet@example.com", pushhost.XML(
				`<presence type="subscribe" from="`+from+`" to="juliet@example.com"/>`))
		})
		assert.ErrorIs(t, err, io.EOF, from)
		assert.Empty(t, differences, from)
	}
}

func TestRoutedAddressesAreReadBack(t *testing.T) {
	const account = "☕@example.com"
	for _, ev := range []push.Event{
		push.SessionOpen{Session: push.SessionID{Account: account, ID: "s"}, JID: account + "/a"},
		push.Displayed{Account: account, Chat: "romeo@my_host.lan"},
	} {
		line := trace.NewWriter(false).Event(time.Unix(1, 0), 1, ev, nil)
		rec, err := trace.NewReader(bytes.NewReader(line)).Next()
		require.NoError(t, err)
		assert.Equal(t, ev, rec.Event)
	}
}
