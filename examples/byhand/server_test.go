package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"log"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushtest"
)

// network connects simulated clients to a server. It implements pushtest.Server
// and pushtest.RoomServer.
type network struct {
	t       testing.TB
	server  server
	devices []*device
}

// device implements pushtest.Device and pushtest.Staller.
type device struct {
	*network
	session *session
	stalled bool
}

func newNetwork(t testing.TB, service func([]byte) [][]byte) *network {
	n := &network{t: t}
	route := func(_ context.Context, _ string, iq []byte) error {
		for _, reply := range service(iq) {
			n.server.iqReply(reply)
		}
		return nil
	}
	require.NoError(t, n.server.start(push.NewMemoryStore(), route))
	t.Cleanup(func() {
		assert.Empty(t, n.server.engine.Misuses())
		assert.NoError(t, n.server.engine.Close(context.Background()))
	})
	return n
}

func (n *network) Connect(name, resource string) pushtest.Device {
	id := push.SessionID{Account: name + "@example.com", ID: rand.Text()}
	d := &device{network: n, session: &session{id: id, jid: id.Account + "/" + resource}}
	n.server.bound(n.t.Context(), d.session)
	n.devices = append(n.devices, d)
	return d
}

// received returns the h of a client that has received all its stanzas.
func (d *device) received() uint32 { return d.session.acked + uint32(len(d.session.unacked)) }

func (n *network) Resume(of pushtest.Device) {
	d := of.(*device)
	d.stalled = false
	require.NoError(n.t, n.server.resumed(n.t.Context(), d.session, d.received()))
}

// settle lets the devices acknowledge their stanzas.
func (n *network) settle() {
	for _, d := range n.devices {
		if !d.stalled {
			require.NoError(n.t, n.server.acknowledged(n.t.Context(), d.session, d.received()))
		}
	}
}

func (n *network) Route(xml []byte) {
	m := parse(rand.Text(), "", "", xml)
	if from, _, _ := strings.Cut(m.From, "/"); strings.HasSuffix(from, "@example.com") {
		n.server.sent(n.t.Context(), from, m)
	}
	if strings.HasSuffix(m.To, "@example.com") {
		var to []*session
		for _, d := range n.devices {
			if d.session.id.Account == m.To {
				to = append(to, d.session)
			}
		}
		n.server.message(n.t.Context(), m.To, m, to)
	}
	n.settle()
}

func (n *network) Say(name string, joined []pushtest.Device, xml []byte) {
	var in []*session
	for _, d := range n.devices {
		d.session.inRoom = slices.Contains(joined, pushtest.Device(d))
		if d.session.inRoom {
			in = append(in, d.session)
		}
	}
	m := parse(rand.Text(), "", "", withFrom(xml, "ball@rooms.example.com/Romeo"))
	n.server.roomMessage(n.t.Context(), name+"@example.com", m, in)
	n.settle()
}

func withFrom(xml []byte, from string) []byte {
	return bytes.Replace(xml, []byte(" "), []byte(` from="`+from+`" `), 1)
}

func (d *device) Send(xml []byte) {
	if bytes.HasPrefix(xml, []byte("<message")) {
		d.Route(withFrom(xml, d.session.jid))
		return
	}
	reply, err := d.server.clientIQ(d.t.Context(), d.session, xml)
	require.NoError(d.t, err)
	d.server.deliver(d.t.Context(), d.session, parse(rand.Text(), "", "", reply))
	d.settle()
}

func (d *device) Stall() { d.stalled = true }

func (d *device) Cut() {
	d.stalled = true
	d.server.connectionLost(d.t.Context(), d.session)
}

func (d *device) Close() {
	d.devices = slices.DeleteFunc(d.devices, func(o *device) bool { return o == d })
	d.server.ended(d.t.Context(), d.session)
}

func TestIntegration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tb := testenv.WithoutHints(t)
		pushtest.Integration(tb, func(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
			return newNetwork(t, service)
		})
	})
}

func TestLogsMistakes(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) {
		var s server
		route := func(context.Context, string, []byte) error { return nil }
		require.NoError(t, s.start(push.NewMemoryStore(), route))
		defer s.engine.Close(t.Context())
		unbound := &session{id: push.SessionID{Account: juliet, ID: "1"}}
		_, err := s.clientIQ(t.Context(), unbound, []byte(enable))
		require.NoError(t, err)
		s.connectionLost(t.Context(), unbound)
	})
	assert.Contains(t, logged.String(), "before the client can enable push", "Answer.Err")
	assert.Contains(t, logged.String(), "hibernation-start: no open session", "Decision.Detail")
	assert.Contains(t, logged.String(), "an event seems to be wrong", "Config.Logger")
}

// The old connection of a resumed session ends, and the server reports that.
func TestStrictNamesTheOldConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStory(t)
		s.phone.resume()
		s.server.raise(s.ctx, push.HibernationStart{Session: s.phone.byHand.id})
		s.romeoWrites()
		s.wait(time.Minute)
		s.phone.cut()
		misuses := s.server.engine.Misuses()
		assert.Len(t, misuses, 2)
		for _, m := range misuses {
			assert.Contains(t, m.Last, "old connection", m.Kind)
		}
	})
}

// The Store is down, and the Engine has room for only one of two messages.
func TestRaisesAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc double.Publisher
		var down atomic.Bool
		engine, err := push.New(push.Config{
			Host: "example.com", Publisher: &svc, MaxDeferred: 1,
			Store: double.NewStore(double.Failing(&down)),
		})
		require.NoError(t, err)
		s := &server{engine: engine}
		key := push.Key{Service: "push.example.net", Node: "phone"}
		s.raise(t.Context(), push.PushEnable{Session: push.SessionID{Account: juliet}, Key: key})
		time.Sleep(time.Hour) // the account leaves memory
		down.Store(true)
		time.AfterFunc(2*time.Second, func() { down.Store(false) })
		for _, id := range []string{"1", "2"} {
			s.message(t.Context(), juliet, parse(id, "", "", []byte(message)), nil)
		}
		time.Sleep(time.Minute)
		assert.Equal(t, 2, svc.Accepted(juliet))
		assert.NoError(t, engine.Close(t.Context()))
	})
}

func TestCarbonCopyIsParsedAsItsMessage(t *testing.T) {
	m := chat(romeo, laptopJID, text)
	assert.Equal(t, m.parsed(), m.wrapped("received", `xmlns="urn:xmpp:carbons:2"`).parsed())
}

// The laptop's queue has an unarchived message, and the tablet's has its carbon
// copy and that of a sent message. Both sessions end. The phone has none.
func TestStoresQueue(t *testing.T) {
	const carbons = `xmlns="urn:xmpp:carbons:2"`
	m := chat(romeo, laptopJID, text)
	for name, c := range map[string]struct {
		laptopH, tabletH uint32
		stored           []string
		want             string // the phone's notifications
	}{
		"nobody acknowledges":     {stored: []string{m.xml}, want: "important at 0s"},
		"the laptop acknowledges": {laptopH: 1, want: silence},
		"the tablet acknowledges": {tabletH: 1, want: silence},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStory(t)
				s.phone.end()
				laptop := s.logIn("laptop").byHand
				tablet := s.logIn("tablet").byHand
				laptop.unreceived = make(map[string]push.Stanza)
				tablet.unreceived = laptop.unreceived

				s.server.track(laptop, parseWhole(m.id, []byte(m.xml)))
				s.server.deliver(s.ctx, laptop, m.parsed())
				s.server.deliver(s.ctx, tablet, m.wrapped("received", carbons).parsed())
				sent := chat(laptopJID, "nurse@example.net", text)
				s.server.deliver(s.ctx, tablet, sent.wrapped("sent", carbons).parsed())
				require.NoError(t, s.server.acknowledged(s.ctx, laptop, c.laptopH))
				require.NoError(t, s.server.acknowledged(s.ctx, tablet, c.tabletH))

				var stored []string
				store := func(m push.Stanza) { stored = append(stored, m.XML) }
				for _, session := range []*session{tablet, laptop} {
					s.server.ended(s.ctx, session)
					s.server.storeQueue(s.ctx, session, store)
				}
				time.Sleep(time.Minute)
				assert.Equal(t, c.stored, stored)
				assert.Equal(t, c.want, s.serverService.String())
				assert.Empty(t, laptop.unreceived)
			})
		})
	}
}

// Only the laptop's queue has an unarchived message when the server stops. The
// phone must ring, even if its session is the last to end.
func TestStoresQueuesAtStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStory(t)
		laptop := s.logIn("laptop").byHand
		laptop.unreceived = make(map[string]push.Stanza)
		m := chat(romeo, laptopJID, text).parsed()
		s.server.track(laptop, m)
		s.server.deliver(s.ctx, laptop, m)

		var stored []push.Stanza
		store := func(m push.Stanza) { stored = append(stored, m) }
		require.NoError(t, s.server.stop([]*session{laptop, s.phone.byHand}, store))
		assert.Equal(t, []push.Stanza{m}, stored)
		assert.Equal(t, "important at 0s", s.serverService.String())
	})
}
