package pushlink

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/configtest"
	"github.com/xmpp-push/push/internal/test/double"
)

func TestConfig(t *testing.T) {
	valid := Config{Domain: home, Certificate: fixed(ca.issue(home)), Secret: "s"}
	configtest.Run(t, valid, func(t *testing.T, cfg Config) error {
		l, err := New(cfg)
		if err == nil {
			assert.NoError(t, l.Close())
		}
		return err
	}, map[string]configtest.Values{
		"Domain": {
			Works:   []any{"Example.COM.", "localhost", "münchen.example"},
			Refused: []any{"", juliet, home + "/r", home + ":5269", "https://" + home, "a b"},
		},
		"Certificate": {Refused: []any{nil, fixed(nil), fixed(&tls.Certificate{}),
			fixed(&tls.Certificate{PrivateKey: ca.root.PrivateKey}),
			fixed(&tls.Certificate{Certificate: ca.root.Certificate}),
			func() (*tls.Certificate, error) { return nil, errors.New("no such file") }}},
		"Services": {
			Works:   []any{[]string{"Push.example.net"}},
			Refused: []any{[]string{""}, []string{"*.example.net"}},
		},
		"Networks": {Works: []any{loopback}, Refused: []any{make([]netip.Prefix, 1)}},
		"Policy": {
			Works:   []any{push.Policy{AllowedServices: "*.example.net"}},
			Refused: []any{push.Policy{AllowedServices: "a@b/c"}},
		},
		"Notice":        {Works: []any{nil}},
		"CommandFailed": {Works: []any{nil}},
		"Roots":         {Works: []any{nil}},
		"Resolver":      {Works: []any{nil}},
		"Logger":        {Works: []any{nil}},
		"Broadcast":     {Works: []any{nil, func([]byte) {}}},
		"Secret":        {Works: []any{""}},
	})
	valid.Secret, valid.Broadcast = "", func([]byte) {}
	_, err := New(valid)
	assert.ErrorContains(t, err, "Config.Secret")
}

func TestClose(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.newLink(home), w.remote(service)
		listener := w.listen(w.addHost(home), 5269)
		served, published := make(chan error), make(chan error)
		go func() { served <- l.Serve(listener) }()
		in := r.logIn()
		r.answerWith(silence)
		go func() { published <- publish(l, service) }()
		synctest.Wait()

		start := time.Now()
		require.NoError(w, l.Close())
		assert.Error(w, listener.closed.Err(), "the port is free when Close returns")
		assert.NoError(w, <-served)
		wantFailure(w, <-published, "closed")
		assert.Error(w, drain(in))
		assert.Zero(w, time.Since(start))

		wantFailure(w, publish(l, service), "closed")
		late := w.listen(w.addHost("late"), 5269)
		assert.NoError(w, l.Serve(late))
		assert.Error(w, late.closed.Err())
		assert.NoError(w, l.Close())
	})
}

func TestListenerClosedByHost(t *testing.T) {
	inWorld(t, func(w *world) {
		listener := w.listen(w.addHost(home), 5269)
		listener.close()
		l := w.newLink(home)
		assert.ErrorIs(w, l.Serve(listener), net.ErrClosed)
		w.remote(service)
		wantFailure(w, l.Check(w.Context(), service), "this server does not listen")
	})
}

// failing is a listener whose first calls of Accept fail.
type failing struct {
	net.Listener
	failures int
}

func (f *failing) Accept() (net.Conn, error) {
	if f.failures > 0 {
		f.failures--
		return nil, errors.New("too many open files")
	}
	return f.Listener.Accept()
}

func TestListenerFailsForAWhile(t *testing.T) {
	inWorld(t, func(w *world) {
		var log journal
		l := w.newLink(home, log.at(slog.LevelDebug))
		go l.Serve(&failing{w.listen(w.addHost(home), 5269), 3})
		w.remote(service)
		start := time.Now()
		assert.NoError(w, publish(l, service))
		assert.Equal(w, 3*acceptPause, time.Since(start))
		assert.Contains(w, log.String(), "too many open files")
	})
}

func TestRenewedCertificate(t *testing.T) {
	inWorld(t, func(w *world) {
		var current atomic.Pointer[tls.Certificate]
		current.Store(ca.issue(home, func(c *x509.Certificate) {
			c.NotAfter = time.Now().Add(time.Hour)
		}))
		l := w.home(func(cfg *Config) {
			cfg.Certificate = func() (*tls.Certificate, error) { return current.Load(), nil }
		})
		w.remote(service)
		w.remote("other.example.net")
		require.NoError(w, l.Check(w.Context(), service))
		time.Sleep(2 * time.Hour)
		wantFailure(w, l.Check(w.Context(), "other.example.net"), "this server's certificate",
			"expired")
		current.Store(ca.issue(home))
		require.NoError(w, l.Check(w.Context(), "other.example.net"), "in both directions")
	})
}

// TestFaultyHost uses functions in Config that panic or hang.
func TestFaultyHost(t *testing.T) {
	for name, fault := range map[string]func(context.Context){
		"panic": func(context.Context) { panic("fault") },
		"hang":  func(ctx context.Context) { <-ctx.Done() },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				var broken atomic.Bool
				ctx, release := context.WithCancel(w.Context())
				c := ca.issue(home)
				l := w.home(func(cfg *Config) {
					cfg.Logger, cfg.Secret = slog.New(slog.DiscardHandler), "s"
					cfg.Notice = func(push.AffiliationNone) { fault(ctx) }
					cfg.Broadcast = func([]byte) { fault(ctx) }
					cfg.Certificate = func() (*tls.Certificate, error) {
						if broken.Load() {
							fault(ctx)
						}
						return c, nil
					}
				})
				r := w.remote(service)
				for range 10 {
					r.write(notice(service, juliet))
					r.write(string(formatIQ("result", service, home, "unknown", nil)))
				}
				require.NoError(w, publish(l, service))

				broken.Store(true)
				w.remote("other.example.net")
				wantFailure(w, publish(l, "other.example.net"), "Config.Certificate")
				broken.Store(false)
				release()
				synctest.Wait()
				require.NoError(w, l.Check(w.Context(), "other.example.net"))
			})
		})
	}
}

// TestCluster publishes at a node that the other server never connects to.
func TestCluster(t *testing.T) {
	t.Run("with Broadcast", func(t *testing.T) { testCluster(t, true) })
	t.Run("of package jetstream", func(t *testing.T) {
		double.JoinRelay(t)
		testCluster(t, false)
	})
}

// A server deletes its Broadcast, and restarts one node after another. The node
// that still has it cannot reach the other one in that way.
func TestClusterGivesUpBroadcast(t *testing.T) {
	double.JoinRelay(t)
	inWorld(t, func(w *world) {
		w.home(func(cfg *Config) {
			cfg.Secret = "shared"
			cfg.Broadcast = func([]byte) {}
		})
		restarted := w.newLink(home, func(cfg *Config) { cfg.Secret = "shared" })
		w.remote(service)
		assert.NoError(w, publish(restarted, service))
	})
}

func testCluster(t *testing.T, broadcasts bool) {
	inWorld(t, func(w *world) {
		var nodes []*Link
		broadcast := func(reply []byte) {
			for _, n := range nodes {
				n.Receive(reply)
			}
		}
		node := func(secret string) func(*Config) {
			return func(cfg *Config) {
				cfg.Secret = secret
				if broadcasts {
					cfg.Broadcast = broadcast
				}
			}
		}
		nodes = []*Link{w.home(node("s")), w.newLink(home, node("s")), w.newLink(home, node("s"))}
		r := w.remote(service)
		r.dialback = true
		for _, n := range nodes {
			require.NoError(w, publish(n, service))
			require.NoError(w, publishNote(n, push2(service, "c1")))
			require.NoError(w, n.Check(w.Context(), service))
			_, err := n.Forward(w.Context(), juliet+"/phone", command(service))
			require.NoError(w, err)
		}
		wantFailure(w, publish(w.newLink(home, node("other")), service), "another secret",
			"the key was not confirmed")

		// An error stays one, although the receiving node knows other domains.
		w.remote("other.example.org")
		require.NoError(w, publish(nodes[0], "other.example.org"))
		r.answerWith(func(e element) [][]byte {
			return [][]byte{formatError(e.to, e.from, e.id, "cancel", "gone")}
		})
		assert.Equal(w, "gone", push.ReplyOf(publish(nodes[1], service)).Condition)

		// The node that receives a reply checks its sender.
		evil := w.remote("evil.example.org")
		r.answerWith(func(e element) [][]byte { evil.write(string(result(e)[0])); return nil })
		wantFailure(w, publish(nodes[1], service), "does not answer")
	})
}

// TestDialbackKey uses the example of XEP-0185 §3.
func TestDialbackKey(t *testing.T) {
	l := &Link{cfg: Config{Domain: "example.org", Secret: "s3cr3tf0rd14lb4ck"}}
	assert.Equal(t, "37c69b1cf07a3f67c04a5ef5902fa5114f2c76fe4a2686482ba5b89323075643",
		l.dialbackKey("xmpp.example.com", "D60000229F"))
}

// A faultyKey panics when it signs.
type faultyKey struct{ crypto.Signer }

func (faultyKey) Sign(io.Reader, []byte, crypto.SignerOpts) ([]byte, error) { panic("fault") }

// A faultyListener returns connections that panic when they are used.
type faultyListener struct{ net.Listener }

func (l faultyListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return addressed{Conn: nil}, conn.Close()
}

// TestFaultyParts gives a Link values whose methods it calls on its own
// goroutines. Their panics must be logged.
func TestFaultyParts(t *testing.T) {
	var log double.Log
	logged := func(cfg *Config) { cfg.Logger = slog.New(slog.NewTextHandler(&log, nil)) }
	t.Run("key", func(t *testing.T) {
		inWorld(t, func(w *world) {
			c := ca.issue(home)
			c.PrivateKey = faultyKey{c.PrivateKey.(crypto.Signer)}
			l := w.home(logged, func(cfg *Config) {
				cfg.Certificate = fixed(c)
			})
			r := w.remote(service)
			require.Error(w, l.Check(w.Context(), service), "outgoing")
			require.Error(w, r.Check(w.Context(), home), "incoming")
			require.Contains(w, log.String(), "the key of pushlink.Config.Certificate")
		})
	})
	t.Run("resolver", func(t *testing.T) {
		inWorld(t, func(w *world) {
			l := w.home(logged, func(cfg *Config) {
				cfg.Resolver.Dial = func(context.Context, string, string) (net.Conn, error) {
					panic("fault")
				}
			})
			wantFailure(w, publish(l, service), "DNS")
			require.Contains(w, log.String(), "pushlink.Config.Resolver.Dial")
		})
	})
	t.Run("listener", func(t *testing.T) {
		inWorld(t, func(w *world) {
			l := w.newLink(home, logged)
			listener := faultyListener{w.listen(w.addHost(home), 5269)}
			go func() { _ = l.Serve(listener) }()
			require.Error(w, w.remote(service).Check(w.Context(), home))
			synctest.Wait()
			require.Contains(w, log.String(), "a connection of pushlink's listener")
		})
	})
}
