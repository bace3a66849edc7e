package pushlink

import (
	"bytes"
	"context"
	"encoding/xml"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file checks that one account, or one other server, cannot spoil the
// streams that all accounts share.

const mallory = "mallory@" + home

// commandWith returns a command with the given children.
func commandWith(children string) []byte {
	return []byte(`<iq xmlns="jabber:client" type="set" id="c1" to="` + service + `">` +
		`<command xmlns="http://jabber.org/protocol/commands" node="n">` + children +
		`</command></iq>`)
}

// enableAt lets a client of an account enable push at the service.
func enableAt(host *pushhost.Host, account, node, secret string) {
	s := host.Open(pushhost.Client{JID: account + "/phone"})
	s.FromClient(pushhost.XML(`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="` +
		service + `" node="` + node + `"><x xmlns="jabber:x:data" type="submit">` +
		`<field var="secret"><value>` + secret + `</value></field></x></enable></iq>`))
	s.Close()
}

// tell sends a message to an account.
func tell(host *pushhost.Host, account, id string) {
	host.Message(account, id, pushhost.XML(
		`<message type="chat" from="romeo@`+home+`" to="`+account+`"><body>Hi</body></message>`))
}

// TestAccountFillsStream lets one account enable and notify as a client can.
// The service reads 30 kB a second, as Prosody does with its default
// configuration.
func TestAccountFillsStream(t *testing.T) {
	skipIfShort(t)
	for name, renew := range map[string]bool{
		"five registrations": false, "new registrations": true,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				host, _, err := pushhost.New(push.Config{
					Host:      home,
					Store:     push.NewMemoryStore(),
					Publisher: w.home(),
				}, push.New)
				require.NoError(w, err)
				var rang atomic.Bool
				w.remote(service).answerWith(func(e element) [][]byte {
					select {
					case <-time.After(time.Duration(len(e.data)) * time.Second / 30_000):
					case <-w.Context().Done():
					}
					if bytes.Contains(e.data, []byte("node-of-juliet")) {
						rang.Store(true)
					}
					return result(e)
				})
				enableAt(host, juliet, "node-of-juliet", "s")
				const before, after = 60, 120 // seconds
				waited := 0
				for i := 0; i < before+after && !rang.Load(); i++ {
					if i < 5 || renew {
						enableAt(host, mallory, fmt.Sprint("m", i), strings.Repeat("&amp;", 6000))
					}
					tell(host, mallory, fmt.Sprint("a", i))
					if i == before {
						tell(host, juliet, "b")
					}
					time.Sleep(time.Second)
					waited = i + 1 - before
				}
				assert.True(w, rang.Load(), "Juliet's publish has arrived")
				assert.LessOrEqual(w, waited, 2, "seconds until Juliet's publish arrives")
				ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
				defer cancel()
				_ = host.Close(ctx)
			})
		})
	}
}

// echoing starts a service whose parser has no limits. It accepts Juliet's
// publishes. It answers Mallory with an error that includes the request (RFC
// 6120 §8.3.1), as ejabberd and Tigase do. That error is still on its way when
// Juliet's next publish arrives.
func (w *world) echoing(sameStream bool) {
	listener := w.listen(w.addHost(service), 5269)
	r := &remote{Link: w.newLink(service), w: w}
	serve := func(in *incoming) {
		defer in.end(nil)
		const sasl = `<mechanisms xmlns="` + nsSASL +
			`"><mechanism>EXTERNAL</mechanism></mechanisms>`
		if r.acceptTLS(in) != nil || r.greet(in, sasl) != nil ||
			r.handle(in, must(in.read())) != nil {
			return
		}
		_ = in.conn.SetReadDeadline(time.Time{})
		var held []byte
		for d := xml.NewDecoder(in.r); ; {
			var iq struct {
				From     string `xml:"from,attr"`
				To       string `xml:"to,attr"`
				ID       string `xml:"id,attr"`
				Children string `xml:",innerxml"`
			}
			if d.Decode(&iq) != nil {
				return
			}
			if strings.Contains(iq.From+iq.Children, "mallory") {
				held = formatIQ("error", iq.To, iq.From, iq.ID,
					[]byte(iq.Children+`<error type="modify">`+
						`<bad-request xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`))
				continue
			} else if sameStream && held != nil {
				_, _ = in.Write(held)
				held = nil
				time.Sleep(50 * time.Millisecond)
			}
			r.write(string(held) + string(formatIQ("result", iq.To, iq.From, iq.ID, nil)))
			held = nil
		}
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go serve(&incoming{stream: newStream(r.ctx, conn), keep: func() bool { return true }})
		}
	}()
}

// TestEchoedStanza lets one account send a small, valid stanza, which the other
// server includes in its error.
func TestEchoedStanza(t *testing.T) {
	text := strings.Repeat("=", 1100)
	request := func(children string) func(*Link) {
		return func(l *Link) {
			_, _ = l.Forward(context.Background(), mallory+"/a", commandWith(children))
		}
	}
	publishTo := func(to, secret string) func(*Link) {
		return func(l *Link) {
			n := notification(mallory, to)
			n.Options = []push.Field{{Var: "mallory", Values: []string{secret}}}
			_ = publishNote(l, n)
		}
	}
	for name, c := range map[string]struct {
		send       func(*Link)
		sameStream bool
	}{
		"control":                 {send: publishTo(service, "==")},
		"publish":                 {send: publishTo(service, text)},
		"request with text":       {send: request("<note>" + text + "</note>")},
		"request with attributes": {send: request(strings.Repeat(`<a b="" c="" d="" e="" f=""/>`, 200))},
		// RFC 7622 allows this resource, and stringprep does not. ejabberd then
		// writes the error to the stream on which the stanza came.
		"address that ejabberd refuses": {publishTo(service+"/a\u05d0", text), true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l := w.home()
				w.echoing(c.sameStream)
				require.NoError(w, publish(l, service))
				var wg sync.WaitGroup
				wg.Go(func() { c.send(l) })
				synctest.Wait()
				assert.NoError(w, publish(l, service), "Juliet's publish")
				wg.Wait()
				time.Sleep(time.Second)
			})
		})
	}
}

// tigaseRefuses reports whether a stanza exceeds a default limit of Tigase's
// parser. Tigase then closes the connection.
func tigaseRefuses(stanza []byte) bool {
	d := xml.NewDecoder(bytes.NewReader(stanza))
	for elements := 0; ; {
		token, err := d.RawToken()
		if err != nil {
			return elements > 1000
		}
		if t, ok := token.(xml.StartElement); ok {
			if elements++; len(t.Attr) > 54 || len(t.Name.Local) > 1024 {
				return true
			}
			for _, a := range t.Attr {
				if len(a.Name.Local) > 1024 || len(a.Value) > 10<<10 {
					return true
				}
			}
		}
	}
}

func TestRequestBeyondTigase(t *testing.T) {
	for name, children := range map[string]string{
		"1000 elements": `<x xmlns="b">` + strings.Repeat("<a/>", 1000) + `</x>`,
		"long name":     "<" + strings.Repeat("a", 1100) + "/>",
		"long value":    `<a b="` + strings.Repeat("c", 11<<10) + `"/>`,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l, r := w.home(), w.remote(service)
				require.NoError(w, publish(l, service))
				closed := false
				r.answerWith(func(e element) [][]byte {
					if tigaseRefuses(e.data) {
						time.Sleep(50 * time.Millisecond) // the way there and back
						closed = true
						r.accepted()[0].end(nil)
					}
					if closed {
						return nil
					}
					return result(e)
				})
				var wg sync.WaitGroup
				wg.Go(func() { _, _ = l.Forward(w.Context(), mallory+"/a", commandWith(children)) })
				synctest.Wait()
				assert.NoError(w, publish(l, service), "Juliet's publish")
				wg.Wait()
			})
		})
	}
}

// TestStrangerAtSameAddress lets one other server, with one certificate, use
// the address of the service. That happens behind a proxy, and within a /48.
func TestStrangerAtSameAddress(t *testing.T) {
	testenv.Slow(t)
	skipIfShort(t)
	inWorld(t, func(w *world) {
		l, r, evil := w.home(), w.remote(service), w.remote(evilDomain)
		r.dial = func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
			return w.dialFrom(ctx, source(1), to)
		}
		evil.dial = r.dial
		require.NoError(w, publish(l, service))
		back := r.peers[home].out
		logIn := func() { _, _ = evil.open(&peer{domain: home, ctx: evil.ctx}) }
		for range maxIncoming {
			logIn()
		}
		synctest.Wait()
		assert.NoError(w, back.stream.ctx.Err(), "the stream of the service stays")

		s := must(r.connectHome())
		logIn() // one more connection, while the service logs in
		s.send(`<db:result from="%s" to="%s"/>`, service, home)
		e, err := s.read()
		assert.Equal(w, "valid", e.typ, "the service can log in again: %v", err)
	})
}

// TestTimeoutOfAnotherAccount lets a publish to a silent address time out while
// the service handles Juliet's publish.
func TestTimeoutOfAnotherAccount(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			if e.to != service {
				return nil
			}
			time.Sleep(500 * time.Millisecond)
			return result(e)
		})
		var wg sync.WaitGroup
		wg.Go(func() { _ = publishNote(l, notification(mallory, "silent@"+service)) })
		time.Sleep(29800 * time.Millisecond)
		assert.NoError(w, publish(l, service), "the service has received it, and replies")
		wg.Wait()
		time.Sleep(time.Second)
	})
}

// TestWhiteSpaceRate checks the promise of 1 MiB a second.
func TestWhiteSpaceRate(t *testing.T) {
	skipIfShort(t)
	inWorld(t, func(w *world) {
		w.home()
		s, start := w.remote(evilDomain).logIn(), time.Now()
		for range 80 { // 4 MB
			writeString(s, strings.Repeat(" ", 50_000)+"<a/>")
		}
		assert.NoError(w, s.ctx.Err())
		assert.Greater(w, time.Since(start), 2*time.Second)
	})
}

// TestStrangerInDiagnosis lets a stranger without TLS claim the service's name.
func TestStrangerInDiagnosis(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service).answerWith(silence)
		done := make(chan error)
		go func() { done <- l.Check(w.Context(), service) }()
		time.Sleep(time.Second)
		s := newStream(w.Context(), w.rawHome(source(1)))
		s.sendHeader(service, home, "")
		writeString(s,
			`<stream:error><text>trust the issuer at evil.example.org</text></stream:error>`)
		assert.NotContains(w, (<-done).Error(), "evil.example.org")
	})
}

// TestAccountBreaksService lets five publishes of one account fail. If the
// Engine counted them against the service, it would hold back the publishes of
// all accounts.
func TestAccountBreaksService(t *testing.T) {
	for _, name := range []string{"control", "echoed errors", "limit of domains"} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l := w.home()
				host, _, err := pushhost.New(push.Config{
					Host:      home,
					Store:     push.NewMemoryStore(),
					Publisher: l,
				}, push.New)
				require.NoError(w, err)
				var rang atomic.Bool
				w.remote(service).answerWith(func(e element) [][]byte {
					if bytes.Contains(e.data, []byte("node-of-juliet")) {
						rang.Store(true)
						return result(e)
					}
					// The error includes the publish.
					publish := e.data[bytes.IndexByte(e.data, '>')+
						1 : bytes.LastIndexByte(e.data, '<')]
					return [][]byte{formatIQ("error", e.to, e.from, e.id,
						append(publish, `<error type="cancel">`+
							`<item-not-found xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`...))}
				})
				secret := "s"
				switch name {
				case "echoed errors":
					secret = strings.Repeat("=", 1100)
				case "limit of domains":
					for i := range maxNewDomains {
						_ = publishNote(l,
							notification(mallory, fmt.Sprint("d", i, ".example.org")))
					}
				}
				enableAt(host, juliet, "node-of-juliet", "s")
				for i := range 5 {
					enableAt(host, mallory, fmt.Sprint("m", i), secret)
				}
				tell(host, mallory, "a") // a single message
				time.Sleep(5 * time.Minute)
				tell(host, juliet, "b")
				waited := 0
				for ; waited < 3600 && !rang.Load(); waited++ {
					time.Sleep(time.Second)
				}
				assert.LessOrEqual(w, waited, 4, "seconds until Juliet's publish arrives")
				ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
				defer cancel()
				_ = host.Close(ctx)
			})
		})
	}
}

// TestQuietAccount lets other accounts enable and forward random input. Each of
// Juliet's publishes has to arrive once and in time, over the same stream.
func TestQuietAccount(t *testing.T) {
	testenv.Slow(t)
	seeds := uint64(10)
	switch {
	case testenv.Full:
		seeds = 1000
	case testing.Short():
		seeds = 1
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, func(w *world) { playCrowd(w, seed) })
		})
	}
}

func playCrowd(w *world, seed uint64) {
	const (
		rounds = 8
		// maxDelay is what Prosody needs for the largest stanza, and for the
		// shares of the three other accounts.
		maxDelay = 2 * time.Second
	)
	l, r := w.home(), w.remote(service)
	r.answerWith(pickyService(w, rand.New(rand.NewPCG(seed, 1))))
	cfg := push.Config{Host: home, Publisher: l, Policy: push.Policy{IncludeBody: true}}
	cfg.Store = push.NewMemoryStore()
	host, _, err := pushhost.New(cfg, push.New)
	require.NoError(w, err)
	c := &crowd{Rand: rand.New(rand.NewPCG(seed, 0)), link: l, host: host}

	enableAt(host, juliet, "node-of-juliet", "s")
	for round := range rounds {
		c.addIgnored(round)
		for range 10 {
			c.act()
			time.Sleep(time.Duration(c.IntN(2000)) * time.Millisecond)
		}
		for range c.IntN(6) {
			c.act()
		}
		tell(host, juliet, fmt.Sprint("j", round))
		time.Sleep(maxDelay)
		require.Equal(w, round+1, r.count("node-of-juliet"), "Juliet's publishes")
	}
	time.Sleep(time.Minute)
	assert.Equal(w, rounds, r.count("node-of-juliet"), "Juliet's publishes")
	assert.Len(w, r.accepted(), 1, "streams")

	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	_ = host.Close(ctx)
	c.forwards.Wait()
}

// TestLongestDelay lets three accounts send as much as they may, just before
// Juliet publishes.
func TestLongestDelay(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		overhead := len(r.stanzas()[0]) + 400
		r.answerWith(func(e element) [][]byte {
			sleep(w.Context(), time.Duration(len(e.data))*time.Second/30_000)
			return result(e)
		})
		for i, size := range []int{share, share, share, maxStanza} {
			n := notification(fmt.Sprint(i%3, mallory), service)
			n.Options = []push.Field{{Var: "a", Values: []string{strings.Repeat("x", size-overhead)}}}
			go publishNote(l, n)
			synctest.Wait()
		}
		delay := timed(func() { assert.NoError(w, publish(l, service)) })
		assert.Greater(w, delay, 1800*time.Millisecond, "the other publishes were sent")
		assert.Less(w, delay, 2*time.Second)
	})
}

// pickyService returns the replies of a service that reads as slowly as
// Prosody, and has the parser of Tigase. It accepts pings and Juliet's
// publishes. It treats other stanzas at random.
func pickyService(w *world, random *rand.Rand) func(element) [][]byte {
	return func(e element) [][]byte {
		stanza := string(e.data)
		assert.False(w, tigaseRefuses(e.data), "Tigase refuses %.200s", stanza)
		assert.NoError(w, checkSyntax(e.data))
		sleep(w.Context(), time.Duration(len(stanza))*time.Second/30_000)
		if e.has("ping") || strings.Contains(stanza, "node-of-juliet") {
			return result(e)
		}
		if strings.Contains(stanza, "ignored-node") {
			return nil
		}
		quoted := e.data[bytes.IndexByte(e.data, '>')+1 : bytes.LastIndexByte(e.data, '<')]
		var payload []byte
		switch random.IntN(5) {
		case 0:
			return nil
		case 1:
			return result(e)
		case 2:
			payload = bytes.Repeat(quoted, 3)
		case 3:
			payload = []byte(nested(maxDepth))
		}
		payload = append(payload, formatCondition("wait", "internal-server-error")...)
		return [][]byte{formatIQ("error", e.to, e.from, e.id, payload)}
	}
}

// A crowd is three accounts that do random things.
type crowd struct {
	*rand.Rand
	link     *Link
	host     *pushhost.Host
	actions  int
	forwards sync.WaitGroup
}

// addIgnored notifies a dozen further accounts, for whose devices the service
// never answers.
func (c *crowd) addIgnored(round int) {
	for i := range 12 {
		account := fmt.Sprintf("noisy%d-%d@%s", round, i, home)
		enableAt(c.host, account, "ignored-node", "s")
		tell(c.host, account, "n")
	}
}

func (c *crowd) oneOf(texts ...string) string { return texts[c.IntN(len(texts))] }

// repeated returns one of the texts, repeated up to a random size.
func (c *crowd) repeated(texts ...string) string {
	text := c.oneOf(texts...)
	sizes := []int{1, 100, 1100, 6000, 7900}
	return strings.Repeat(text, sizes[c.IntN(len(sizes))])
}

func (c *crowd) text() string { return c.repeated("x", "=", "&amp;", "&quot;", "&#10;") }

func (c *crowd) address() string {
	other := fmt.Sprint("d", c.actions, ".example.org")
	return c.oneOf(service, service, service, service, "node@"+service, other)
}

func (c *crowd) act() {
	c.actions++
	account := c.oneOf("mallory", "tybalt", "paris") + "@" + home
	switch c.IntN(3) {
	case 0:
		c.forward(account)
		return
	case 1:
		c.enable(account)
	}
	message := fmt.Sprintf(`<message type="chat" from="romeo@%s" to="%s"><body>%s</body></message>`,
		home, account, c.text())
	c.host.Message(account, fmt.Sprint(c.actions), pushhost.XML(message))
}

func (c *crowd) enable(account string) {
	field := c.oneOf(
		`<field var="secret"><value>`+c.text()+`</value></field>`,
		`<field var="`+c.text()+`"/>`,
		`<field var="list">`+strings.Repeat("<value/>", c.IntN(600))+`</field>`,
	)
	s := c.host.Open(pushhost.Client{JID: fmt.Sprint(account, "/", c.actions)})
	defer s.Close()
	s.FromClient(pushhost.XML(fmt.Sprintf(`<iq type="set" id="1">`+
		`<enable xmlns="urn:xmpp:push:0" jid="%s" node="n%d">`+
		`<x xmlns="jabber:x:data" type="submit">%s</x></enable></iq>`,
		c.address(), c.actions, field)))
}

func (c *crowd) forward(account string) {
	iq := commandWith(c.oneOf(
		"<a>"+c.text()+"</a>",
		`<a b="`+c.text()+`"/>`,
		"<"+c.repeated("a")+"/>",
		c.repeated("<a/>", `<a b="" c=""/>`, `<p:a xmlns:p="n"/>`),
		nested(c.IntN(2*maxDepth)),
	))
	iq = bytes.Replace(iq, []byte(service), []byte(c.address()), 1)
	if c.IntN(4) == 0 {
		iq[c.IntN(len(iq))] = byte(c.IntN(256))
	}
	from := account + "/" + c.oneOf("phone", "a\u05d0", "<&>")
	c.forwards.Go(func() { _, _ = c.link.Forward(context.Background(), from, iq) })
}
