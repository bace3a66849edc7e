package pushlink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// addFirewall keeps r from connecting anywhere while the result is true.
func (r *remote) addFirewall() *atomic.Bool {
	blocks := new(atomic.Bool)
	blocks.Store(true)
	dial := r.dial
	r.dial = func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
		if blocks.Load() {
			return nil, syscall.ETIMEDOUT
		}
		return dial(ctx, to)
	}
	return blocks
}

// timed returns how long f takes.
func timed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

func TestSilentAddress(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			if e.to != service {
				return nil
			}
			return result(e)
		})
		for range 2 {
			wantCause(w, publish(l, "silent@"+service), unanswered, "does not answer the publish")
		}
		require.NoError(w, publish(l, service))
		time.Sleep(time.Hour)
		assert.Len(w, r.accepted(), 1, "the stream stays")
		assert.Equal(w, 2, r.count(nsPing), "a stream is probed only if a reply is missing")
	})
}

func TestSilentStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		dials := w.dials()
		r.answerWith(silence)
		for range 11 { // further stanzas do not postpone the probe
			go publish(l, service)
			time.Sleep(900 * time.Millisecond)
		}
		time.Sleep(time.Second)
		assert.Error(w, r.accepted()[0].ctx.Err())
		assert.Equal(w, dials, w.dials(), "the way back is known to work")

		wait := timed(func() { wantCause(w, publish(l, service), unanswered, "does not answer") })
		assert.Equal(w, 30*time.Second, wait)
		patiently := l.Publish(w.Context(), notification(juliet, service))
		wantCause(w, patiently, unanswered, "does not answer")

		r.answerWith(result)
		assert.NoError(w, publish(l, service))
	})
}

// TestSlowReply uses a service that ignores pings, and holds its reply back.
func TestSlowReply(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		r.answerWith(func(e element) [][]byte {
			if !e.has("ping") {
				time.AfterFunc(25*time.Second, func() { r.write(string(result(e)[0])) })
			}
			return nil
		})
		assert.NoError(w, publish(l, service))
	})
}

func TestWayBackClosesAndOpens(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		firewall := r.addFirewall()
		within := func(d time.Duration) error {
			ctx, cancel := context.WithTimeout(w.Context(), d)
			defer cancel()
			return l.Publish(ctx, notification(juliet, service))
		}
		wantCause(w, within(minSilence/2), unanswered, "does not answer")
		wantCause(w, within(minSilence), push.ErrNoWayBack, "check this domain's DNS records")

		closed := func() {
			wantCause(w, publish(l, service), push.ErrNoWayBack,
				"the publish was sent, but", "a firewall blocks port 5269")
		}
		assert.Equal(w, 10500*time.Millisecond, timed(closed), "12 s after the first publish")
		assert.Equal(w, minSilence, timed(closed))
		time.Sleep(time.Minute)

		// The other server connects in time, and its reply takes longer.
		firewall.Store(false)
		r.answerWith(func(e element) [][]byte {
			r.write(" ")
			time.Sleep(1500 * time.Millisecond)
			return result(e)
		})
		require.NoError(w, publish(l, service))

		firewall.Store(true)
		r.answerWith(result)
		must(r.streamTo(w.Context(), home, operator)).stream.close(nil)
		wantCause(w, publish(l, service), unanswered, "does not answer")

		// The way has worked, and this server's own port is open. So the Link
		// cannot tell the firewall from a service that hangs.
		err := publish(l, service)
		assert.ErrorContains(w, err, "does not answer")
		assert.NotErrorIs(w, err, push.ErrNoWayBack)
	})
}

// TestCheckWaitsForTheWayBack checks that only publishes give up early.
func TestCheckWaitsForTheWayBack(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		firewall := r.addFirewall()
		wantFailure(w, l.Check(w.Context(), service), "the ping was sent, but")
		time.Sleep(time.Minute)
		firewall.Store(false)
		r.answerWith(func(e element) [][]byte {
			time.Sleep(1500 * time.Millisecond)
			return result(e)
		})
		assert.NoError(w, l.Check(w.Context(), service))
	})
}

// TestClosedWayBackWithEngine sends one message to each of several accounts.
func TestClosedWayBackWithEngine(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.remote(service)
		r.addFirewall()
		cfg := push.Config{Host: home, Publisher: w.home()}
		cfg.Store = push.NewMemoryStore()
		cfg.Policy.ServiceInFlight = 4
		host, _, err := pushhost.New(cfg, push.New)
		require.NoError(w, err)
		defer host.Close(w.Context())
		const accounts = 20
		node := func(i int) string { return fmt.Sprintf("node-%02d", i) }
		ring := func(i int) {
			enableAt(host, fmt.Sprint(i, juliet), node(i), "s")
			tell(host, fmt.Sprint(i, juliet), "a")
		}
		for i := range accounts {
			ring(i)
		}
		time.Sleep(20 * time.Second)
		for i := range accounts {
			assert.NotZero(w, r.count(node(i)), "the first alert of account %d", i)
		}
		time.Sleep(time.Minute)
		ring(accounts)
		time.Sleep(2 * time.Second)
		assert.NotZero(w, r.count(node(accounts)), "the alert of a later account")

		time.Sleep(6 * time.Hour)
		// A try that begins just when the Link closes its stream is not sent.
		for i := range accounts {
			require.LessOrEqual(w, r.count(node(i)), 3, "the publishes of account %d", i)
		}
		require.Equal(w, 3, r.count(node(accounts)), "the publishes of the later account")
	})
}

// TestRefusedOnTheWayBack lets the other server connect back with a bad
// certificate. Anybody can do that, so none of its text may reach the operator.
func TestRefusedOnTheWayBack(t *testing.T) {
	incomplete := ca.issue(service)
	incomplete.Certificate = incomplete.Certificate[:1]
	presenting := func(c *tls.Certificate) func(*tls.Config) {
		return func(config *tls.Config) {
			config.GetClientCertificate = nil
			config.Certificates = []tls.Certificate{*c}
		}
	}
	for want, change := range map[string]func(*tls.Config){
		"it has expired":                  presenting(ca.issue(service, expired)),
		"its chain lacks an intermediate": presenting(incomplete),
		"it is for another name":          presenting(ca.issue(evilDomain)),
		"it has presented none":           presenting(new(tls.Certificate)),
		"the handshake failed": func(config *tls.Config) {
			config.RootCAs = x509.NewCertPool()
		},
	} {
		t.Run(want, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l, r := w.home(), w.remote(service)
				r.answerWith(silence)
				time.AfterFunc(time.Second, func() {
					s := newStream(w.Context(), w.rawHome(source(1)))
					config := r.tlsConfig(home)
					change(config)
					if r.negotiateTLS(s, config, false) == nil {
						_ = r.login(s, home)
					}
				})
				err := publish(l, service)
				wantCause(w, err, push.ErrNoWayBack, "a connection back", want)
				assert.NotContains(w, err.Error(), "evil")
				assert.NotContains(w, err.Error(), "also")
				assert.Equal(w, strings.Contains(want, "chain"),
					strings.Contains(err.Error(), "trust"))

				time.Sleep(refusalLifetime)
				wantFailure(w, publish(l, service), "a firewall blocks")
			})
		})
	}
}

// TestWayBackInCluster uses a node that gets all replies from another node.
func TestWayBackInCluster(t *testing.T) {
	inWorld(t, func(w *world) {
		var l *Link
		node := func(cfg *Config) {
			cfg.Secret = "s"
			cfg.Broadcast = func(reply []byte) { l.Receive(reply) }
		}
		l = w.newLink(home, node)
		first, r := w.home(node), w.remote(service)
		r.answerWith(silence)
		wantCause(w, publish(l, service), push.ErrNoWayBack)
		r.answerWith(result)
		require.NoError(w, publish(l, service))

		r.answerWith(silence)
		for range 2 {
			wantCause(w, publish(l, service), unanswered, "does not answer")
		}
		l.recordRefusal(service, errHandshake)
		wantCause(w, publish(l, service), push.ErrNoWayBack, "the handshake failed")
		time.Sleep(2 * refusalLifetime)
		wantCause(w, publish(l, service), push.ErrNoWayBack)

		l.Receive(formatIQ("result", service, home, "late", nil))
		time.Sleep(2 * time.Minute)
		require.NoError(w, first.Close())
		wantCause(w, publish(l, service), push.ErrNoWayBack, "this server does not listen")
	})
}

// acceptSilently accepts connections, and never writes to them.
func acceptSilently(w *world, l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		w.Cleanup(func() { _ = conn.Close() })
	}
}

// The domain's address is that of a web site, and only the clients have an SRV
// record. A new address would take the site down.
func TestWebSiteHidesMissingRecord(t *testing.T) {
	inWorld(t, func(w *world) {
		w.addHost(home)
		w.addSRV("xmpp-client", home, 0, 5222, "xmpp."+home)
		l := w.newLink(home)
		go l.Serve(w.listen(w.addHost("xmpp."+home), 5269))
		w.remote(service)
		err := publish(l, service)
		wantCause(w, err, push.ErrNoWayBack, "_xmpp-server._tcp."+home)
		assert.NotContains(w, err.Error(), "address record")
	})
}

// The server was given cert.pem instead of fullchain.pem, so a new certificate
// would not help.
func TestOwnMissingChainIsNamed(t *testing.T) {
	inWorld(t, func(w *world) {
		leaf := ca.issue(home)
		leaf.Certificate = leaf.Certificate[:1]
		l := w.home(func(cfg *Config) { cfg.Certificate = fixed(leaf) })
		w.remote(service)
		err := publish(l, service)
		wantFailure(w, err, "chain")
		assert.NotContains(w, err.Error(), "replace")
	})
}

// TestOwnRecords lets the Link listen on port 5271.
func TestOwnRecords(t *testing.T) {
	const host = "host." + home
	srv := func(w *world, port uint16, target string) {
		w.addSRV("xmpp-server", home, port, port, target)
	}
	for name, c := range map[string]struct {
		prepare func(w *world, a netip.Addr)
		want    []string
	}{
		"no record": {
			func(*world, netip.Addr) {},
			[]string{"DNS has no address for " + home + "; add an A or AAAA record", "SRV"},
		},
		"no SRV record": {
			func(w *world, a netip.Addr) { w.addAddress(home, a) },
			[]string{"DNS leads to port 5269", "listens on port 5271", "_xmpp-server._tcp." + home},
		},
		"failed SRV query": {
			func(w *world, _ netip.Addr) { w.failSRV("xmpp-server", home) },
			[]string{"DNS does not answer for the SRV records of " + home},
		},
		"no service": {
			func(w *world, _ netip.Addr) { srv(w, 0, ".") },
			[]string{`has the target "."`},
		},
		"wrong port": {
			func(w *world, _ netip.Addr) { srv(w, 5272, host) },
			[]string{"DNS leads to port 5272 of " + host, "listens on port 5271"},
		},
		"wrong address": {
			func(w *world, _ netip.Addr) {
				w.addHost("old." + home)
				srv(w, 5271, "old."+home)
			},
			[]string{"DNS leads to port 5271", "open that port", "another machine"},
		},
		"proxy that waits for TLS": {
			func(w *world, a netip.Addr) {
				w.addAddress(home, a)
				go acceptSilently(w, w.listen(a, 5269))
			},
			[]string{"DNS leads to port 5269", "proxy", "otherwise put"},
		},
		"proxy on another machine": {
			func(w *world, _ netip.Addr) {
				go acceptSilently(w, w.listen(w.addHost("front."+home), 5271))
				srv(w, 5271, "front."+home)
			},
			[]string{"DNS leads to port 5271", "proxy", "otherwise open"},
		},
		"private address": {
			func(w *world, _ netip.Addr) { w.addAddress(home, netip.MustParseAddr("10.1.2.3")) },
			[]string{"only private addresses", "10.1.2.3"},
		},
		"another server": {
			func(w *world, a netip.Addr) {
				go w.newLink(home).Serve(w.listen(a, 5222))
				srv(w, 5222, host)
			},
			[]string{"port 5222", "another program answers", "listens on port 5271"},
		},
		"another domain": {
			func(w *world, a netip.Addr) {
				go w.newLink("other.example.com").Serve(w.listen(a, 5222))
				srv(w, 5222, host)
			},
			[]string{"another program answers"},
		},
		"the second record is right": {
			func(w *world, _ netip.Addr) {
				srv(w, 1, host)
				srv(w, 5271, host)
			},
			[]string{"DNS records are right, so a firewall blocks port 5271"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				// Config.Roots does not contain the issuer of this certificate.
				l := w.newLink(home, func(cfg *Config) {
					cfg.Certificate = fixed(newAuthority().issue(home))
				})
				a := w.addHost(host)
				go l.Serve(w.listen(a, 5271))
				c.prepare(w, a)
				w.scriptAfterTLS(plainHeader+`<stream:features><dialback/></stream:features>`,
					`<result xmlns="`+nsDialback+`" type="valid"/>`)
				wantCause(w, l.Check(w.Context(), service), push.ErrNoWayBack, c.want...)
				synctest.Wait()
				assert.Empty(w, l.incoming, "the check has closed its connection")
			})
		})
	}
}

// withOwnNameInHostsFile runs a test on machines whose /etc/hosts gives the
// Link's domain an address that is not public. Other servers can reach the Link.
func withOwnNameInHostsFile(t *testing.T, test func(w *world, l *Link)) {
	for _, address := range []string{"127.0.1.1", "10.0.0.5"} {
		inWorld(t, func(w *world) {
			a := netip.MustParseAddr(address)
			w.addAddress(home, a)
			l := w.newLink(home, func(cfg *Config) {
				cfg.Networks = []netip.Prefix{netip.MustParsePrefix("127.1.0.0/16")} // the others
			})
			go l.Serve(w.listen(a, 5269))
			test(w, l)
		})
	}
}

func TestOwnNameInHostsFileWithClosedPort(t *testing.T) {
	withOwnNameInHostsFile(t, func(w *world, l *Link) {
		w.remote(service).addFirewall()
		wantCause(w, l.Check(w.Context(), service), push.ErrNoWayBack, "check the firewall")
	})
}

// The Engine would give up the notification after three times ErrNoWayBack.
func TestOwnNameInHostsFileWithHangingService(t *testing.T) {
	withOwnNameInHostsFile(t, func(w *world, l *Link) {
		r := w.remote(service, func(cfg *Config) {
			cfg.Networks = append([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, loopback...)
		})
		require.NoError(w, publish(l, service))
		r.answerWith(silence)
		must(r.streamTo(w.Context(), home, operator)).stream.close(nil)
		time.Sleep(time.Minute)
		for hang := time.Now(); time.Since(hang) < 100*time.Second; {
			wantCause(w, publish(l, service), unanswered, "does not answer")
		}
	})
}

// TestOwnFaultIsNotHidden lets a stranger fail to log in as the service.
func TestOwnFaultIsNotHidden(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.newLink(home)
		w.remote(service)
		time.AfterFunc(time.Second, func() { l.recordRefusal(service, errHandshake) })
		wantFailure(w, publish(l, service), "DNS has no address", "also, a connection back")
	})
}

func TestOwnRecordsAreUnknown(t *testing.T) {
	inWorld(t, func(w *world) {
		assert.Zero(w, w.newLink(home, func(cfg *Config) {
			cfg.Domain = "münchen.example"
		}).checkPort(w.Context()))

		l := w.newLink(home, func(cfg *Config) {
			cfg.Resolver.Dial = func(context.Context, string, string) (net.Conn, error) {
				return nil, errors.New("unreachable")
			}
		})
		assert.ErrorContains(w, l.checkPort(w.Context()).fault, "DNS does not answer")
	})
}

// TestSilentServiceIsConnected uses a service that has logged in here, but has
// never replied.
func TestSilentServiceIsConnected(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(silence)
		r.logIn()
		wantCause(w, publish(l, service), unanswered, "does not answer")
	})
}

// TestSilentServiceAfterDialback uses a service that has never replied. But its
// server has connected back to verify a key, so the way is open.
func TestSilentServiceAfterDialback(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.dialback = true
		r.answerWith(silence)
		wantCause(w, publish(l, service), unanswered, "does not answer")
	})
}

// TestStrangerVerifiesKey checks that only the right key proves the way back.
func TestStrangerVerifiesKey(t *testing.T) {
	inWorld(t, func(w *world) {
		l, evil := w.home(), w.remote(evilDomain)
		w.remote(service).addFirewall()
		time.AfterFunc(time.Second, func() {
			evil.callBack(element{from: home, to: service, text: "guess"})
		})
		wantCause(w, publish(l, service), push.ErrNoWayBack)
	})
}

// TestEndDuringProbe lets the other server end the stream before the probe has
// had its time. That says nothing about the way back.
func TestEndDuringProbe(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(silence)
		time.AfterFunc(probeAfter+time.Second, func() { r.accepted()[0].end(nil) })
		wantCause(w, publish(l, service), unanswered, "the stream ended")
		r.answerWith(func(e element) [][]byte {
			time.Sleep(1500 * time.Millisecond)
			return result(e)
		})
		assert.NoError(w, publish(l, service))
	})
}

// TestProbeWaitsForAnyReply lets the other server refuse the ping on the stream
// on which it came. The reply to the publish comes later.
func TestProbeWaitsForAnyReply(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			if e.has("ping") {
				_, _ = r.accepted()[0].Write(formatError(e.to, e.from, e.id, "cancel", "conflict"))
			} else {
				time.AfterFunc(probeTimeout, func() { r.write(string(result(e)[0])) })
			}
			return nil
		})
		assert.NoError(w, publish(l, service))
	})
}
