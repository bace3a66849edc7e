package jetstream

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/trace"
)

// xmppServer is a server that uses package pushhost, and records its decisions.
type xmppServer struct {
	*pushhost.Host
	node     *Node
	recorder *trace.Recorder
	dir      string // of the recording
}

func newXMPPServer(t *testing.T, srv *embedded.Server, name string, svc *service) *xmppServer {
	s := &xmppServer{dir: t.TempDir()}
	var err error
	s.recorder, err = trace.NewRecorder(trace.RecorderConfig{Dir: s.dir})
	require.NoError(t, err)
	cfg := push.Config{Host: "example.com", Publisher: svc, Observer: s.recorder.Observer()}
	s.Host, s.node, err = pushhost.New(cfg, func(cfg push.Config) (*Node, error) {
		return join(t, srv, name, svc, func(c *Config) { c.Push = cfg }), nil
	})
	require.NoError(t, err)
	s.AckTimeout = -1
	return s
}

// replay closes the server and replays its recording. It returns the stanzas of
// which the replay notifies a device.
func (s *xmppServer) replay(t *testing.T) (notified []string) {
	require.NoError(t, s.recorder.Close())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, s.Close(ctx))
	names, err := filepath.Glob(filepath.Join(s.dir, "*"))
	require.NoError(t, err)
	for _, name := range names {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		r := trace.NewReplay(func(l *trace.Line) {
			assert.NotEqual(t, "difference", l.Kind, l.Text)
			notified = append(notified, l.Stanzas...)
		})
		require.ErrorIs(t, r.Run(trace.NewReader(strings.NewReader(string(data)))), io.EOF)
	}
	return notified
}

// TestMessageOvertakesEndOfConnection accepts three messages on node a, while
// the phone is connected to node b. The phone receives the first, and fetches
// the second from the archive. The third is still on its way to node b when the
// connection ends.
func TestMessageOvertakesEndOfConnection(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*pushhost.Session){
		"logout": (*pushhost.Session).Close,
		"loss":   (*pushhost.Session).Disconnected,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			svc := newService()
			srv := start(t, embedded.Config{})
			a := newXMPPServer(t, srv, "a", svc)
			b := newXMPPServer(t, srv, "b", svc)
			// A recording is complete if its node owns the account throughout.
			require.Eventually(t, func() bool {
				first, second := a.node.Status(), b.node.Status()
				return len(first.Nodes) == 2 && first.Sum().Owned == first.Share("a") &&
					len(second.Nodes) == 2 && second.Sum().Owned == second.Share("b")
			}, time.Minute, 10*time.Millisecond)

			phone := b.Open(pushhost.Client{JID: juliet + "/phone"})
			answer := phone.FromClient(pushhost.XML(`<iq type="set" id="1">` +
				`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n1"/></iq>`))
			require.NoError(t, answer.Err)
			phone.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true"/>`))
			const text = `<message xmlns="jabber:client" from="romeo@example.net/orchard" ` +
				`to="juliet@example.com" type="chat"><body>Hi</body></message>`
			for _, id := range []string{"m1", "m2", "m3"} {
				a.Message(juliet, id, pushhost.XML(text))
			}
			require.NoError(t, a.Wait(t.Context(), juliet))
			phone.ToClient(pushhost.XML(pushhost.AddStanzaID([]byte(text), juliet, "m1")))
			phone.ToClient(pushhost.XML(fmt.Sprintf(`<message to="%s/phone">`+
				`<result xmlns="urn:xmpp:mam:2" id="m2"><forwarded xmlns="urn:xmpp:forward:0">`+
				`%s</forwarded></result></message>`, juliet, text)))
			phone.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="2"/>`))
			end(phone)

			assert.Equal(t, 1, svc.next(t, time.Minute).Count)
			// Handle returns when the recorder has all events so far.
			handle(t, a.node, push.PushDisable{Session: session(""), Key: push.Key{Service: "x"}})
			assert.Equal(t, []string{"m3"}, append(a.replay(t), b.replay(t)...))
		})
	}
}

// TestLongReceivedIDs ends a session whose client has received messages with
// very long IDs. The log must still learn of the end.
func TestLongReceivedIDs(t *testing.T) {
	t.Parallel()
	n := join(t, start(t, embedded.Config{}), "a", newService(), func(c *Config) {
		c.Wait = true
	})
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	handle(t, n, message("m1"))
	received := &push.Received{IDs: []string{"m1"}}
	for i := range 100 {
		received.IDs = append(received.IDs, fmt.Sprint(i, strings.Repeat("x", 10_000)))
	}
	handle(t, n, push.SessionClose{Session: session("s1"), Received: received})
	d := handle(t, n, message("m2"))
	assert.Equal(t, push.ReasonNoSession, d.Verdicts[0].Reason)
}
