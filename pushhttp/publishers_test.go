package pushhttp

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"html"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushlink"
	"github.com/xmpp-push/push/webpush"
)

// This file tests what the pages say about the errors of the real Publishers.
// Their services run on this machine, in real time.

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// handle is like raise, in real time.
func (s *scene) handle(ev push.Event) {
	_, err := s.Handle(s.t.Context(), ev)
	require.NoError(s.t, err)
}

// failedTry sends Juliet a message, and waits until the pages show that the
// notification for her only device has failed. It checks that they name the
// error, and returns the error's text, on which they must agree.
func (s *scene) failedTry(name string) (said string) {
	s.t.Helper()
	s.handle(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
	var user struct{ Devices []Device }
	s.data(userPage, &user)
	service := serviceLink(user.Devices[0].Service).To
	require.EventuallyWithT(s.t, func(t *assert.CollectT) { // a further try can be in flight
		var texts []string
		for _, path := range []string{userPage, "story?stanza=m1&jid=" + juliet, service} {
			quotes := anyQuote.FindAllStringSubmatch(s.get(path).Body.String(), -1)
			require.Len(t, quotes, 1, path)
			texts = append(texts, html.UnescapeString(quotes[0][1]))
			assert.NotContains(t, s.says(path), text, path)
		}
		require.Len(t, slices.Compact(texts), 1)
		assert.Contains(t, s.says(service), name)
		said = texts[0]
	}, time.Minute, 10*time.Millisecond)
	return said
}

// startVendor starts a service that answers each request in the same way.
func startVendor(t *testing.T, status int, body string) *httptest.Server {
	v := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	v.EnableHTTP2 = true
	v.Config.ErrorLog = log.New(io.Discard, "", 0) // some clients refuse its certificate
	v.StartTLS()
	t.Cleanup(v.Close)
	return v
}

// A vendorCase is an answer of a vendor, and what the pages make of it.
type vendorCase struct {
	status     int // zero if the vendor is not running
	body       string
	name, said string
	isDisabled bool
}

func (c vendorCase) check(s *scene, vendor *httptest.Server) {
	if c.status == 0 {
		vendor.Close()
	}
	assert.Contains(s.t, s.failedTry(c.name), c.said)
	assert.Equal(s.t, c.isDisabled, strings.Contains(s.says(userPage), "disabled since"))
}

func TestErrorsOfWebPush(t *testing.T) {
	for _, c := range []vendorCase{
		{http.StatusGone, "no such subscription", "cancel/gone", "no such subscription", true},
		{http.StatusForbidden, "BadJwtToken", "wait/not-authorized", "BadJwtToken", false},
		{name: notReached, said: "refused"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			vendor := startVendor(t, c.status, c.body)
			key, err := webpush.GenerateKey()
			require.NoError(t, err)
			roots := x509.NewCertPool()
			roots.AddCert(vendor.Certificate())
			publisher, err := webpush.New(webpush.Config{
				Next: failWith(nil), Key: key, Contact: "mailto:admin@example.org", Roots: roots,
				Services: []string{vendor.Listener.Addr().String()}, Networks: loopback,
			})
			require.NoError(t, err)
			s := startWith(t, push.Config{Publisher: publisher})
			defer s.stop()
			browser := device.New()
			s.handle(push.SessionOpen{Session: onPhone, JID: juliet + "/browser"})
			iq := fmt.Appendf(nil, `<iq type="set" id="1"><push xmlns="p1:push"><notification>
				<type>webpush</type><id>%s/%s#%s#%s</id></notification></push></iq>`,
				vendor.URL, appleToken, browser.Public(), browser.Auth())
			request, err := publisher.ParseRequest(onPhone, iq)
			require.NoError(t, err)
			reply := request.Answer(t.Context(), s.Engine)
			require.Contains(t, string(reply.AppendXML(nil)), "result")
			s.handle(push.SessionClose{Session: onPhone})

			c.check(s, vendor)
			assert.NotContains(t, s.says(userPage), appleToken, "the endpoint is a secret")
		})
	}
}

func TestErrorsOfOwnApp(t *testing.T) {
	for _, c := range []vendorCase{
		{
			http.StatusGone, `{"reason": "Unregistered"}`,
			"cancel/item-not-found", "Unregistered", true,
		},
		{
			http.StatusForbidden, `{"reason": "InvalidProviderToken"}`,
			"wait/not-authorized", "InvalidProviderToken", false,
		},
		{name: notReached, said: "refused"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			vendor := startVendor(t, c.status, c.body)
			app := ownapp.App{
				Service: "apns.example.com", URL: vendor.URL, BundleID: "com.example.chat",
				AccessToken: func(context.Context) (string, error) { return "made-up-key", nil },
			}
			store := push.NewMemoryStore()
			var s *scene
			host, _, devices, err := ownapp.Start(
				ownapp.Config{
					APNs: []ownapp.App{app}, Holders: store.Holders, Client: vendor.Client(),
				},
				push.Config{
					Host: "example.com", Store: store,
					Policy: push.Policy{CarryStanzas: true, IncludeBody: true},
				},
				func(cfg push.Config) (*push.Engine, error) {
					s = startWith(t, cfg)
					return s.Engine, nil
				})
			require.NoError(t, err)
			defer host.Close(t.Context())
			defer s.stop()
			tokens := ownapp.Tokens{Service: app.Service, Token: appleToken}
			require.NoError(t, devices.Register(t.Context(), juliet, "iphone", tokens))

			c.check(s, vendor)
			assert.NotContains(t, s.says(userPage), "made-up-key")
		})
	}
}

// The pages must show the Link's whole diagnosis, whatever its words are.
func TestErrorsOfLink(t *testing.T) {
	for _, name := range []string{"no DNS record", "not running", "no XMPP server"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			service := startVendor(t, 0, "") // the Link gets no further than TLS
			port := netip.MustParseAddrPort(service.Listener.Addr().String()).Port()
			switch name {
			case "no DNS record":
				port = 0
			case "not running":
				service.Close()
			}
			cert := double.Certificate("example.com")
			link, err := pushlink.New(pushlink.Config{
				Domain:      "example.com",
				Certificate: func() (*tls.Certificate, error) { return &cert, nil },
				Resolver:    resolverFor(port),
				Networks:    loopback,
				Roots:       x509.NewCertPool(),
			})
			require.NoError(t, err)
			defer link.Close()
			errs := make(chan error, 100)
			s := startOn(t, nil, func(ctx context.Context, n *push.Notification) error {
				err := link.Publish(ctx, n)
				errs <- err
				return err
			})
			defer s.stop()
			s.handle(push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})

			said := s.failedTry(notReached)
			diagnosis := (<-errs).Error()
			assert.True(t, strings.HasSuffix(diagnosis, said), "%s\n%s", diagnosis, said)
			assert.Contains(t, s.says(""), "has not been reached")
			assert.Contains(t, s.says(""), said)
		})
	}
}

// resolverFor returns a resolver that asks no server. It leads direct TLS
// (XEP-0368) to a port of this machine. If port is zero, it knows no name.
func resolverFor(port uint16) *net.Resolver {
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			query := make([]byte, 1024)
			if n, err := server.Read(query); err == nil {
				reply := dnsReply(query[2:n], port) // each message follows its length
				length := binary.BigEndian.AppendUint16(nil, uint16(len(reply)))
				server.Write(append(length, reply...))
			}
		}()
		return client, nil
	}
	return &net.Resolver{PreferGo: true, Dial: dial}
}

// dnsReply answers a query for resolverFor (RFC 1035 §4.1).
func dnsReply(query []byte, port uint16) []byte {
	const host = "\x04host\x04test\x00"
	name, rest, _ := strings.Cut(string(query[12:]), "\x00")
	kind := rest[:4] // the type and the class
	var data string
	switch {
	case port == 0:
	case strings.Contains(name, "_xmpps-server"):
		data = "\x00\x00\x00\x00" + string(binary.BigEndian.AppendUint16(nil, port)) + host
	case name+"\x00" == host && kind == "\x00\x01\x00\x01":
		data = "\x7f\x00\x00\x01"
	}
	reply := append(query[:2:2], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0)
	reply = append(reply, name+"\x00"+kind...)
	if data == "" {
		return reply
	}
	reply[7] = 1 // the number of answers
	reply = append(reply, "\xc0\x0c"+kind+"\x00\x00\x00\x3c"...)
	reply = binary.BigEndian.AppendUint16(reply, uint16(len(data)))
	return append(reply, data...)
}
