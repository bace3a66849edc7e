package webpush_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

// publish sends a notification to the endpoint that d has registered with p.
func publish(ctx context.Context, t testing.TB, p *webpush.Publisher, iq string) error {
	t.Helper()
	q, err := p.ParseRequest(phone, []byte(iq))
	require.NoError(t, err)
	require.Nil(t, q.Refusal)
	ev := q.Event.(push.PushEnable)
	return p.Publish(ctx, &push.Notification{
		Account: phone.Account, Service: ev.Service, Node: push.Push2Node + "x",
		Class: push.ClassImportant, Wishes: ev.Wishes, Options: ev.Options,
	})
}

// pipeNet is a network in memory with one push service, for tests in virtual
// time.
type pipeNet struct {
	accept chan net.Conn
	cert   tls.Certificate
	roots  *x509.CertPool
}

func newPipeNet() *pipeNet {
	s := httptest.NewTLSServer(nil) // only its certificate is used
	defer s.Close()
	n := &pipeNet{cert: s.TLS.Certificates[0], roots: x509.NewCertPool()}
	n.roots.AddCert(s.Certificate())
	return n
}

func (n *pipeNet) Accept() (net.Conn, error) {
	if c, ok := <-n.accept; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (n *pipeNet) Close() error   { return nil }
func (n *pipeNet) Addr() net.Addr { return &net.TCPAddr{} }

// serve replies with status 201 to every request until the test ends.
func (n *pipeNet) serve(t *testing.T) {
	n.handle(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })
}

func (n *pipeNet) handle(t *testing.T, handler http.HandlerFunc) {
	n.accept = make(chan net.Conn)
	s := &http.Server{
		Handler:   handler,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{n.cert}, NextProtos: []string{"h2"}},
	}
	go func() { _ = s.ServeTLS(n, "", "") }()
	t.Cleanup(func() { close(n.accept); _ = s.Close() })
}

func (n *pipeNet) dial() net.Conn {
	here, there := net.Pipe()
	n.accept <- there
	return here
}

func (n *pipeNet) config(t testing.TB) webpush.Config {
	key, err := webpush.GenerateKey()
	require.NoError(t, err)
	return webpush.Config{
		Next: push.PublisherFunc(func(context.Context, *push.Notification) error { return nil }),
		Key:  key, Contact: "mailto:admin@example.org", Roots: n.roots,
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("93.184.215.14")}, nil
		},
		Dial: func(context.Context, netip.AddrPort) (net.Conn, error) { return n.dial(), nil },
	}
}

// mute is a connection whose other end has disappeared. Written data is lost,
// and no data arrives.
type mute struct {
	net.Conn
	dead *atomic.Bool
}

func (m mute) Write(b []byte) (int, error) {
	if m.dead.Load() {
		return len(b), nil
	}
	return m.Conn.Write(b)
}

func (m mute) Read(b []byte) (int, error) {
	for {
		n, err := m.Conn.Read(b)
		if err != nil || !m.dead.Load() {
			return n, err
		}
	}
}

// TestSilentLoss checks that a connection that was lost without an error is
// abandoned within half a minute, and that the next publish uses a new one.
func TestSilentLoss(t *testing.T) {
	n := newPipeNet()
	synctest.Test(t, func(t *testing.T) {
		n.serve(t)
		cfg := n.config(t)
		var dead atomic.Bool
		cfg.Dial = func(context.Context, netip.AddrPort) (net.Conn, error) {
			if dead.Load() {
				return n.dial(), nil
			}
			return mute{n.dial(), &dead}, nil
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		defer p.Close()
		iq := register("https://"+vendorName+"/p/1", device.New())
		require.NoError(t, publish(t.Context(), t, p, iq))
		dead.Store(true)
		lost := time.Now()
		for err = errors.New("not yet"); err != nil && time.Since(lost) < 20*time.Minute; {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second) // like the Engine
			err = publish(ctx, t, p, iq)
			cancel()
		}
		assert.NoError(t, err)
		assert.LessOrEqual(t, time.Since(lost), 30*time.Second)
	})
}

// TestBrokenIPv6 checks that the server connects without delay if only one of
// several addresses answers.
func TestBrokenIPv6(t *testing.T) {
	n := newPipeNet()
	synctest.Test(t, func(t *testing.T) {
		n.serve(t)
		cfg := n.config(t)
		cfg.Resolve = func(context.Context, string) (list []netip.Addr, err error) {
			for _, a := range []string{
				"2606:2800::1", "2606:2800::2", "2606:2800::3", "2606:2800::4", "93.184.215.14",
				"93.184.215.15",
			} {
				list = append(list, netip.MustParseAddr(a))
			}
			return list, nil
		}
		cfg.Dial = func(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
			if a.Addr().Is6() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return n.dial(), nil
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		defer p.Close()
		began := time.Now()
		require.NoError(t,
			publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New())))
		assert.LessOrEqual(t, time.Since(began), 300*time.Millisecond)
	})
}

// TestSlowAddresses checks that the unused connection is closed if two
// addresses answer late.
func TestSlowAddresses(t *testing.T) {
	n := newPipeNet()
	synctest.Test(t, func(t *testing.T) {
		n.serve(t)
		cfg := n.config(t)
		cfg.Resolve = func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{
				netip.MustParseAddr("93.184.215.14"), netip.MustParseAddr("93.184.215.15"),
			}, nil
		}
		var late closeNoted
		cfg.Dial = func(_ context.Context, a netip.AddrPort) (net.Conn, error) {
			if a.Addr() == netip.MustParseAddr("93.184.215.15") {
				time.Sleep(time.Second)
				return &late, nil
			}
			time.Sleep(time.Second)
			return n.dial(), nil
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		defer p.Close()
		require.NoError(t,
			publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New())))
		time.Sleep(time.Minute)
		assert.True(t, late.closed.Load())
	})
}

type closeNoted struct {
	net.Conn
	closed atomic.Bool
}

func (c *closeNoted) Close() error { c.closed.Store(true); return nil }

// brokenConn is a connection with a method that panics.
type brokenConn struct {
	net.Conn
	method string
}

func (c brokenConn) fault(method string) {
	if c.method == method {
		_ = c.Conn.Close()
		panic("the host's")
	}
}

func (c brokenConn) Read(b []byte) (int, error)  { c.fault("Read"); return c.Conn.Read(b) }
func (c brokenConn) Write(b []byte) (int, error) { c.fault("Write"); return c.Conn.Write(b) }
func (c brokenConn) Close() error                { c.fault("Close"); return c.Conn.Close() }
func (c brokenConn) SetWriteDeadline(t time.Time) error {
	c.fault("SetWriteDeadline")
	return c.Conn.SetWriteDeadline(t)
}

// TestFaultyResolveAndDial uses a Resolve or Dial that panics, ends its
// goroutine or never returns. Only the publishes for which it was called may
// fail.
func TestFaultyResolveAndDial(t *testing.T) {
	n := newPipeNet()
	faults := map[string]func(){
		"panics": func() { panic("the host's") },
		"exits":  runtime.Goexit,
		"hangs":  func() { time.Sleep(24 * time.Hour) },
	}
	for name, fault := range faults {
		for _, function := range []string{"Resolve", "Dial"} {
			t.Run(function+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n.serve(t)
					cfg := n.config(t)
					var broken atomic.Bool
					broken.Store(true)
					resolve, dial := cfg.Resolve, cfg.Dial
					cfg.Resolve = func(ctx context.Context, host string) ([]netip.Addr, error) {
						if function == "Resolve" && broken.Load() {
							fault()
						}
						return resolve(ctx, host)
					}
					cfg.Dial = func(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
						if function == "Dial" && broken.Load() {
							fault()
							return &closeNoted{}, nil
						}
						return dial(ctx, a)
					}
					p, err := webpush.New(cfg)
					require.NoError(t, err)
					defer p.Close()
					iq := register("https://"+vendorName+"/p/1", device.New())
					began := time.Now()
					var wg sync.WaitGroup
					for range 100 { // more than the limit of connections to a push service
						wg.Go(func() {
							ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
							defer cancel()
							assert.True(t, push.ReplyOf(publish(ctx, t, p, iq)).Missing)
						})
					}
					wg.Wait()
					assert.LessOrEqual(t, time.Since(began), 31*time.Second)
					broken.Store(false)
					assert.NoError(t, publish(t.Context(), t, p, iq))
					time.Sleep(25 * time.Hour)
				})
			})
		}
	}
	for _, method := range []string{"Read", "Write", "Close", "SetWriteDeadline"} {
		t.Run("a connection whose "+method+" panics", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n.serve(t)
				cfg := n.config(t)
				broken, dial := true, cfg.Dial
				cfg.Dial = func(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
					conn, err := dial(ctx, a)
					if broken && err == nil {
						conn = brokenConn{conn, method}
					}
					return conn, err
				}
				p, err := webpush.New(cfg)
				require.NoError(t, err)
				iq := register("https://"+vendorName+"/p/1", device.New())
				assert.Equal(t, method == "Read" || method == "Write",
					push.ReplyOf(publish(t.Context(), t, p, iq)).Missing)
				p.Close()
				synctest.Wait()
				broken = false
				assert.NoError(t, publish(t.Context(), t, p, iq))
				p.Close()
				time.Sleep(time.Hour)
			})
		})
	}
	t.Run("Dial returns nothing", func(t *testing.T) {
		cfg := n.config(t)
		cfg.Dial = func(context.Context, netip.AddrPort) (net.Conn, error) { return nil, nil }
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		err = publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New()))
		assert.ErrorContains(t, err, "Config.Dial")
		assert.ErrorIs(t, err, push.ErrNotReached)
	})
}

// proxy is an HTTP proxy that connects every request to the vendor.
type proxy struct {
	*httptest.Server
	mu    sync.Mutex
	asked []string
	auth  string
}

func newProxy(t *testing.T, v *vendor) *proxy {
	x := newUnstartedProxy(t, v)
	x.Start()
	return x
}

func newUnstartedProxy(t *testing.T, v *vendor) *proxy {
	x := &proxy{}
	x.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter,
		r *http.Request) {
		x.mu.Lock()
		x.asked, x.auth = append(x.asked, r.Method+" "+r.Host), r.Header.Get("Proxy-Authorization")
		x.mu.Unlock()
		there, err := net.Dial("tcp", v.Listener.Addr().String())
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		here, _, err := w.(http.Hijacker).Hijack()
		if err != nil {
			return
		}
		_, _ = io.WriteString(here, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(there, here); _ = there.Close() }()
		go func() { _, _ = io.Copy(here, there); _ = here.Close() }()
	}))
	t.Cleanup(x.Close)
	return x
}

// TestProxy checks that all requests use the proxy, which can have a private
// address. Endpoints that are known to be private must be refused.
func TestProxy(t *testing.T) {
	v := newVendor(t)
	for _, c := range []struct {
		name, host string
		addresses  []string // empty if the name cannot be resolved here
		services   []string
		reached    bool
	}{
		{name: "a public name", host: vendorName, addresses: []string{"93.184.215.14"}, reached: true},
		{name: "a name that only the proxy can resolve", host: vendorName, reached: true},
		{name: "a private name", host: vendorName, addresses: []string{"10.0.0.8"}},
		{name: "a name with a private address too", host: vendorName, addresses: []string{"93.184.215.14", "10.0.0.8"}},
		{name: "a name of the local network", host: "intranet"},
		{name: "a name of the local network, in Services", host: "intranet", services: []string{"intranet"}, reached: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newProxy(t, v)
			cfg := v.config(t)
			cfg.Services = c.services
			cfg.Dial = func(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
				if a.String() != x.Listener.Addr().String() {
					t.Errorf("connected to %v, want the proxy", a)
					return nil, errors.New("not the proxy")
				}
				return new(net.Dialer).DialContext(ctx, "tcp", a.String())
			}
			cfg.Resolve = func(context.Context, string) (list []netip.Addr, err error) {
				for _, a := range c.addresses {
					list = append(list, netip.MustParseAddr(a))
				}
				if list == nil {
					err = &net.DNSError{Err: "no such host", IsNotFound: true}
				}
				return list, err
			}
			var err error
			cfg.Proxy, err = url.Parse(strings.Replace(x.URL, "http://", "http://push:secret@", 1))
			require.NoError(t, err)
			p, err := webpush.New(cfg)
			require.NoError(t, err)
			before := len(v.all())
			err = publish(t.Context(), t, p, register("https://"+c.host+"/p/1", device.New()))
			if !c.reached {
				assert.Empty(t, x.asked)
				assert.Len(t, v.all(), before)
				require.True(t, push.ReplyOf(err).Missing)
				assert.NotContains(t, err.Error(), "secret")
				return
			}
			if c.host == vendorName { // the certificate is only valid for that name
				require.NoError(t, err)
				assert.Len(t, v.all(), before+1)
			}
			assert.Equal(t, []string{"CONNECT " + c.host + ":443"}, x.asked)
			assert.Equal(t, "Basic "+base64.StdEncoding.EncodeToString([]byte("push:secret")),
				x.auth)
		})
	}
}

// TestProxyWithTLS uses a proxy that prefers HTTP/2. Its certificate must be
// checked.
func TestProxyWithTLS(t *testing.T) {
	for host, isValid := range map[string]bool{"127.0.0.1": true, "proxy.example.org": false} {
		v := newVendor(t)
		v.answers(func(_ http.ResponseWriter, r *http.Request) {
			assert.Equal(t, 2, r.ProtoMajor, "the version of HTTP in the tunnel")
		})
		x := newUnstartedProxy(t, v)
		x.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
		x.StartTLS()
		cfg := v.config(t)
		cfg.Proxy = &url.URL{Scheme: "https", Host: host}
		cfg.Dial = func(ctx context.Context, _ netip.AddrPort) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", x.Listener.Addr().String())
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		err = publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New()))
		if isValid {
			assert.NoError(t, err)
			assert.Len(t, v.all(), 1)
		} else {
			assert.ErrorAs(t, err, new(x509.HostnameError))
		}
	}
}

// TestOwnService uses the operator's own push service on another port in a
// private network, without Resolve and Dial.
func TestOwnService(t *testing.T) {
	v := newVendor(t)
	cfg := v.config(t)
	cfg.Resolve, cfg.Dial = nil, nil
	cfg.Services = []string{v.Listener.Addr().String()}
	cfg.Networks = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
	p, err := webpush.New(cfg)
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, publish(t.Context(), t, p, register(v.URL+"/p/1", device.New())))
	assert.Len(t, v.all(), 1)
}

// TestNAT64 checks that a server without IPv4 reaches public IPv4 addresses by
// NAT64, and no private ones (RFC 6052 §3.1).
func TestNAT64(t *testing.T) {
	v := newVendor(t)
	cfg := v.config(t)
	for address, reached := range map[string]bool{
		"64:ff9b::93.184.215.14": true, "64:ff9b::10.0.0.8": false, "64:ff9b::127.0.0.1": false,
		"64:ff9b::169.254.169.254": false,
		"64:ff9b::100.64.0.1":      false, "64:ff9b::0.0.0.0": false,
		"64:ff9b:1::93.184.215.14": false,
	} {
		cfg.Resolve = func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr(address)}, nil
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		before := len(v.dialed)
		err = publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New()))
		assert.Equal(t, reached, err == nil, address)
		assert.Equal(t, reached, len(v.dialed) > before, address)
	}
}

// TestLostQuery resolves a name as if the first query was lost. Resolvers
// repeat a query after 5 seconds (resolv.conf(5), timeout). The publish must
// wait for that.
func TestLostQuery(t *testing.T) {
	n := newPipeNet()
	synctest.Test(t, func(t *testing.T) {
		n.serve(t)
		cfg := n.config(t)
		resolve := cfg.Resolve
		cfg.Resolve = func(ctx context.Context, host string) ([]netip.Addr, error) {
			select {
			case <-time.After(5100 * time.Millisecond):
				return resolve(ctx, host)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		defer p.Close()
		assert.NoError(t,
			publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New())))
	})
}

// TestInvalidName checks that only an unknown name under .invalid disables a
// registration.
func TestInvalidName(t *testing.T) {
	const removed = "permanently-removed.invalid"
	unknown := &net.DNSError{IsNotFound: true}
	v := newVendor(t)
	knowing := newProxy(t, v).Server
	answering := func(status int) *httptest.Server {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
		}))
		t.Cleanup(s.Close)
		return s
	}
	refusing := answering(http.StatusServiceUnavailable)
	locked := answering(http.StatusProxyAuthRequired)
	for name, c := range map[string]struct {
		host   string
		dnsErr error
		proxy  *httptest.Server
		want   push.Outcome
	}{
		"unknown":               {removed, unknown, nil, push.OutcomeFatal},
		"another spelling":      {"Removed.INVALID.", unknown, nil, push.OutcomeFatal},
		"known to the resolver": {removed, nil, nil, push.OutcomeTransient},
		"the resolver is down":  {removed, &net.DNSError{}, nil, push.OutcomeTransient},
		"another name":          {vendorName, unknown, nil, push.OutcomeTransient},
		"unknown to the proxy":  {removed, unknown, refusing, push.OutcomeFatal},
		"known to the proxy":    {removed, unknown, knowing, push.OutcomeTransient},
		"a wrong password":      {removed, unknown, locked, push.OutcomeTransient},
		"another name, proxy":   {vendorName, unknown, refusing, push.OutcomeTransient},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := v.config(t) // the vendor has no certificate for a name under .invalid
			if c.dnsErr != nil {
				cfg.Resolve = func(context.Context, string) ([]netip.Addr, error) {
					return nil, c.dnsErr
				}
			}
			if c.proxy != nil {
				cfg.Proxy = &url.URL{Scheme: "http", Host: c.proxy.Listener.Addr().String()}
				cfg.Dial = nil
			}
			p, err := webpush.New(cfg)
			require.NoError(t, err)
			err = publish(t.Context(), t, p, register("https://"+c.host+"/p/1", device.New()))
			assert.Equal(t, c.want, push.ReplyOf(err).Classify(), err)
		})
	}
}
