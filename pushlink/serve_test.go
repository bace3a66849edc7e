package pushlink

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the streams that other servers open.

const evilDomain = "evil.example.org"

// countNotices starts home, and counts what it passes to its host.
func (w *world) countNotices() (*Link, *atomic.Int64) {
	n := new(atomic.Int64)
	return w.home(func(cfg *Config) { cfg.Notice = func(push.AffiliationNone) { n.Add(1) } }), n
}

// rawHome connects to the listener of home.
func (w *world) rawHome(from netip.Addr) net.Conn {
	a := must(w.resolver().LookupNetIP(w.Context(), "ip4", home+"."))[0].Unmap()
	conn := must(w.dialFrom(w.Context(), from, netip.AddrPortFrom(a, 5269)))
	w.Cleanup(func() { _ = conn.Close() })
	return conn
}

func source(i int) netip.Addr { return netip.AddrFrom4([4]byte{127, 2, byte(i >> 8), byte(i)}) }

// TestImpostors tries to end a registration in the name of the service.
func TestImpostors(t *testing.T) {
	auth := func(name string) string {
		return `<auth xmlns="` + nsSASL + `" mechanism="EXTERNAL">` +
			base64.StdEncoding.EncodeToString([]byte(name)) + `</auth>` + plainHeader
	}
	dialback := `<db:result from="` + service + `" to="` + home + `">key</db:result>`
	for _, c := range []struct {
		name        string
		certificate *tls.Certificate
		before      string
		want        int64
	}{
		{"the service with SASL", ca.issue(service), auth(""), 1},
		{"the service with dialback", ca.issue(service), dialback, 1},
		{"no login", ca.issue(service), "", 0},
		{"another domain's certificate", ca.issue(evilDomain), auth(service), 0},
		{"the same with dialback", ca.issue(evilDomain), dialback, 0},
		{"another domain's login", ca.issue(evilDomain), auth(evilDomain), 0},
		{"dialback after that", ca.issue(evilDomain), auth(evilDomain) + strings.Replace(dialback,
			" from", ` xmlns:db="`+nsDialback+`" from`, 1), 0},
		{"a result of its own", ca.issue(evilDomain), strings.Replace(dialback, " from", ` type="valid" from`, 1), 0},
		{"an unknown issuer", newAuthority().issue(service), auth(service), 0},
		{"an expired certificate", ca.issue(service, expired), dialback, 0},
		{"no certificate", &tls.Certificate{}, auth(service), 0},
		{"a stolen certificate without its key",
			&tls.Certificate{
				Certificate: ca.issue(service).Certificate,
				PrivateKey:  ca.issue(service).PrivateKey,
			},
			auth(service), 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				_, notices := w.countNotices()
				s := newStream(w.Context(), tls.Client(w.rawHome(source(1)), &tls.Config{
					ServerName: home, RootCAs: ca.roots,
					Certificates: []tls.Certificate{*c.certificate},
				}))
				s.sendHeader(service, home, "")
				writeString(s, c.before+notice(service, juliet))
				go func() { _, _ = io.Copy(io.Discard, s.conn) }()
				time.Sleep(time.Second)
				assert.Equal(w, c.want, notices.Load())
				assert.Equal(w, 1, w.dials(), "a stranger must not make the Link connect")
			})
		})
	}
}

func TestWithoutTLS(t *testing.T) {
	inWorld(t, func(w *world) {
		_, notices := w.countNotices()
		for text, want := range map[string]string{
			plainHeader + notice(service, juliet):                    "policy-violation",
			strings.Replace(plainHeader, ">", ` to="a.example">`, 1): "host-unknown",
			"GET / HTTP/1.1\r\n":                                     "not-well-formed",
			"<html>":                                                 "invalid-namespace",
			plainHeader + "<!-- -->":                                 "restricted-xml",
			"<a" + strings.Repeat(` b=""`, maxAttrs+1):               "policy-violation",
		} {
			conn := w.rawHome(source(1))
			writeString(conn, text)
			assert.Regexp(w, "<stream:stream .*<stream:error><"+want,
				string(must(io.ReadAll(conn))))
		}

		// Text after <starttls/> must not count as part of the TLS stream.
		s := newStream(w.Context(), w.rawHome(source(1)))
		writeString(s, plainHeader+`<starttls xmlns="`+nsTLS+`"/>`+plainHeader+
			`<result xmlns="`+nsDialback+`" from="`+service+`" to="`+home+`"/>`+
			notice(service, juliet))
		must(s.readHeader())
		must(s.read())
		must(s.read())
		require.NoError(w, s.secure(tls.Client(s.conn, w.newLink(service).tlsConfig(home))))
		time.Sleep(time.Second)
		assert.Zero(w, notices.Load())
	})
}

// TestNoRelay sends what an authenticated server must not get through.
func TestNoRelay(t *testing.T) {
	inWorld(t, func(w *world) {
		l, notices := w.countNotices()
		evil, r := w.remote(evilDomain), w.remote(service)
		require.NoError(w, publish(l, service))
		dials := w.dials() + 1
		for _, to := range []string{juliet, juliet + "/phone", home, service, "romeo@" + service} {
			for _, stanza := range []string{
				`<message from="%s" to="%s"><body>spam</body></message>`,
				`<presence type="subscribe" from="%s" to="%s"/>`,
				`<iq type="get" id="1" from="%s" to="%s"><ping xmlns="urn:xmpp:ping"/></iq>`,
				`<iq type="result" id="1" from="%s" to="%s"/>`,
			} {
				evil.write(string(format(stanza, evilDomain, to)))
			}
		}
		evil.write(notice(evilDomain, "romeo@"+service))
		evil.write(strings.Replace(notice(evilDomain, juliet), " from",
			` xmlns="jabber:client" from`, 1))
		evil.write(strings.Replace(notice(service, juliet), " from",
			` xmlns:x="x" x:from="`+evilDomain+`" from`, 1))
		time.Sleep(time.Second)
		assert.Zero(w, notices.Load())
		assert.Len(w, r.stanzas(), 1)
		assert.Empty(w, evil.stanzas())
		assert.Equal(w, dials, w.dials())

		// A request is answered if there is a stream to its sender.
		r.write(string(formatIQ("get", service, juliet, strings.Repeat("q", maxTag), nil)))
		r.write(`<iq type="get" id="q" from="` + service + `" to="` + juliet +
			`"><query xmlns="q"/></iq>`)
		time.Sleep(time.Second)
		assert.Equal(w, string(formatError(juliet, service, "q", "cancel", "service-unavailable")),
			r.stanzas()[1])
	})
}

// TestElementLimits sends elements at and beyond each limit, and then a key.
func TestElementLimits(t *testing.T) {
	sized := func(n int) string { return "<a>" + strings.Repeat("x", n-len("<a></a>")) + "</a>" }
	attrs := func(n int) string { return "<a" + strings.Repeat(` b=""`, n) + "/>" }
	for name, c := range map[string]struct{ largest, tooLarge string }{
		"size":       {sized(maxElement), sized(maxElement + 1)},
		"depth":      {nested(maxDepth), nested(maxDepth + 1)},
		"attributes": {attrs(maxAttrs), attrs(maxAttrs + 1)},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.home()
				r := w.remote(service)
				for text, want := range map[string]string{
					c.largest:  "not-authorized",
					c.tooLarge: "policy-violation",
				} {
					stranger := must(r.connectHome())
					go writeString(stranger, text)
					assert.ErrorContains(w, drain(stranger), want)
				}

				s := r.logIn()
				writeString(s, c.tooLarge)
				s.send(`<db:verify from="%s" to="%s" id="1"/>`, service, home)
				assert.Equal(w, "invalid", must(s.read()).typ, "an authenticated stream stays")
			})
		})
	}
}

func TestUnfinishedElement(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		s := w.remote(service).logIn()
		s.send("<a/>\n") // an idle stream stays open
		time.Sleep(time.Hour)
		start := time.Now()
		s.send("<a>")
		assert.ErrorContains(w, drain(s), "connection-timeout")
		assert.Equal(w, ioTimeout, time.Since(start))
	})
}

// TestClosingTag checks that the Link answers a closing tag (RFC 6120 §4.4).
func TestClosingTag(t *testing.T) {
	inWorld(t, func(w *world) {
		var log journal
		l := w.home(log.at(slog.LevelDebug))
		s := w.remote(service).logIn()
		s.send("</stream:stream>")
		assert.Equal(w, "</stream:stream>", remainder(s))
		synctest.Wait()
		assert.Regexp(w, "an incoming stream has ended.*"+service, log.String())
		assert.Empty(w, l.incoming)
	})
}

// TestSharedStream logs in several domains on one stream (XEP-0220 §2.6).
func TestSharedStream(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		r := w.remote(service, func(cfg *Config) {
			cfg.Certificate = fixed(ca.issue("*.example.net"))
		})
		logIn := func(s *stream, domain string) string {
			s.send(`<db:result from="%s" to="%s"/>`, domain, home)
			return must(s.read()).typ
		}
		s, start := must(r.connectHome()), time.Now()
		assert.Equal(w, "valid", logIn(s, service))
		assert.Equal(w, "invalid", logIn(s, evilDomain))
		for i := range maxDomains - 1 {
			assert.Equal(w, "valid", logIn(s, fmt.Sprint("d", i, ".example.net")))
		}
		assert.Equal(w, "invalid", logIn(s, "last.example.net"))
		assert.Greater(w, time.Since(start), 5*proofCost, "logins are costly")

		s, start = must(r.connectHome()), time.Now()
		assert.Equal(w, "invalid", logIn(s, evilDomain))
		assert.Equal(w, io.EOF, drain(s))
		assert.Zero(w, time.Since(start))
	})
}

// addStreams lets l have n more authenticated streams, without their cost.
func addStreams(l *Link, n int, identity func(i int) (domain, certificate string)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range n {
		domain, certificate := identity(i)
		in := &incoming{stream: new(stream), domains: []string{domain}, origin: certificate}
		in.end = func(error) {}
		l.incoming = append(l.incoming, in)
	}
}

// TestStrangersLogins lets a stranger take all room for authenticated streams.
func TestStrangersLogins(t *testing.T) {
	name := func(i int) string { return fmt.Sprint(i, ".", evilDomain) }
	for title, c := range map[string]struct {
		identity func(i int) (domain, certificate string)
		peers    []string
	}{
		"one certificate": {identity: func(i int) (string, string) { return name(i), "c" }},
		"many certificates": {
			identity: func(i int) (string, string) { return name(i), name(i) },
			peers:    []string{service},
		},
		"a peer": {
			identity: func(i int) (string, string) { return evilDomain, name(i) },
			peers:    []string{evilDomain},
		},
	} {
		t.Run(title, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l, r := w.home(), w.remote(service)
				oldest := must(r.streamTo(w.Context(), home, operator)).stream
				for _, domain := range c.peers {
					_ = publish(l, domain)
				}
				addStreams(l, maxAuthenticated-1, c.identity)
				newest := must(w.remote("new.example.net").streamTo(w.Context(), home, operator)).stream
				synctest.Wait()
				assert.NoError(w, oldest.ctx.Err())
				assert.NoError(w, newest.ctx.Err())
				assert.Len(w, l.incoming, maxAuthenticated)
			})
		})
	}
}

// TestStrangersConnections lets a stranger take all room for logins.
func TestStrangersConnections(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		addStreams(l, maxIncoming-3, func(int) (string, string) { return service, "c" })
		var streams []*stream
		for _, from := range []string{"127.2.0.1", "fd00:0:1:1::1", "fd00:0:1:2::1", "127.2.0.2"} {
			s := newStream(w.Context(), w.rawHome(netip.MustParseAddr(from)))
			writeString(s, plainHeader)
			must(s.readHeader())
			streams = append(streams, s)
		}
		assert.ErrorContains(w, drain(streams[1]), "resource-constraint")
		synctest.Wait()
		assert.Len(w, l.incoming, maxIncoming)
	})
}

// TestCosts sends elements of each kind that the Link does not await.
func TestCosts(t *testing.T) {
	const least = time.Second / 4096
	for text, cost := range map[string]time.Duration{
		notice(service, juliet):                                 noticeCost + least,
		`<message from="` + service + `" to="` + juliet + `"/>`: least,
		`<db:verify to="` + home + `"/>`:                        least,
		`<db:result to="other.example.com"/>`:                   least,
		"<a>" + strings.Repeat("x", 4089) + "</a>":              16 * least,
		strings.Repeat(" ", 4092) + "<a/>":                      16 * least,
	} {
		synctest.Test(t, func(t *testing.T) {
			l := must(New(Config{
				Domain:      home,
				Certificate: fixed(ca.issue(home)),
				Notice:      func(push.AffiliationNone) {},
			}))
			const n = 20
			in := &incoming{stream: replay(t, strings.Repeat(text, n)), domains: []string{service}}
			in.waive()
			start := time.Now()
			in.busyUntil = start.Add(time.Second) // the free second is used up
			for range n {
				require.NoError(t, l.handle(in, must(in.read())))
			}
			assert.InEpsilon(t, n*cost, time.Since(start), 0.02, "%.60s", text)
		})
	}
}

func TestLoginTime(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		start := time.Now()
		s := must(w.remote(evilDomain).connectHome())
		for s.ctx.Err() == nil {
			s.send(`<db:verify from="%s" to="%s" id="1">guess</db:verify>`, service, home)
			if e, err := s.read(); err == nil {
				assert.Equal(w, "invalid", e.typ)
				time.Sleep(7 * time.Second)
			}
		}
		assert.Equal(w, 35*time.Second, time.Since(start))
	})
}

// TestConnectionFlood opens connections that send most of a large element.
func TestConnectionFlood(t *testing.T) {
	skipIfShort(t)
	for name, from := range map[string]func(i int) netip.Addr{
		"one address":    func(int) netip.Addr { return source(1) },
		"many addresses": source,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l, r := w.home(), w.remote(service)
				require.NoError(w, publish(l, service))
				back := r.peers[home].out
				slow := must(w.remote("slow.example.net").connectHome())
				text := plainHeader + "<a>" + strings.Repeat("x", 4000)
				var sizes []int
				for i := range 4 * maxIncoming {
					conn := must(w.dialFrom(w.Context(), from(i), w.dialed[1]))
					writeString(conn, text)
					go func() { _, _ = io.Copy(io.Discard, conn); _ = conn.Close() }()
					if (i+1)%maxIncoming == 0 {
						synctest.Wait()
						sizes = append(sizes, testenv.Heap())
					}
				}
				t.Log("bytes in use:", sizes)
				// Time stands still, so the timers of closed pipes remain.
				assert.Less(w, sizes[3], sizes[0]*13/10)
				assert.Len(w, l.incoming, maxIncoming)
				assert.NoError(w, back.stream.ctx.Err(), "an authenticated stream stays")
				w.remote("new.example.net")
				assert.NoError(w, publish(l, "new.example.net"))
				if name == "one address" {
					slow.send(`<db:result from="slow.example.net" to="%s"/>`, home)
					assert.Equal(w, "valid", must(slow.read()).typ, "a login from elsewhere stays")
				}
			})
		})
	}
}

// TestStanzaFlood sends stanzas that all differ on an authenticated stream.
func TestStanzaFlood(t *testing.T) {
	testenv.Slow(t)
	skipIfShort(t)
	inWorld(t, func(w *world) {
		l, notices := w.countNotices()
		w.remote(service)
		evil := w.remote(evilDomain)
		evil.answerWith(func(e element) [][]byte {
			evil.mu.Lock()
			evil.received = nil
			evil.mu.Unlock()
			return result(e)
		})
		require.NoError(w, publish(l, evilDomain))
		s, start := evil.logIn(), time.Now()
		const rounds = 16_000
		var sizes []int
		for i := range rounds {
			user := fmt.Sprint("u", i, "@")
			writeString(s, notice(evilDomain, user+home)+
				string(formatIQ("result", evilDomain, home, user,
					fmt.Appendf(nil, `<p%d:a xmlns:p%[1]d="n"/>`, i)))+
				string(formatIQ("get", user+evilDomain, home, user, nil)))
			if (i+1)%(rounds/4) == 0 {
				synctest.Wait()
				sizes = append(sizes, testenv.Heap())
				now := time.Now()
				require.NoError(w, publish(l, service))
				require.Zero(w, time.Since(now))
			}
		}
		t.Log("bytes in use:", sizes)
		// The heap of the whole process varies by about 100 kB without a leak.
		assert.Less(w, sizes[3], sizes[1]+50*rounds/2, "each round has left 50 bytes behind")
		assert.Less(w, float64(notices.Load()), 100*(time.Since(start).Seconds()+2))
		assert.Greater(w, notices.Load(), int64(rounds/2))
	})
}

func TestReadRate(t *testing.T) {
	skipIfShort(t)
	inWorld(t, func(w *world) {
		w.home()
		s, start := w.remote(evilDomain).logIn(), time.Now()
		for range 80 { // 4 MB
			writeString(s, "<a>"+strings.Repeat("x", 50_000)+"</a>")
		}
		assert.InDelta(w, 3, time.Since(start).Seconds(), 0.5)
	})
}

// TestEvict lists the owners of streams, oldest first. P and Q are peers.
func TestEvict(t *testing.T) {
	for owners, want := range map[string]int{
		"abc": 0, "abb": 1, "PQ": 0, "Pab": 1, "aP": 0, "PPa": 0, "aPP": 1, "PPaa": 2, "PPQaa": 3,
	} {
		l := &Link{peers: map[string]*peer{"P": {}, "Q": {}}}
		addStreams(l, len(owners), func(i int) (string, string) {
			return owners[i : i+1], owners[i : i+1]
		})
		victim := l.incoming[want]
		l.evict(l.incomingStreams(true))
		assert.False(t, slices.Contains(l.incoming, victim), owners)
	}
}

// TestOwnerOfStream lets servers log in from one address.
func TestOwnerOfStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r, evil := w.home(), w.remote(service), w.remote(evilDomain)
		evil.dial = r.dial
		oldest, second := r.logIn(), evil.logIn()
		evil.logIn()
		synctest.Wait()
		l.mu.Lock()
		l.evict(l.incomingStreams(true))
		l.mu.Unlock()
		assert.ErrorContains(w, drain(second), "resource-constraint")

		// The stream is still open, and ignores a second login.
		oldest.send(`<auth xmlns="%s" mechanism="EXTERNAL">=</auth>`, nsSASL)
		oldest.send(`<db:verify from="%s" to="%s" id="1"/>`, service, home)
		assert.Equal(w, "verify", must(oldest.read()).Local)
	})
}

// TestHeaderOfListener checks RFC 6120 §4.7.
func TestHeaderOfListener(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		s := newStream(w.Context(), w.rawHome(source(1)))
		s.sendHeader(service, home, "")
		header := must(s.readHeader())
		assert.Equal(w, []string{home, service}, []string{header.from, header.to})
		assert.NotEmpty(w, header.id)
	})
}

// TestDialbackForOtherDomain checks XEP-0220 §2.2.1: a server that offers
// <errors/> answers a key for a domain that it does not serve with an error.
func TestDialbackForOtherDomain(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		s := must(w.remote(service).connectHome())
		defer s.endAfter(time.Minute)()
		s.send(`<db:result from="%s" to="%s">key</db:result>`, service, home)
		require.Equal(w, "valid", must(s.read()).typ)
		s.send(`<db:result from="%s" to="rooms.%s">key</db:result>`, service, home)
		e, err := s.read()
		assert.Equal(w, "error", e.typ, "%v", err)
		assert.True(w, e.is(nsDialback, "result") && e.has("item-not-found"))

		s.send(`<db:verify from="%s" to="rooms.%s" id="1">key</db:verify>`, service, home)
		e = must(s.read())
		assert.True(w, e.is(nsDialback, "verify") && e.has("item-not-found"))
		assert.Equal(w, "1", e.id)
	})
}
