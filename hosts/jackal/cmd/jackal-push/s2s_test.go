//go:build unix

package main

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	kitlog "github.com/go-kit/log"
	"github.com/ortuman/jackal/pkg/c2s"
	"github.com/ortuman/jackal/pkg/component/xep0114"
	"github.com/ortuman/jackal/pkg/host"
	jackalserver "github.com/ortuman/jackal/pkg/jackal"
	"github.com/ortuman/jackal/pkg/s2s"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// srv is a DNS server that only returns the ports of XMPP servers.
type srv struct {
	mu    sync.Mutex
	ports map[string]int
}

// resolve makes d the DNS server of this process until the end of the test.
func (d *srv) resolve(t *testing.T) {
	old := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = old })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string,
		string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go d.serve(theirs)
		return ours, nil
	}}
}

// serve answers requests in the format for TCP, in which the length precedes
// each message.
func (d *srv) serve(c net.Conn) {
	defer c.Close()
	for {
		var size [2]byte
		if _, err := io.ReadFull(c, size[:]); err != nil {
			return
		}
		query := make([]byte, binary.BigEndian.Uint16(size[:]))
		if _, err := io.ReadFull(c, query); err != nil {
			return
		}
		var m dnsmessage.Message
		if m.Unpack(query) != nil || len(m.Questions) != 1 {
			return
		}
		q := m.Questions[0]
		reply := dnsmessage.Message{
			ID: m.ID, Response: true, RCode: dnsmessage.RCodeNameError,
			Questions: m.Questions,
		}
		d.mu.Lock()
		port, ok := d.ports[q.Name.String()]
		d.mu.Unlock()
		if ok && q.Type == dnsmessage.TypeSRV {
			reply.RCode = dnsmessage.RCodeSuccess
			reply.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Type: q.Type, Class: q.Class},
				Body:   &dnsmessage.SRVResource{Target: dnsmessage.MustNewName("localhost."), Port: uint16(port)},
			}}
		}
		packed, err := reply.Pack()
		if err != nil {
			return
		}
		binary.BigEndian.PutUint16(size[:], uint16(len(packed)))
		if _, err := c.Write(append(size[:], packed...)); err != nil {
			return
		}
	}
}

// TestPublishToOtherServer sends a publish to another server, whose reply must
// count. The push service is an account there, for which that server returns
// service-unavailable. The publish for the second domain arrives only if it is
// sent from the first.
func TestPublishToOtherServer(t *testing.T) {
	testenv.Long(t)
	for _, domain := range []string{"localhost", secondDomain} {
		t.Run(domain, func(t *testing.T) { publishToOtherServer(t, domain) })
	}
}

// publishToOtherServer runs the test for an account of the given domain.
func publishToOtherServer(t *testing.T, domain string) {
	juliet := "juliet@" + domain
	dns := &srv{ports: make(map[string]int)}
	dns.resolve(t)
	listen := func(domain string) func(*jackalserver.Config) {
		port := freeport.Addr().Port
		dns.ports["_xmpp-server._tcp."+domain+"."] = port
		return func(c *jackalserver.Config) {
			c.S2S.Listeners = s2s.ListenersConfig{{
				BindAddr: "127.0.0.1", Port: port, ConnectTimeout: patience,
				KeepAliveTimeout: time.Hour, RequestTimeout: patience, MaxStanzaSize: 1 << 17,
			}}
			c.S2S.Out = s2s.OutConfig{
				DialbackSecret: "of " + domain, DialTimeout: patience, KeepAliveTimeout: time.Hour,
				RequestTimeout: patience, MaxStanzaSize: 1 << 17,
			}
		}
	}

	var other jackalserver.Config
	dir := t.TempDir()
	addUsers(t, dir)
	other.Hosts = host.Configs{{Domain: "shakespeare.example"}}
	other.Hosts[0].TLS.CertFile, other.Hosts[0].TLS.PrivateKeyFile = certFile, keyFile
	other.Storage = storageIn(dir)
	other.Admin.Disabled = true
	other.C2S.Listeners, other.Components.Listeners = c2s.ListenersConfig{},
		xep0114.ListenersConfig{}
	listen("shakespeare.example")(&other)
	otherPush := quick()
	otherPush.Push.Store = push.NewMemoryStore()
	b, err := newServer(other, otherPush, kitlog.NewNopLogger())
	require.NoError(t, err)
	require.NoError(t, b.Start(t.Context()))
	defer func() { require.NoError(t, b.Stop(context.Background())) }()

	cfg := quick()
	replies := observeReplies(&cfg)
	dir = t.TempDir()
	addUsers(t, dir)
	ts := startWith(t, dir, cfg, func(c *jackalserver.Config) {
		addSecondDomain(c)
		listen("localhost")(c)
	})
	c := ts.login(juliet, nil)
	c.request(`<enable xmlns='urn:xmpp:push:0' jid='romeo@shakespeare.example' node='phone'/>`)
	c.Close()
	ts.decided("session-close", juliet)
	ts.login(romeo, nil).message(juliet, "hello")
	unavailable := push.Reply{Type: "cancel", Condition: "service-unavailable"}
	require.Equal(t, unavailable, nextReply(t, replies))
	// Otherwise, the server would repeat the publish until it is stopped.
	ts.login(juliet,
		nil).request(`<disable xmlns='urn:xmpp:push:0' jid='romeo@shakespeare.example'/>`)
}
