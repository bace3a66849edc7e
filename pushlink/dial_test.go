package pushlink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests how a Link finds other servers, connects and logs in.

const plainHeader = `<stream:stream xmlns="jabber:server" xmlns:stream="` + nsStream +
	`" version="1.0">`

// script starts a server for the service that writes text, and then nothing.
func (w *world) script(text string) {
	l := w.listen(w.addHost(service), 5269)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go writeString(conn, text)
			go func() { _, _ = io.Copy(io.Discard, conn) }()
		}
	}()
}

func TestFailures(t *testing.T) {
	theirs := func(by *authority, domain string, changes ...func(*x509.Certificate)) func(*world) {
		return func(w *world) {
			w.remote(service, func(cfg *Config) {
				cfg.Certificate = fixed(by.issue(domain, changes...))
			})
		}
	}
	const refused = "the other server's certificate was refused"
	for name, c := range map[string]struct {
		prepare func(*world)
		want    []string
	}{
		"no record": {func(*world) {}, []string{"DNS: no record for " + service, "check the name"}},
		"no service": {
			func(w *world) { w.remote(service); w.addSRV("xmpp-server", service, 0, 0, ".") },
			[]string{"DNS: its SRV record refuses"},
		},
		"refused": {func(w *world) {
			w.addHost(service)
		}, []string{"connect:", "connection refused"}},
		"firewall": {func(w *world) {
			w.listen(w.addHost(service), 5269)
		}, []string{"firewall blocks port 5269"}},
		"silent": {func(w *world) { w.script("") }, []string{"stream:", "timeout"}},
		"HTTP": {func(w *world) {
			w.script("HTTP/1.1 400\r\n")
		}, []string{"does not speak XMPP"}},
		"other domain": {func(w *world) {
			w.script(plainHeader + `<stream:error><host-unknown/></stream:error>`)
		}, []string{"the service is down, or its name is wrong", "host-unknown"}},
		"shutdown": {func(w *world) {
			w.script(plainHeader +
				`<stream:error><system-shutdown/><text>Bye</text></stream:error>`)
		}, []string{`does not open one; tell its operator: it says "system-shutdown Bye"`}},
		"no features": {
			func(w *world) { w.script(plainHeader + `<message/>`) },
			[]string{"does not speak XMPP"},
		},
		"no handshake": {func(w *world) {
			w.script(plainHeader + `<stream:features/><proceed xmlns="` + nsTLS + `"/>`)
		}, []string{"TLS: the handshake failed", "timeout after 10s"}},
		"only for clients": {theirs(ca, service, func(c *x509.Certificate) {
			c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		}), []string{refused + ": it is not valid"}},
		"no TLS": {func(w *world) {
			w.script(plainHeader + `<stream:features/><failure xmlns="` + nsTLS + `"/>`)
		}, []string{"TLS: the other server does not start it"}},
		"expired": {theirs(ca, service, expired), []string{refused + ": it has expired"}},
		"other name": {
			theirs(ca, "other.example.net"),
			[]string{refused + ": it is for another name", "valid for other.example.net"},
		},
		"self-signed": {
			theirs(newAuthority(), service),
			[]string{refused, "trust its issuer", "unknown authority"},
		},
		"name of the SRV target": {func(w *world) {
			w.addSRV("xmpp-server", service, 0, 5269, "evil.example.org")
			w.remoteAt(w.listen(w.addHost("evil.example.org"), 5269), service,
				func(cfg *Config) { cfg.Certificate = fixed(ca.issue("evil.example.org")) })
		}, []string{refused}},
		"not welcome": {func(w *world) {
			w.remote(service, func(cfg *Config) { cfg.Services = []string{"example.org"} })
		}, []string{"login:", "refused"}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				c.prepare(w)
				wantCause(w, publish(w.home(), service), push.ErrNotReached, c.want...)
			})
		})
	}
}

// TestNoAuthorities runs a Link as in an image without CA certificates. Its
// errors must not only blame the two certificates, which are valid.
func TestNoAuthorities(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home(func(cfg *Config) { cfg.Roots = x509.NewCertPool() })
		w.remote(service)
		err := publish(l, service)
		wantCause(w, err, push.ErrNotReached, mayLackRoots)
		assert.Contains(w, new(push.Notification).ReplyOf(err).Detail, mayLackRoots,
			"the Engine keeps only the beginning of a long error")
		wantFailure(w, l.refusedOurs(io.EOF), mayLackRoots)
	})
}

func TestBrokenResolver(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home(func(cfg *Config) {
			cfg.Resolver.Dial = func(context.Context, string, string) (net.Conn, error) {
				return nil, errors.New("unreachable")
			}
		})
		wantFailure(w, publish(l, service), "DNS: no answer; check this machine's resolver")
	})
}

// TestFailedSRVQuery checks that the error blames DNS, and neither the name nor
// the other server. The domain's own address is still tried.
func TestFailedSRVQuery(t *testing.T) {
	for _, kind := range []string{"xmpp-server", "xmpps-server"} {
		inWorld(t, func(w *world) {
			l := w.home()
			w.failSRV(kind, service)
			wantFailure(w, publish(l, service), "DNS: no answer; check this machine's resolver")
			a := w.addHost(service)
			err := l.Check(w.Context(), service)
			assert.ErrorContains(w, err, "DNS: no answer for the SRV")
			assert.ErrorContains(w, err, "the other server is down")
			w.remoteAt(w.listen(a, 5269), service)
			assert.NoError(w, l.Check(w.Context(), service))
		})
	}
}

// TestStillConnecting lets a publish give up before the attempt to connect.
func TestStillConnecting(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.listen(w.addHost(service), 5269)
		impatiently := func() error {
			ctx, cancel := context.WithTimeout(w.Context(), time.Second)
			defer cancel()
			return l.Publish(ctx, notification(juliet, service))
		}
		wantCause(w, impatiently(), push.ErrNotReached, "still connecting: DNS or the other")
		time.Sleep(time.Minute)
		wantCause(w, impatiently(), push.ErrNotReached, "still connecting: connect:")

		time.AfterFunc(time.Second, func() { _ = l.Close() })
		wantCause(w, publish(l, service), push.ErrNotReached, "the Link is closed")
	})
}

// TestSlowTargets uses so many slow targets that Check ends before the attempt.
func TestSlowTargets(t *testing.T) {
	for want, prepare := range map[string]func(*world, *listener){
		"firewall blocks port 1": func(*world, *listener) {},
		"it has expired": func(w *world, first *listener) {
			w.remoteAt(first, service, func(cfg *Config) {
				cfg.Certificate = fixed(ca.issue(service, expired))
			})
		},
	} {
		inWorld(t, func(w *world) {
			a := w.addHost("host.example.net")
			var listeners []*listener
			for port := uint16(1); port <= maxTargets; port++ {
				w.addSRV("xmpp-server", service, port, port, "host.example.net")
				listeners = append(listeners, w.listen(a, port))
			}
			prepare(w, listeners[0])
			wantCause(w, w.home().Check(w.Context(), service), push.ErrNotReached, want)
		})
	}
}

func TestUnusableAddresses(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		for address, want := range map[string]string{
			"xn--bcher-kva.example":         "internationalized domains are not supported",
			"push@" + home:                  "this server's own domain",
			"a b":                           "not a valid JID",
			strings.Repeat("a.", 127) + "a": "not a valid JID",
		} {
			wantCause(w, l.Check(w.Context(), address), push.ErrNotReached, want)
		}
		wantFailure(w, l.Check(w.Context(), strings.Repeat("a.", 126)+"a"), "DNS")
	})
}

func TestSRV(t *testing.T) {
	inWorld(t, func(w *world) {
		l, a := w.home(), w.addHost("host.example.net")
		w.addHost(service) // must not be tried
		w.addSRV("xmpp-server", service, 30, 3, "host.example.net")
		w.addSRV("xmpps-server", service, 20, 2, "host.example.net")
		w.addSRV("xmpp-server", service, 10, 1, "host.example.net")
		w.addSRV("xmpp-server", service, 5, 1, "missing.example.net")
		w.remoteAt(w.listen(a, 1), service, func(cfg *Config) {
			cfg.Certificate = fixed(ca.issue(service, expired))
		})
		wantFailure(w, publish(l, service), "expired")
		at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(a, port) }
		assert.Equal(w, []netip.AddrPort{at(1), at(2), at(3)}, w.dialed)
		w.remoteAt(w.listen(a, 2), service)
		assert.NoError(w, l.Check(w.Context(), service))

		before := w.dials()
		for port := range uint16(20) {
			w.addSRV("xmpp-server", "many.example.org", 1, 100+port, "host.example.net")
		}
		assert.Error(w, publish(l, "many.example.org"))
		assert.Equal(w, maxTargets, w.dials()-before)
	})
}

// TestPrivateAddresses has no sockets. It only looks at what would be dialled.
func TestPrivateAddresses(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home(func(cfg *Config) { cfg.Networks = nil })
		for i, a := range []string{"127.0.0.1", "::1", "::ffff:127.0.0.1", "0.0.0.0", "10.1.2.3",
			"192.168.7.7", "fd12::7", "64:ff9b::7f00:1"} {
			name := fmt.Sprint("host", i, ".example.org")
			w.addAddress(name, netip.MustParseAddr(a))
			w.addSRV("xmpps-server", "srv."+name, 1, 5270, name)
			wantFailure(w, l.Check(w.Context(), name), "private address", "Config.Networks")
			wantFailure(w, l.Check(w.Context(), "srv."+name), "private address")
		}
		for _, name := range []string{
			"127.0.0.1", "[::1]", "localhost", "", "@", home, "a.example.org:22",
		} {
			wantFailure(w, l.Check(w.Context(), name))
		}
		assert.Empty(w, w.dialed)
	})
}

func TestServices(t *testing.T) {
	for setting, restrict := range map[string]func(*Config){
		"Config.Services":        func(cfg *Config) { cfg.Services = []string{"PUSH.example.net"} },
		"Policy.AllowedServices": func(cfg *Config) { cfg.Policy.AllowedServices = service },
	} {
		t.Run(setting, func(t *testing.T) {
			inWorld(t, func(w *world) {
				const otherDomain = "other.example.net"
				var log journal
				l := w.home(restrict, log.at(slog.LevelWarn))
				w.remote(service)
				other := w.remote(otherDomain)
				wantFailure(w, publish(l, otherDomain), setting)

				reply, err := l.Forward(w.Context(), phone, command(otherDomain))
				assert.ErrorIs(w, err, push.ErrServiceNotAllowed)
				assert.ErrorIs(w, err, push.ErrNotPush)
				assert.Contains(w, string(reply), `<error type="cancel"><not-allowed `)
				assert.Regexp(w, "WARN.*"+juliet+".*"+otherDomain+".*"+setting, log.String())
				assert.Zero(w, w.dials())

				assert.NoError(w, publish(l, service))
				_, err = other.streamTo(w.Context(), home, operator)
				assert.ErrorContains(w, err, "not-authorized")
			})
		})
	}
}

// TestConfigIsCopied changes the slices of a Config after New.
func TestConfigIsCopied(t *testing.T) {
	inWorld(t, func(w *world) {
		services, networks := []string{service}, slices.Clone(loopback)
		l := w.home(func(cfg *Config) {
			cfg.Services = services
			cfg.Networks = networks
		})
		clear(services)
		clear(networks)
		w.remote(service)
		assert.NoError(w, publish(l, service))
	})
}

func TestBackoff(t *testing.T) {
	inWorld(t, func(w *world) {
		l, a := w.home(), w.addHost(service)
		for range 63 { // attempts after 0, 1, 3, 7, 15, 31 and 47 seconds
			wantFailure(w, publish(l, service), "connection refused")
			time.Sleep(time.Second)
		}
		assert.Equal(w, 7, w.dials())
		listener := w.listen(a, 5269)
		r := w.remoteAt(listener, service)
		assert.NoError(w, publish(l, service))

		listener.close()
		r.accepted()[0].close(nil)
		synctest.Wait()
		wantFailure(w, publish(l, service), "connection refused")
		w.remoteAt(w.listen(a, 5269), service)
		time.Sleep(minBackoff)
		assert.NoError(w, publish(l, service), "a success resets the backoff")
	})
}

// A phone call does not wait for a long backoff, but calls cause at most one
// attempt a second.
func TestCallShortensBackoff(t *testing.T) {
	inWorld(t, func(w *world) {
		l, a := w.home(), w.addHost(service)
		call := notification(juliet, service)
		call.Class = push.ClassUrgent
		began := time.Now()
		for range 10 {
			wantFailure(w, publishNote(l, call), "connection refused")
		}
		assert.Equal(w, 10, w.dials(), "each call waits for an attempt")
		assert.LessOrEqual(w, w.dials(), 1+int(time.Since(began)/minBackoff))
		for range 30 { // the last attempt begins the longest backoff
			time.Sleep(time.Second)
			wantFailure(w, publish(l, service), "connection refused")
		}
		w.remoteAt(w.listen(a, 5269), service)
		repaired := time.Now()
		assert.NoError(w, publishNote(l, call))
		assert.LessOrEqual(w, time.Since(repaired), minBackoff)
	})
}

func TestDomainsOfAccount(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service)
		w.remote("new.example.net")
		require.NoError(w, publishNote(l, notification("romeo@"+home, service)))
		for i := range maxNewDomains {
			wantFailure(w, publish(l, fmt.Sprint("d", i, ".example.org")), "DNS")
		}
		wantCause(w, publish(l, "new.example.net"), push.ErrUnsendable, "too many domains")
		wantFailure(w, l.Check(w.Context(), "unknown.example.net"), "DNS")
		assert.NoError(w, publish(l, service), "a known domain")
		time.Sleep(usagePeriod)
		assert.NoError(w, publish(l, "new.example.net"))
	})
}

// TestManyDomains checks that the streams are limited, and that a service in
// use keeps its stream.
func TestManyDomains(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r, idle := w.home(), w.remote(service), w.remote("idle.example.net")
		require.NoError(w, publish(l, "idle.example.net"))
		for i := range maxPeers + 1 {
			time.Sleep(time.Millisecond)
			if i%100 == 0 {
				require.NoError(w, publish(l, service))
			}
			assert.Error(w, publishNote(l,
				notification(fmt.Sprint(i, juliet), fmt.Sprint("d", i, ".example.org"))))
		}
		synctest.Wait()
		assert.Len(w, l.peers, maxPeers)
		assert.Len(w, r.accepted(), 1)
		assert.Error(w, idle.accepted()[0].ctx.Err())
	})
}

// TestDomainsOfOneAccount lets one account name more domains than the Link has
// room for. The streams that other accounts use have to stay.
func TestDomainsOfOneAccount(t *testing.T) {
	const otherDomain = "other.example.net"
	inWorld(t, func(w *world) {
		l, shared, other := w.home(), w.remote(service), w.remote(otherDomain)
		require.NoError(w, publish(l, otherDomain))
		for _, account := range []string{mallory, juliet, mallory} {
			require.NoError(w, publishNote(l, notification(account, service)))
		}
		for i := range maxPeers {
			time.Sleep(usagePeriod / maxNewDomains)
			n := notification(mallory, fmt.Sprint("d", i, ".example.org"))
			require.ErrorIs(w, publishNote(l, n), push.ErrNotReached)
		}
		synctest.Wait()
		assert.NoError(w, shared.accepted()[0].ctx.Err())
		assert.NoError(w, other.accepted()[0].ctx.Err())
	})
}

// TestPeerToReplace lists the accounts of the peers, the least recently used
// first. A dash stands for a peer of several accounts. The account m asks.
func TestPeerToReplace(t *testing.T) {
	for accounts, want := range map[string]string{
		"abc": "0", "abbbb": "0", "abbbbb": "1", "ammm": "0", "ammmm": "1",
		"aaaaaammmm": "0", "------aaaaa": "6", "a-----": "0", "-a": "0",
	} {
		l := &Link{peers: make(map[string]*peer)}
		for i, account := range accounts {
			p := &peer{domain: fmt.Sprint(i), used: time.Unix(int64(i), 0)}
			p.account = strings.Trim(string(account), "-")
			l.peers[p.domain] = p
		}
		assert.Equal(t, want, l.peerToReplace("m").domain, accounts)
	}
}

func TestDirectTLS(t *testing.T) {
	inWorld(t, func(w *world) {
		w.addSRV("xmpps-server", service, 1, 5270, "host.example.net")
		listener := w.listen(w.addHost("host.example.net"), 5270)
		go publish(w.home(), service)
		conn := tls.Server(must(listener.Accept()), &tls.Config{
			Certificates: []tls.Certificate{*ca.issue(service)},
			NextProtos:   []string{"xmpp-server"},
		})
		require.NoError(w, conn.Handshake())
		assert.Equal(w, "xmpp-server", conn.ConnectionState().NegotiatedProtocol, "XEP-0368 §3")

		s := newStream(w.Context(), conn)
		header := must(s.readHeader())
		assert.Equal(w, []string{home, service, ""}, []string{header.from, header.to, header.id})
		writeString(s, plainHeader+"<message/>")
		assert.ErrorContains(w, drain(s), "not-well-formed", "a failed attempt ends its stream")
	})
}

// TestEndDuringHandshake checks that no XML is written in the midst of TLS.
func TestEndDuringHandshake(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		s := newStream(w.Context(), w.rawHome(source(1)))
		require.NoError(w, w.newLink(service).requestTLS(s, home))
		synctest.Wait()
		assert.Zero(w, timed(func() { _ = l.Close() }))
		assert.Empty(w, remainder(s))
	})
}

func TestOwnCertificate(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.newLink(home, func(cfg *Config) { cfg.Domain = "münchen.example" })
		_, err := l.checkCertificate()
		assert.NoError(w, err, "the name cannot be compared")

		garbled := ca.issue(home)
		garbled.Certificate[0] = []byte("x")
		l = w.newLink(home, func(cfg *Config) { cfg.Certificate = fixed(garbled) })
		_, err = l.checkCertificate()
		assert.ErrorContains(w, err, "malformed certificate")
	})
}

// scriptAfterTLS starts a server for the service that negotiates TLS, and reads
// the header. It then writes the first text, and another one after each element
// that it reads. After the last text it reads to the end of the stream.
func (w *world) scriptAfterTLS(texts ...string) {
	listener, l := w.listen(w.addHost(service), 5269), w.newLink(service)
	go func() {
		in := &incoming{stream: newStream(l.ctx, must(listener.Accept()))}
		assert.NoError(w, l.acceptTLS(in))
		must(in.readHeader())
		for _, text := range texts {
			writeString(in, text)
			_, _ = in.read()
		}
		in.end(drain(in.stream))
	}()
}

func TestLoginFailures(t *testing.T) {
	const (
		external = `<mechanisms xmlns="` + nsSASL + `"><mechanism>EXTERNAL</mechanism></mechanisms>`
		dialback = `<dialback xmlns="urn:xmpp:features:dialback"/>`
		failure  = `<failure xmlns="` + nsSASL + `"><not-authorized/></failure>`
		success  = `<success xmlns="` + nsSASL + `"/>`
		result   = `<result xmlns="` + nsDialback + `" type=`
		refused  = "login: refused; ask the other server's operator: "
		lacks    = "this server's certificate lacks clientAuth"
		noWay    = "dialback: the other server has not connected back"
	)
	declaring := strings.Replace(plainHeader, ">", ` xmlns:db="`+nsDialback+`">`, 1)
	offering := func(header, features string) string {
		return header + "<stream:features>" + features + "</stream:features>"
	}
	ending := func(condition string) string {
		return "<stream:error><" + condition + "/></stream:error>"
	}
	anyUsage := func(c *x509.Certificate) { c.ExtKeyUsage = nil }
	for name, c := range map[string]struct {
		script []string
		ours   func(*x509.Certificate)
		want   []string
	}{
		"unknown host": {
			script: []string{plainHeader + ending("host-unknown")},
			want:   []string{"the service is down"},
		},
		"no greeting": {
			script: []string{plainHeader + ending("not-authorized")},
			want:   []string{refused + `it says "not-authorized"`},
		},
		"no mechanism": {
			script: []string{offering(plainHeader, "")},
			ours:   withClientAuth,
			want:   []string{refused + "it does not offer EXTERNAL"},
		},
		"no answer": {
			script: []string{offering(plainHeader, external)},
			want:   []string{refused + "timeout after 20s"},
		},
		"no restart": {
			script: []string{offering(plainHeader, external), success + "<html>"},
			want:   []string{refused + "the other side does not speak XMPP"},
		},
		"no clientAuth": {
			script: []string{offering(plainHeader, external), failure},
			want:   []string{lacks, "not-authorized"},
		},
		"any usage": {
			script: []string{offering(plainHeader, external), failure},
			ours:   anyUsage,
			want:   []string{refused + `it says "not-authorized"`},
		},
		"expired": {
			script: []string{offering(plainHeader, external), failure},
			ours:   expired,
			want:   []string{"this server's certificate is not valid", "expired"},
		},
		"dialback is declared but turned off": {
			script: []string{offering(declaring, external), failure, ending("invalid-namespace")},
			want:   []string{lacks, "not-authorized"},
		},
		"the stream ends with the failure": {
			script: []string{offering(declaring, external+dialback), failure + "</stream:stream>"},
			want:   []string{refused + `it says "not-authorized"`},
		},
		"the stream ends during dialback": {
			script: []string{offering(declaring, dialback), "</stream:stream>"},
			want:   []string{noWay, "it has closed the stream"},
		},
		"dialback fails": {
			script: []string{
				offering(declaring, external+dialback), failure,
				result + `"error"><error><remote-server-timeout/></error></result>`,
			},
			want: []string{noWay, "firewall blocks port 5269", `it says "remote-server-timeout"`},
		},
		"dialback hangs": {
			script: []string{offering(declaring, "")},
			want:   []string{noWay, "timeout after 20s"},
		},
		"another element is valid": {
			script: []string{offering(declaring, dialback), `<db:verify type="valid"/>`},
			want:   []string{noWay},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l := w.home(func(cfg *Config) {
					if c.ours != nil {
						cfg.Certificate = fixed(ca.issue(home, c.ours))
					}
				})
				w.scriptAfterTLS(c.script...)
				wantCause(w, publish(l, service), push.ErrNotReached, c.want...)
			})
		})
	}
}

// TestDialbackInHeader uses a server that offers dialback only by declaring its
// namespace in the header, as MongooseIM does (XEP-0220 §2.4.1).
func TestDialbackInHeader(t *testing.T) {
	inWorld(t, func(w *world) {
		l, listener := w.home(), w.listen(w.addHost(service), 5269)
		r := &remote{Link: w.newLink(service), w: w}
		go func() {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			in := &incoming{stream: newStream(r.ctx, conn)}
			if err = r.acceptTLS(in); err == nil {
				_, err = in.readHeader()
			}
			in.sendHeader(service, "", "s1") // declares the prefix db
			in.send(`<stream:features from="%s"/>`, service)
			for err == nil {
				var e element
				if e, err = in.read(); e.is(nsDialback, "result") {
					in.send(`<db:result from="%s" to="%s" type="%s"/>`, e.to, e.from, r.callBack(e))
				} else if e.Local == "iq" {
					r.write(string(result(e)[0]))
				}
			}
		}()
		assert.NoError(w, publish(l, service))
	})
}
