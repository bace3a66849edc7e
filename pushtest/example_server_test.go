package pushtest_test

import (
	"context"
	"encoding/xml"
	"errors"
	"log"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"mellium.im/sasl"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/disco"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/ping"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// This file contains the server of ExampleClients. It writes only with
// Session.Sender, and drops a client that does not answer a ping.

// exampleTest has the methods of a test that Clients calls.
type exampleTest struct{ testing.TB }

func (exampleTest) Cleanup(func())                    {}
func (exampleTest) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

// server accepts any password. It only pretends to store messages offline.
type server struct {
	host    *pushhost.Host
	streams sync.Map // from *xmpp.Session to the client's bare JID
}

func newServer(publisher push.Publisher) *server {
	host, _, err := pushhost.New(push.Config{
		Host:      pushtest.Host,
		Store:     push.NewMemoryStore(),
		Publisher: publisher,
	}, push.New)
	if err != nil {
		log.Fatal(err)
	}
	return &server{host: host}
}

func (s *server) close() { s.host.Close(context.Background()) }

func (s *server) serve(conn net.Conn) {
	defer conn.Close()
	stream, addr, err := logIn(conn)
	if err != nil {
		return
	}
	c := &mellium.Session{Stream: stream, JID: addr}
	c.Push = s.host.Open(pushhost.Client{JID: addr.String()})
	defer c.Push.Close()
	stream = c.Sender()
	s.streams.Store(stream, addr.Bare().String())
	defer s.streams.Delete(stream)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go keepAlive(ctx, stream, addr)

	own := mux.New(stanza.NSClient, disco.Handle(), mellium.Features(push.Offer{Presence: true}))
	c.Serve(xmpp.HandlerFunc(func(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
		if start.Name.Local == "message" {
			return s.route(t, start)
		}
		return own.HandleXMPP(t, start)
	}))
}

func logIn(conn net.Conn) (stream *xmpp.Session, addr jid.JID, err error) {
	var account []byte
	authenticate := func(n *sasl.Negotiator) bool {
		account, _, _ = n.Credentials()
		return true
	}
	bind := func(_ jid.JID, resource string) (full jid.JID, err error) {
		addr, err = jid.New(string(account), pushtest.Host, resource)
		return addr, err
	}
	negotiator := xmpp.NewNegotiator(func(*xmpp.Session, *xmpp.StreamConfig) xmpp.StreamConfig {
		return xmpp.StreamConfig{Features: []xmpp.StreamFeature{
			xmpp.SASLServer(authenticate, sasl.Plain), xmpp.BindCustom(bind),
		}}
	})
	stream, err = xmpp.ReceiveSession(context.Background(), conn, xmpp.Secure, negotiator)
	return stream, addr, err
}

// keepAlive pings so often that each scenario of Integration meets a ping.
func keepAlive(ctx context.Context, stream *xmpp.Session, addr jid.JID) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := ping.Send(limited, stream, addr)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			stream.Conn().Close()
		}
	}
}

func (s *server) route(t xml.TokenReader, start *xml.StartElement) error {
	header, err := stanza.NewMessage(*start)
	if err != nil {
		return err
	}
	message, err := mellium.Read(t, start)
	if err != nil {
		return err
	}
	s.host.Message(header.From.String(), "", message)
	account := header.To.Bare().String()
	message = mellium.AddStanzaID(message, header.To, "")
	s.host.Message(account, "", message)
	delivered := false
	for stream, owner := range s.streams.Range {
		if owner != account {
			continue
		}
		if stream.(*xmpp.Session).Send(context.Background(), message.TokenReader()) == nil {
			delivered = true
		}
	}
	if !delivered {
		s.host.Offline(account, message)
	}
	return nil
}

// This is the code in the comment of Integration.
func TestClientsOfAServerThatPings(t *testing.T) {
	start := func(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
		router := new(push.Router)
		router.Send = func(_ context.Context, _ string, iq []byte) error {
			for _, reply := range service(iq) {
				_, err := router.HandleReply(reply)
				assert.NoError(t, err)
			}
			return nil
		}
		s := newServer(router)
		t.Cleanup(s.close)
		dial := func() (net.Conn, error) {
			near, far := net.Pipe()
			go s.serve(far)
			return near, nil
		}
		return pushtest.Clients(t, pushtest.ClientConfig{
			Dial: dial, VirtualTime: true, FailOnHints: true,
		})
	}
	synctest.Test(t, func(t *testing.T) { pushtest.Integration(t, start) })
}
