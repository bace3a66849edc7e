package leaks

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// This file contains the Publishers that write to an XML stream, and the push
// service at its other end. Only the streams of pushlink use sockets, on the
// loopback interface.

const (
	nsErrors = "urn:ietf:params:xml:ns:xmpp-stanzas"

	streamHeader = `<stream:stream xmlns="jabber:server" xmlns:db="jabber:server:dialback" ` +
		`xmlns:stream="http://etherx.jabber.org/streams" version="1.0" id="s" ` +
		`from="push.example.net" to="example.com">`
	streamError = `<stream:error><policy-violation xmlns="urn:ietf:params:xml:ns:xmpp-streams"/>` +
		`<text xmlns="urn:ietf:params:xml:ns:xmpp-streams">%s</text></stream:error>`
)

// answerStream answers the publishes in a stream, until that ends.
func (s *services) answerStream(in *xml.Decoder, out io.Writer) {
	for {
		var iq struct {
			ID      string `xml:"id,attr"`
			Content []byte `xml:",innerxml"`
		}
		if in.Decode(&iq) != nil {
			return
		}
		fmt.Fprintf(&s.requests, "%s\n", iq.Content)
		const start = `<iq xmlns="jabber:server" from="push.example.net" to="example.com" id=%q `
		const refusal = `type="error">%s<error type="wait">` +
			`<resource-constraint xmlns="` + nsErrors + `"/>` +
			`<text xmlns="` + nsErrors + `">%s</text></error></iq>`
		switch {
		case bytes.HasPrefix(iq.Content, []byte("<ping")):
			fmt.Fprintf(out, start+`type="result"/>`, iq.ID)
		case s.endStream.Load():
			fmt.Fprintf(out, streamError, quote(iq.Content))
		case s.fail.Load():
			fmt.Fprintf(out, start+refusal, iq.ID, iq.Content, quote(iq.Content))
		default:
			fmt.Fprintf(out, start+`type="result"/>`, iq.ID)
		}
	}
}

// melliumPublisher returns a Publisher whose stream is in memory.
func (s *services) melliumPublisher(t *testing.T) push.Publisher {
	near, far := net.Pipe()
	t.Cleanup(func() { _ = near.Close() })
	skipLogin := func(_ context.Context, in, out *stream.Info, _ *xmpp.Session, _ any) (
		xmpp.SessionState, io.ReadWriter, any, error) {
		in.XMLNS = stanza.NSServer
		out.XMLNS = stanza.NSServer
		return xmpp.Ready | xmpp.Authn | xmpp.Secure, nil, nil, nil
	}
	session, err := xmpp.NewSession(t.Context(),
		jid.MustParse("push.example.net"), jid.MustParse("example.com"), near, 0, skipLogin)
	require.NoError(t, err)
	go func() { _ = session.Serve(nil) }()
	go s.answerStream(xml.NewDecoder(far), far)
	return mellium.Publisher{Session: session, Host: "example.com"}
}

// link returns a Link to a push service. Each of them has a port.
func (s *services) link(t *testing.T, log *double.Log) *pushlink.Link {
	certificate := double.Certificate("example.com", "push.example.net")
	roots := x509.NewCertPool()
	roots.AddCert(certificate.Leaf)
	config := &tls.Config{
		Certificates: []tls.Certificate{certificate}, RootCAs: roots, ServerName: "example.com",
	}
	home, service := listen(t), listen(t)
	link, err := pushlink.New(pushlink.Config{
		Domain: "example.com", Roots: roots, Logger: debugLogger(log),
		Certificate: func() (*tls.Certificate, error) { return &certificate, nil },
		Networks:    []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
		Resolver:    resolverFor(service.Addr().(*net.TCPAddr).AddrPort()),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = link.Close() })
	go func() { _ = link.Serve(home) }()
	go func() {
		for conn, err := service.Accept(); err == nil; conn, err = service.Accept() {
			go s.serveLink(tls.Server(conn, config), home.Addr(), config)
		}
	}()
	return link
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// serveLink accepts the login of a Link, and replies over a connection to home.
func (s *services) serveLink(conn net.Conn, home net.Addr, config *tls.Config) {
	defer conn.Close()
	back, err := tls.Dial("tcp", home.String(), config)
	if err != nil {
		return
	}
	defer back.Close()
	const dialback = `<db:result from="push.example.net" to="example.com"`
	fmt.Fprint(back, streamHeader, dialback, `>key</db:result>`)
	const features = `<stream:features><dialback xmlns="urn:xmpp:features:dialback"/>` +
		`</stream:features>`
	fmt.Fprint(conn, streamHeader, features, dialback, ` type="valid"/>`)
	in := xml.NewDecoder(conn)
	for { // until the end of the Link's db:result
		token, err := in.Token()
		if _, isEnd := token.(xml.EndElement); isEnd || err != nil {
			break
		}
	}
	// A stream error ends both streams. The Link ignores a reply on its own.
	s.answerStream(in, io.MultiWriter(back, conn))
}

// resolverFor returns a Resolver in memory. All names lead to direct TLS at a.
func resolverFor(a netip.AddrPort) *net.Resolver {
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerDNS(server, a)
		return client, nil
	}
	return &net.Resolver{PreferGo: true, Dial: dial}
}

// answerDNS answers one query. A length precedes each message (RFC 1035 §4.2.2).
func answerDNS(conn net.Conn, a netip.AddrPort) {
	defer conn.Close()
	query := make([]byte, 1500)
	n, err := conn.Read(query)
	var m dnsmessage.Message
	if err != nil || m.Unpack(query[2:n]) != nil {
		return
	}
	q := m.Questions[0]
	header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
	if q.Type == dnsmessage.TypeA {
		body := &dnsmessage.AResource{A: a.Addr().As4()}
		m.Answers = []dnsmessage.Resource{{Header: header, Body: body}}
	} else if strings.HasPrefix(q.Name.String(), "_xmpps-server.") {
		target := dnsmessage.MustNewName("push.example.net.")
		body := &dnsmessage.SRVResource{Target: target, Port: a.Port()}
		m.Answers = []dnsmessage.Resource{{Header: header, Body: body}}
	}
	m.Response = true
	m.Authoritative = true
	reply, _ := m.Pack() // without a reply, the story fails
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
}

// playOverLink sends the code through a Link, in real time. The push service
// accepts the first publish, refuses the second, and ends its streams at the
// third.
func playOverLink(t *testing.T) places {
	var log double.Log
	var vendors services
	link := vendors.link(t, &log)
	host, _, err := pushhost.New(push.Config{
		Host: "example.com", Store: push.NewMemoryStore(), Logger: debugLogger(&log),
		Publisher: vendors.notingErrors(link),
	}, push.New)
	require.NoError(t, err)
	await := func(text string) {
		isLogged := func() bool { return strings.Contains(log.String(), text) }
		require.Eventually(t, isLogged, time.Minute, 10*time.Millisecond, "%s in %s", text, &log)
	}
	phone := sleepingPhone(t, host, apps[0])
	body := "<body>" + textWith(code) + "</body>"
	send(host, phone, "chat", sender+"@example.net/bot", "1", body)
	await("publish accepted")
	vendors.fail.Store(true)
	send(host, phone, "chat", sender+"@example.net/bot", "2", body)
	await("resource-constraint")
	vendors.endStream.Store(true)
	send(host, phone, "chat", sender+"@example.net/a", "3",
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c"/>`) // a call does not wait
	await("incoming stream has ended")
	await("outgoing stream has ended")
	await("the stream ended before the reply")

	ctx, cancel := context.WithTimeout(t.Context(), time.Second/4)
	defer cancel()
	fmt.Fprintln(&vendors.errors, host.Close(ctx))
	require.NoError(t, link.Close())
	return places{
		inRequests: []byte(vendors.requests.String()),
		inLog:      []byte(log.String()),
		inErrors:   []byte(vendors.errors.String()),
	}
}
