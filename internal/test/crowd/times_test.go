package crowd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/webpush"
)

// TestCrowdTimes measures each Publisher but pushlink, which has a test of the
// same name. docs/figures.md has the command.
func TestCrowdTimes(t *testing.T) {
	t.Run("Router", func(t *testing.T) { Measure(t, viaRouter, Enable, Limit) })
	t.Run("mellium", func(t *testing.T) { Measure(t, viaMellium, Enable, Limit) })
	t.Run("webpush", func(t *testing.T) { Measure(t, streams(1000).webPush, enableWebPush, Limit) })
	t.Run("ownapp", func(t *testing.T) { Measure(t, streams(1000).ownApp, Enable, Limit) })

	// RFC 9113 §6.5.2 recommends at least 100 streams. A crowd then has to wait
	// for further connections, which package http opens one after the other.
	longer := func(n int) time.Duration { return Limit(n) + 2*time.Second }
	few := streams(100)
	t.Run("webpush100", func(t *testing.T) { Measure(t, few.webPush, enableWebPush, longer) })
	t.Run("ownapp100", func(t *testing.T) { Measure(t, few.ownApp, Enable, longer) })

	t.Run("Router2", func(t *testing.T) { Measure(t, viaRouter, EnablePush2, LimitPush2) })
	t.Run("mellium2", func(t *testing.T) { Measure(t, viaMellium, EnablePush2, LimitPush2) })
}

// TestStreamTimes is like TestCrowdTimes, for steady streams.
func TestStreamTimes(t *testing.T) {
	t.Run("Router", func(t *testing.T) { MeasureStreams(t, viaRouter, Enable, Wide) })
	t.Run("mellium", func(t *testing.T) { MeasureStreams(t, viaMellium, Enable, Narrow) })
	t.Run("ownapp", func(t *testing.T) { MeasureStreams(t, streams(1000).ownApp, Enable, Narrow) })
	few := streams(100)
	t.Run("webpush100", func(t *testing.T) { MeasureStreams(t, few.webPush, enableWebPush, Narrow) })
	t.Run("ownapp100", func(t *testing.T) { MeasureStreams(t, few.ownApp, Enable, Narrow) })
}

func configOf(p push.Publisher) push.Config {
	return push.Config{Host: Domain, Store: push.NewMemoryStore(), Publisher: p}
}

func newHost(t *testing.T, p push.Publisher) *pushhost.Host {
	h, _, err := pushhost.New(configOf(p), push.New)
	require.NoError(t, err)
	return h
}

func viaRouter(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host {
	return new(world).setup(t, p, trip)
}

func viaMellium(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host {
	return newHost(t, melliumPublisher(t, p, trip, func() bool { return false }))
}

// melliumPublisher returns a Publisher with a stream to a push service. The
// stream loses the stanzas that arrive while isDead returns true.
func melliumPublisher(
	t *testing.T, p *Phones, trip time.Duration, isDead func() bool,
) push.Publisher {
	near, far := slowPipe(trip)
	skipLogin := func(_ context.Context, in, out *stream.Info, _ *xmpp.Session, _ any) (
		xmpp.SessionState, io.ReadWriter, any, error,
	) {
		in.XMLNS = stanza.NSServer
		out.XMLNS = stanza.NSServer
		return xmpp.Ready | xmpp.Authn | xmpp.Secure, nil, nil, nil
	}
	session, err := xmpp.NewSession(t.Context(),
		jid.MustParse(Service), jid.MustParse(Domain), near, 0, skipLogin)
	require.NoError(t, err)
	go func() { _ = session.Serve(nil) }()
	go func() {
		for d := xml.NewDecoder(far); ; {
			var st struct {
				XMLName xml.Name
				ID      string `xml:"id,attr"`
				Content []byte `xml:",innerxml"`
			}
			if d.Decode(&st) != nil {
				return
			}
			if isDead() {
				continue
			}
			if phone, ok := PhoneIn(st.Content); ok {
				p.Ring(phone, time.Now())
			}
			if st.XMLName.Local == "iq" {
				fmt.Fprintf(far, `<iq xmlns="jabber:server" type="result" id=%q from=%q to=%q/>`,
					st.ID, Service, Domain)
			}
		}
	}()
	t.Cleanup(func() {
		_ = near.Close()
		_ = far.Close()
		time.Sleep(time.Minute)
	})
	return mellium.Publisher{Session: session}
}

// TestMelliumDeadLink is like TestPush2DeadLink, for package mellium.
func TestMelliumDeadLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 200
		p := new(Phones)
		dies := time.Now().Add(10*time.Minute + trip) // after Start, and the first pings
		isDead := func() bool { return time.Since(dies) > 0 && time.Since(dies) < 10*time.Second }
		p.Start(t, newHost(t, melliumPublisher(t, p, trip, isDead)), n, EnablePush2)
		began := p.Announce(n)
		time.Sleep(time.Hour)
		got := p.Tally(n, began)
		assert.Zero(t, got.Silent+got.Twice)
		assert.Greater(t, got.Last, 10*time.Second)
	})
}

const vendorName = "vendor.example.org"

var browser = sync.OnceValue(device.New)

func enableWebPush(phone int) string {
	return fmt.Sprintf(`<push xmlns="p1:push"><body send="all" groupchat="true" from="name"/>
		<offline>true</offline><notification><type>webpush</type><id>https://%s/%s#%s#%s</id>
		</notification><appid>example.com</appid></push>`,
		vendorName, Token(phone), browser().Public(), browser().Auth())
}

// streams is the number of requests that a vendor allows on one connection.
type streams int

func (s streams) webPush(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host {
	v := startVendor(t, p, trip, s)
	key, err := webpush.GenerateKey()
	require.NoError(t, err)
	loopback := netip.MustParsePrefix("127.0.0.1/32")
	publisher, err := webpush.New(webpush.Config{
		Next: new(push.Router), Key: key, Contact: "mailto:admin@example.org",
		Roots: v.roots, Networks: []netip.Prefix{loopback},
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{loopback.Addr()}, nil
		},
		Dial: func(context.Context, netip.AddrPort) (net.Conn, error) { return v.dial() },
	})
	require.NoError(t, err)
	return newHost(t, publisher)
}

func (s streams) ownApp(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host {
	v := startVendor(t, p, trip, s)
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: v.roots},
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return v.dial() },
	}
	app := ownapp.App{
		Service: Service, URL: "https://" + vendorName + "/v1/projects/p/messages:send",
		AccessToken: func(context.Context) (string, error) { return "made-up", nil },
	}
	cfg := ownapp.Config{
		FCM: []ownapp.App{app}, Client: &http.Client{Transport: transport}, SharedTokens: true,
	}
	engine := configOf(nil)
	engine.Policy.CarryStanzas = true
	h, _, _, err := ownapp.Start(cfg, engine, push.New)
	require.NoError(t, err)
	return h
}

// A vendor is a server of HTTP/2 in memory, which lets the phones ring. It is
// its own net.Listener.
type vendor struct {
	trip   time.Duration
	roots  *x509.CertPool
	conns  chan net.Conn
	closed chan struct{}
}

func startVendor(t *testing.T, p *Phones, trip time.Duration, s streams) *vendor {
	certificate := double.Certificate(vendorName)
	roots := x509.NewCertPool()
	roots.AddCert(certificate.Leaf)
	v := &vendor{trip, roots, make(chan net.Conn), make(chan struct{})}
	server := &http.Server{
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{certificate}},
		HTTP2:     &http.HTTP2Config{MaxConcurrentStreams: int(s)},
		Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if phone, ok := PhoneIn(append([]byte(r.URL.Path), body...)); ok {
				p.Ring(phone, time.Now())
			}
		}),
	}
	go func() { _ = server.ServeTLS(v, "", "") }()
	t.Cleanup(func() {
		_ = server.Close()
		time.Sleep(time.Minute)
	})
	return v
}

// dial takes a round trip, as TCP does.
func (v *vendor) dial() (net.Conn, error) {
	time.Sleep(v.trip)
	near, far := slowPipe(v.trip)
	v.conns <- far
	return near, nil
}

func (v *vendor) Accept() (net.Conn, error) {
	select {
	case c := <-v.conns:
		return c, nil
	case <-v.closed:
		return nil, net.ErrClosed
	}
}

func (v *vendor) Close() error {
	close(v.closed)
	return nil
}

func (v *vendor) Addr() net.Addr { return new(net.TCPAddr) }

// slowPipe returns the ends of a connection with the given round trip.
func slowPipe(trip time.Duration) (near, far net.Conn) {
	near, nearInside := net.Pipe()
	far, farInside := net.Pipe()
	go delay(nearInside, farInside, trip/2)
	go delay(farInside, nearInside, trip/2)
	return near, far
}

// delay copies data after a while. Its buffer is large, because a writer that
// waits while it holds a mutex would stop the virtual time.
func delay(from, to net.Conn, d time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1<<13)
	defer close(chunks)
	go func() {
		defer to.Close()
		for c := range chunks {
			if wait := time.Until(c.due); wait > 0 {
				time.Sleep(wait)
			}
			_, _ = to.Write(c.data)
		}
	}()
	for buffer := make([]byte, 16<<10); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{append([]byte(nil), buffer[:n]...), time.Now().Add(d)}
	}
}
