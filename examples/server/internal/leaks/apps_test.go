package leaks

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/token"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/webpush"
)

// This file contains the apps, their Publishers, and stand-ins for their push
// services. Nothing here opens a socket.

// An app is a kind of client.
type app struct {
	name    string
	enable  string // the payload of its request, unless it is an own app
	service string
	hasKeys bool // its publishes are encrypted

	isBrowser, isOwn, isApple, usesMellium bool
}

const enableStart = `<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="` +
	deviceToken + `"><x xmlns="jabber:x:data" type="submit">` +
	`<field var="secret"><value>` + secret + `</value></field></x>`

var browser = device.New()

var apps = []*app{
	{name: "XEP-0357", enable: enableStart + `</enable>`},
	{name: "mellium", enable: enableStart + `</enable>`, usesMellium: true},
	{name: "Tigase", hasKeys: true, enable: enableStart +
		`<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">MDEyMzQ1Njc4OWFiY2RlZg==` +
		`</encrypt></enable>`},
	{name: "browser", hasKeys: true, isBrowser: true, enable: `<push xmlns="p1:push">` +
		`<notification><type>webpush</type><id>https://web.example.net/` + secret +
		"#" + browser.Public() + "#" + browser.Auth() + `</id></notification></push>`},
	{name: "APNs", isOwn: true, isApple: true, service: "apns.example.com"},
	{name: "FCM", isOwn: true, service: "fcm.example.com"},
}

// nameInLog returns how the log names the app's device.
func (a *app) nameInLog() string {
	if a.isBrowser {
		return push.Push2Node + "phone"
	}
	return token.Short(deviceToken)
}

// services stands for all push services. They accept each request until they
// fail. Then their errors quote the request.
type services struct {
	requests  double.Log
	errors    double.Log // that the Publishers have returned
	fail      atomic.Bool
	endStream atomic.Bool // an XML stream fails as a whole
}

// notingErrors returns a Publisher that calls p, and notes its errors.
func (s *services) notingErrors(p push.Publisher) push.Publisher {
	return push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
		err := p.Publish(ctx, n)
		if err != nil {
			fmt.Fprintln(&s.errors, err)
		}
		return err
	})
}

// start starts a Host that can notify the app. It sets only what that requires.
// The function register registers an own app, and does nothing for the others.
func (s *services) start(t *testing.T, a *app, cfg push.Config) (
	host *pushhost.Host, engine *push.Engine, register func()) {
	if !a.isOwn {
		cfg.Publisher = s.publisherFor(t, a)
		host, engine, err := pushhost.New(cfg, push.New)
		require.NoError(t, err)
		return host, engine, func() {}
	}
	key := func(context.Context) (string, error) { return "key", nil }
	cfg.Policy.CarryStanzas = true
	host, engine, devices, err := ownapp.Start(ownapp.Config{
		FCM: []ownapp.App{{
			Service: "fcm.example.com", URL: "https://fcm.invalid", AccessToken: key,
		}},
		APNs: []ownapp.App{{
			Service: "apns.example.com", URL: "https://apns.invalid", AccessToken: key,
			BundleID: "com.example.chat",
		}},
		Holders: cfg.Store.(*push.MemoryStore).Holders,
		Client:  &http.Client{Transport: s},
	}, cfg, push.New)
	require.NoError(t, err)
	return host, engine, func() {
		tokens := ownapp.Tokens{Service: a.service, Token: deviceToken, VoIP: secret}
		require.NoError(t, devices.Register(t.Context(), juliet, "/phone", tokens))
	}
}

// publisherFor returns the Publisher for an app that enables push over XMPP.
func (s *services) publisherFor(t *testing.T, a *app) push.Publisher {
	if a.usesMellium {
		return s.notingErrors(s.melliumPublisher(t))
	}
	web := s.webPublisher(t)
	return parsingPublisher{s.notingErrors(web), web}
}

// A parsingPublisher lets package webpush read the requests of clients.
type parsingPublisher struct {
	push.Publisher
	web *webpush.Publisher
}

func (p parsingPublisher) ParseRequest(id push.SessionID, data []byte) (*push.Request, error) {
	return p.web.ParseRequest(id, data)
}

// router returns the Publisher for a server that routes stanzas itself.
func (s *services) router() push.Publisher {
	r := &push.Router{Host: "example.com"}
	r.Send = func(_ context.Context, to string, iq []byte) error {
		st, err := push.ParseStanza("", iq)
		if err != nil {
			return err
		}
		fmt.Fprintln(&s.requests, strings.Replace(string(iq), st.MessageID, "", 1)) // a random ID
		var reply *push.ReplyError
		if s.fail.Load() {
			reply = &push.ReplyError{Type: "wait", Condition: "resource-constraint", Text: quote(iq)}
		}
		r.Reply(to, st.MessageID, reply)
		return nil
	}
	return r
}

// quote returns the text of an error with the token and the secret of a request.
func quote(request []byte) string {
	text := "cannot notify"
	for _, value := range []string{deviceToken, secret} {
		if strings.Contains(string(request), value) {
			text += " " + value
		}
	}
	return text
}

// webPublisher returns the Publisher for browsers, in front of the router.
func (s *services) webPublisher(t *testing.T) *webpush.Publisher {
	key, err := webpush.GenerateKey()
	require.NoError(t, err)
	certificate := double.Certificate("web.example.net")
	roots := x509.NewCertPool()
	roots.AddCert(certificate.Leaf)
	p, err := webpush.New(webpush.Config{
		Next: s.router(), Key: key, Contact: "mailto:admin@example.org", Roots: roots,
		Networks: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		},
		Dial: func(context.Context, netip.AddrPort) (net.Conn, error) {
			client, server := net.Pipe()
			config := &tls.Config{
				Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true,
			}
			go s.serve(tls.Server(server, config))
			return client, nil
		},
	})
	require.NoError(t, err)
	t.Cleanup(p.Close)
	return p
}

// serve answers the requests on a connection.
func (s *services) serve(conn net.Conn) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	for {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		response, err := s.RoundTrip(r)
		if err != nil || response.Write(conn) != nil {
			return
		}
	}
}

// RoundTrip answers a request to a vendor or to a browser's push service.
func (s *services) RoundTrip(r *http.Request) (*http.Response, error) {
	request, err := httputil.DumpRequest(r, true)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(&s.requests, "%s\n", request)
	response := &http.Response{StatusCode: http.StatusOK, ProtoMajor: 1, ProtoMinor: 1}
	if s.fail.Load() {
		const format = `{"reason": %q, "error": {"message": %[1]q}}`
		body := fmt.Sprintf(format, quote(request))
		response.StatusCode = http.StatusServiceUnavailable
		response.ContentLength = int64(len(body))
		response.Body = io.NopCloser(strings.NewReader(body))
	}
	return response, nil
}
