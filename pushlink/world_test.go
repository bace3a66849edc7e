package pushlink

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushtest"
	"github.com/xmpp-push/push/wishes"
)

// This file contains what the tests share: a certificate authority, a DNS
// server, and a network in memory with other servers.

const (
	home    = pushtest.Host
	service = pushtest.Service
	juliet  = "juliet@" + home
)

func TestMain(m *testing.M) {
	// Package net creates channels at its first lookup. They must not belong to
	// a bubble of package synctest.
	_, _ = new(zone).resolver().LookupNetIP(context.Background(), "ip", home+".")
	os.Exit(m.Run())
}

// An authority issues certificates through an intermediate certificate.
type authority struct {
	root, intermediate tls.Certificate
	roots              *x509.CertPool
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func sign(c *x509.Certificate, by *tls.Certificate) tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	if by == nil {
		by = &tls.Certificate{Leaf: c, PrivateKey: key}
	}
	if c.NotAfter.IsZero() {
		c.NotAfter = time.Date(2099, 1, 1, 0, 0, 0, 0, time.UTC)
	}
	c.NotBefore = time.Date(1990, 1, 1, 0, 0, 0, 0, time.UTC)
	der := must(x509.CreateCertificate(rand.Reader, c, by.Leaf, &key.PublicKey, by.PrivateKey))
	return tls.Certificate{
		Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der)),
	}
}

func newAuthority() *authority {
	template := func() *x509.Certificate {
		return &x509.Certificate{
			Subject: pkix.Name{CommonName: rand.Text()}, IsCA: true, BasicConstraintsValid: true,
			KeyUsage: x509.KeyUsageCertSign,
		}
	}
	a := &authority{root: sign(template(), nil), roots: x509.NewCertPool()}
	a.intermediate = sign(template(), &a.root)
	a.roots.AddCert(a.root.Leaf)
	return a
}

var ca = newAuthority()

// issue returns a certificate without clientAuth, unless a change adds it.
func (a *authority) issue(domain string, changes ...func(*x509.Certificate)) *tls.Certificate {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: domain}, DNSNames: []string{domain},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, change := range changes {
		change(template)
	}
	c := sign(template, &a.intermediate)
	c.Certificate = append(c.Certificate, a.intermediate.Certificate...)
	return &c
}

func withClientAuth(c *x509.Certificate) {
	c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
}

func expired(c *x509.Certificate) { c.NotAfter = time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC) }

func fixed(c *tls.Certificate) func() (*tls.Certificate, error) {
	return func() (*tls.Certificate, error) { return c, nil }
}

// A zone is a DNS server (RFC 1035 §4.1).
type zone struct {
	mu      sync.Mutex
	records map[string][]record // by name
	failing string              // a name whose queries fail
}

type record struct {
	typ  uint16
	data []byte
}

func (z *zone) add(name string, r record) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.records == nil {
		z.records = make(map[string][]record)
	}
	z.records[name] = append(z.records[name], r)
}

func (z *zone) addAddress(name string, a netip.Addr) {
	if a.Is4() {
		z.add(name, record{1, a.AsSlice()})
	} else {
		z.add(name, record{28, a.AsSlice()})
	}
}

func (z *zone) addSRV(service, domain string, priority, port uint16, target string) {
	data := must(binary.Append(nil, binary.BigEndian, []uint16{priority, 0, port}))
	for label := range strings.FieldsFuncSeq(target, func(r rune) bool { return r == '.' }) {
		data = append(append(data, byte(len(label))), label...)
	}
	z.add("_"+service+"._tcp."+domain, record{33, append(data, 0)})
}

// failSRV lets the queries for an SRV record fail.
func (z *zone) failSRV(service, domain string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.failing = "_" + service + "._tcp." + domain
}

func (z *zone) answer(query []byte) []byte {
	var labels []string
	i := 12
	for ; query[i] != 0; i += 1 + int(query[i]) {
		labels = append(labels, strings.ToLower(string(query[i+1:][:query[i]])))
	}
	typ := binary.BigEndian.Uint16(query[i+1:])
	reply := slices.Concat(query[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[12:i+5])
	z.mu.Lock()
	defer z.mu.Unlock()
	name := strings.Join(labels, ".")
	if name == z.failing {
		reply[3] |= 2 // server failure
		return reply
	}
	records := z.records[name]
	if records == nil {
		reply[3] |= 3 // no such name
	}
	for _, r := range records {
		if r.typ == typ {
			reply[7]++
			fields := []uint16{0xc00c, typ, 1, 0, 1, uint16(len(r.data))}
			reply = append(must(binary.Append(reply, binary.BigEndian, fields)), r.data...)
		}
	}
	return reply
}

// resolver returns a Resolver that asks z, without a socket.
func (z *zone) resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go func() {
				defer server.Close()
				query := make([]byte, 1500)
				if n, err := server.Read(query); err == nil {
					reply := z.answer(query[2:n])
					_, _ = server.Write(append(binary.BigEndian.AppendUint16(nil,
						uint16(len(reply))),
						reply...))
				}
			}()
			return client, nil
		}}
}

// A world is a network in memory. Nothing in it uses a socket.
type world struct {
	testing.TB
	zone

	mu        sync.Mutex
	listeners map[netip.AddrPort]*listener
	dialed    []netip.AddrPort
	hosts     uint16 // the number of addresses in use
}

// skipIfShort skips a test that takes much longer than the others.
func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
}

// inWorld runs f with virtual time.
func inWorld(t *testing.T, f func(w *world)) {
	synctest.Test(t, func(t *testing.T) { f(newWorld(t)) })
}

func newWorld(t testing.TB) *world {
	return &world{TB: t, listeners: make(map[netip.AddrPort]*listener)}
}

// addHost gives a name a new address in the network that Links may dial.
func (w *world) addHost(name string) netip.Addr {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hosts++
	a := netip.AddrFrom4([4]byte{127, 1, byte(w.hosts >> 8), byte(w.hosts)})
	w.addAddress(name, a)
	return a
}

type listener struct {
	net.Listener
	address netip.AddrPort
	conns   chan net.Conn
	closed  context.Context
	close   func()
}

func (w *world) listen(a netip.Addr, port uint16) *listener {
	l := &listener{address: netip.AddrPortFrom(a, port), conns: make(chan net.Conn)}
	l.closed, l.close = context.WithCancel(context.Background())
	w.Cleanup(l.close)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.listeners[l.address] = l
	return l
}

func (l *listener) Close() error { l.close(); return nil }

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.address) }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

// addressed is a connection with a remote address.
type addressed struct {
	net.Conn
	remote netip.Addr
}

func (c addressed) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.remote, 40000))
}

// dialFrom connects to a listener. Like TCP, the connection has buffers.
func (w *world) dialFrom(ctx context.Context, from netip.Addr,
	to netip.AddrPort) (net.Conn, error) {
	w.mu.Lock()
	l := w.listeners[to]
	w.dialed = append(w.dialed, to)
	w.mu.Unlock()
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}
	client, a := net.Pipe()
	b, server := net.Pipe()
	select {
	case l.conns <- addressed{server, from}:
	case <-l.closed.Done():
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	relay := func(from, to net.Conn) {
		chunks := make(chan []byte, 16)
		go func() {
			for chunk := range chunks {
				_, _ = to.Write(chunk)
			}
			_ = to.Close()
		}()
		defer close(chunks)
		for buffer := make([]byte, 2048); ; {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- slices.Clone(buffer[:n])
		}
	}
	go relay(a, b)
	go relay(b, a)
	return client, nil
}

func (w *world) dials() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.dialed)
}

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// newLink returns a Link that does not listen.
func (w *world) newLink(domain string, changes ...func(*Config)) *Link {
	cfg := Config{
		Domain: domain, Certificate: fixed(ca.issue(domain)),
		Roots: ca.roots, Resolver: w.resolver(), Networks: loopback,
	}
	for _, change := range changes {
		change(&cfg)
	}
	l, err := New(cfg)
	require.NoError(w, err)
	from := w.addHost("outgoing." + domain)
	l.dial = func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
		return w.dialFrom(ctx, from, to)
	}
	w.Cleanup(func() { _ = l.Close() })
	return l
}

// home returns a Link for the domain home that listens on port 5269.
func (w *world) home(changes ...func(*Config)) *Link {
	l := w.newLink(home, changes...)
	listener := w.listen(w.addHost(home), 5269)
	go func() { _ = l.Serve(listener) }()
	return l
}

// A remote is another server with a push service. It uses a Link to negotiate
// its streams. TestPeers checks that negotiation with real servers.
type remote struct {
	*Link
	w *world

	mu sync.Mutex
	// answer returns the replies to a stanza.
	answer func(e element) [][]byte
	// dialback is set if the remote offers only dialback.
	dialback bool
	received []string
	streams  []*incoming
}

// result returns the replies of a service that accepts everything.
func result(e element) [][]byte {
	if e.Local != "iq" || e.typ == "error" {
		return nil
	}
	return [][]byte{formatIQ("result", e.to, e.from, e.id, nil)}
}

func silence(element) [][]byte { return nil }

// remote starts a remote on port 5269 of its domain.
func (w *world) remote(domain string, changes ...func(*Config)) *remote {
	return w.remoteAt(w.listen(w.addHost(domain), 5269), domain, changes...)
}

func (w *world) remoteAt(l *listener, domain string, changes ...func(*Config)) *remote {
	r := &remote{Link: w.newLink(domain, changes...), w: w, answer: result}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			in := &incoming{stream: newStream(r.ctx, conn), keep: func() bool { return true }}
			r.mu.Lock()
			r.streams = append(r.streams, in)
			r.mu.Unlock()
			go func() { in.end(r.serve(in)) }()
		}
	}()
	return r
}

func (r *remote) answerWith(answer func(e element) [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.answer = answer
}

// count returns how many of the stanzas that r has received contain text.
func (r *remote) count(text string) int {
	n := 0
	for _, stanza := range r.stanzas() {
		if strings.Contains(stanza, text) {
			n++
		}
	}
	return n
}

func (r *remote) stanzas() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.received)
}

// accepted returns the streams that r has accepted, oldest first.
func (r *remote) accepted() []*incoming {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.streams)
}

func (r *remote) serve(in *incoming) error {
	features := `<mechanisms xmlns="` + nsSASL + `"><mechanism>EXTERNAL</mechanism></mechanisms>`
	if r.dialback {
		features = `<dialback xmlns="urn:xmpp:features:dialback"/>`
	}
	err := r.acceptTLS(in)
	if err == nil && r.dialback {
		_, err = in.readHeader()
		in.sendHeader(r.cfg.Domain, "", "s1")
		in.send(`<stream:features>` + features + `</stream:features>`)
	} else if err == nil {
		err = r.greet(in, features)
	}
	for err == nil {
		var e element
		switch e, err = in.read(); {
		case err != nil:
		case e.is(nsDialback, "result"):
			in.send(`<db:result from="%s" to="%s" type="%s"/>`, e.to, e.from, r.callBack(e))
		case e.Space != nsServer:
			err = r.handle(in, e)
		default:
			in.waive() // a remote reads faster than a Link lets a stranger write
			r.mu.Lock()
			r.received = append(r.received, string(e.data))
			answer := r.answer
			r.mu.Unlock()
			for _, reply := range answer(e) {
				r.write(string(reply))
			}
		}
	}
	return err
}

// callBack asks the listener of home whether a dialback key is valid.
func (r *remote) callBack(e element) string {
	s, err := r.connectHome()
	if err != nil {
		return "error"
	}
	defer s.end(nil)
	s.send(`<db:verify from="%s" to="%s" id="s1"> %s </db:verify>`, e.to, e.from, e.text)
	answer, _ := s.read()
	return answer.typ
}

// connectHome returns a stream to home that has TLS, but is not authenticated.
func (r *remote) connectHome() (*stream, error) {
	conn, err := r.connect(r.ctx, target{Target: home + ".", Port: 5269})
	if err != nil {
		return nil, err
	}
	s := newStream(r.ctx, conn)
	if err = r.startTLS(s, home, false); err == nil {
		_, err = r.restart(s, home)
	}
	return s, err
}

// logIn returns a new authenticated stream to home.
func (r *remote) logIn() *stream {
	s, err := r.open(&peer{domain: home, ctx: r.ctx})
	require.NoError(r.w, err)
	return s
}

// write sends XML to home, unless home cannot be reached.
func (r *remote) write(xml string) {
	if o, err := r.streamTo(r.ctx, home, operator); err == nil {
		writeString(o.stream, xml)
	}
}

// drain reads a stream until it ends, and returns the error.
func drain(s *stream) (err error) {
	for err == nil {
		_, err = s.read()
	}
	return err
}

// remainder returns the bytes that arrive until the connection ends.
func remainder(s *stream) string {
	_ = s.conn.SetReadDeadline(time.Now().Add(time.Minute))
	data, _ := io.ReadAll(s.r)
	return string(data)
}

func writeString(w io.Writer, s string) { _, _ = io.WriteString(w, s) }

func notification(account, service string) *push.Notification {
	return &push.Notification{
		Account: account, Service: service, Node: "n1", Unread: 1,
	}
}

// publish publishes for Juliet with the Engine's time limit.
func publish(l *Link, service string) error { return publishNote(l, notification(juliet, service)) }

func publishNote(l *Link, n *push.Notification) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return l.Publish(ctx, n)
}

// wantFailure checks that err disables no registration, and that the part of it
// that the Engine keeps contains all texts.
func wantFailure(t testing.TB, err error, texts ...string) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, push.OutcomeTransient, push.ReplyOf(err).Classify(), err)
	for _, text := range texts {
		require.Contains(t, new(push.Notification).ReplyOf(err).Detail, text)
	}
}

// wantCause is like wantFailure, and also checks how the Engine counts err.
func wantCause(t testing.TB, err error, want push.Failure, texts ...string) {
	t.Helper()
	wantFailure(t, err, texts...)
	require.Equal(t, want, new(push.Notification).ReplyOf(err).Failure, err)
}

// unanswered is the push.Failure of a publish that the service does not answer.
const unanswered = push.Failure(0)

// A journal collects the records of a logger.
type journal struct{ double.Log }

// at returns a change of Config that logs to j.
func (j *journal) at(level slog.Level) func(*Config) {
	return func(cfg *Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(j, &slog.HandlerOptions{Level: level}))
	}
}

// notice returns the message by which a service ends Juliet's registration.
func notice(from, to string) string {
	return `<message from="` + from + `" to="` + to + `"><pubsub node="n1" ` +
		`xmlns="http://jabber.org/protocol/pubsub"><affiliation jid="` + to +
		`" affiliation="none"/></pubsub></message>`
}

// command returns a client's request to register, like that of Conversations.
func command(to string) []byte {
	return []byte(`<iq xmlns="jabber:client" type="set" id="c1" to="` + to + `">` +
		`<command xmlns="http://jabber.org/protocol/commands" action="execute" node="register-push-fcm">` +
		`<x xmlns="jabber:x:data" type="submit"><field var="token"><value>a&amp;b</value></field></x>` +
		`</command></iq>`)
}

// push2 returns a notification of Push 2.0.
func push2(service, client string) *push.Notification {
	n := notification(juliet, service)
	n.Node = push.Push2Node + "phone"
	n.Wishes = &wishes.Wishes{Push2: &wishes.Push2{
		Client: wishes.NewSecret(client), Matches: []wishes.Match{{}},
	}}
	return n
}
