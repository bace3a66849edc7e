//go:build linux

package pushlink

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/daemon"
	xmpppeer "github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests with Debian's Prosody and ejabberd. They run in a network
// namespace that has only the loopback interface, so that no packet can leave
// the machine. The push services are components (XEP-0114) in the test.

const isolatedEnv = "PUSHLINK_ISOLATED"

// prepared is set when this process has set its namespace up.
var prepared bool

// isolate reports whether the test runs in the namespace. If not, isolate runs
// the test there, in a new process with the given arguments.
func isolate(t testing.TB, args ...string) bool {
	if prepared {
		return true
	}
	if prepared = os.Getenv(isolatedEnv) != ""; prepared {
		require.Equal(t, 1, os.Getpid(), "the process is not in a namespace of its own")
		out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput()
		require.NoError(t, err, "%s", out)
		// These mounts exist only in the namespace.
		for name, text := range map[string]string{
			"resolv.conf":   "nameserver 127.0.0.1\n",
			"nsswitch.conf": "passwd: files\nhosts: files dns\n",
		} {
			path := filepath.Join(t.TempDir(), name)
			require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
			require.NoError(t, syscall.Mount(path, "/etc/"+name, "", syscall.MS_BIND, ""))
		}
		return true
	}
	if testing.Short() {
		t.Skip("starts other servers")
	}
	for _, program := range []string{"prosody", "erl", "ip", "unshare", ejabberdExample} {
		_, notInPath := exec.LookPath(program)
		if _, noFile := os.Stat(program); notInPath != nil && noFile != nil {
			testenv.Missing(t, "no %s; install prosody, lua-unbound, ejabberd, iproute2", program)
		}
	}
	// All processes in the new PID namespace end when the test's process ends.
	unshare := []string{"--net", "--mount", "--pid", "--fork", "--kill-child"}
	if os.Getuid() != 0 {
		unshare = append(unshare, "--map-root-user")
	}
	if out, err := exec.Command("unshare",
		append(unshare, "true")...).CombinedOutput(); err != nil {
		testenv.Missing(t, "cannot create a network namespace: %v: %s", err, out)
	}
	cmd := exec.Command("unshare", append(append(unshare, must(os.Executable())), args...)...)
	cmd.Env = append(os.Environ(), isolatedEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		fmt.Printf("%s\n",
			bytes.Join(regexp.MustCompile(`(?m)^Benchmark.*`).FindAll(out, -1), []byte("\n")))
		t.SkipNow() // this process has measured nothing
	}
	t.Logf("%s", out)
	return false
}

// A lab is the namespace, with a DNS server on port 53.
type lab struct {
	zone
	hosts atomic.Uint32
}

func newLab(t testing.TB) *lab {
	l := new(lab)
	conn := must(net.ListenPacket("udp", "127.0.0.1:53"))
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		query := make([]byte, 1500)
		for n, from, err := conn.ReadFrom(query); err == nil; n, from, err = conn.ReadFrom(query) {
			_, _ = conn.WriteTo(l.answer(query[:n]), from)
		}
	}()
	return l
}

func (l *lab) newAddress() netip.Addr {
	return netip.AddrFrom4([4]byte{127, 0, 1, byte(l.hosts.Add(1))})
}

// A server is a Prosody or an ejabberd. It has three push services, whose names
// say how they are found: by address, by SRV record, and by an SRV record for
// direct TLS.
type server struct {
	*lab
	name, dir string
	address   netip.Addr
	launch    func() (*daemon.Process, error)
	process   *daemon.Process

	mu         sync.Mutex
	components map[string]*stream
	publishes  atomic.Int64
	router     push.Router // gets the replies that reach a component
}

var ways = []string{"plain", "srv", "direct"}

func (s *server) service(way string) string { return way + "." + s.name + ".example.net" }

func (s *server) writeFile(name, text string) string {
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		panic(err)
	}
	return path
}

func certificatePEM(c *tls.Certificate) (text string) {
	for _, der := range c.Certificate {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	return text
}

func keyPairPEM(c *tls.Certificate) string {
	key := &pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}
	return certificatePEM(c) + string(pem.EncodeToMemory(key))
}

func (l *lab) newServer(t testing.TB, name string) *server {
	s := &server{lab: l, name: name, dir: t.TempDir(), address: l.newAddress()}
	host := "host." + name + ".example.net"
	l.addAddress(s.service("plain"), s.address)
	l.addAddress(host, s.address)
	l.addSRV("xmpp-server", s.service("srv"), 1, 1, host) // nothing listens there
	l.addSRV("xmpp-server", s.service("srv"), 2, 5269, host)
	l.addSRV("xmpps-server", s.service("direct"), 1, 5270, host)
	c := ca.issue(host, func(c *x509.Certificate) {
		c.DNSNames = append(c.DNSNames, s.service("plain"), s.service("srv"), s.service("direct"))
	})
	s.writeFile("server.pem", keyPairPEM(c))
	c.Certificate = c.Certificate[:1]
	s.writeFile("no-chain.pem", keyPairPEM(c))
	s.writeFile("ca.pem", certificatePEM(&ca.root))
	s.writeFile("empty", "") // no keys for DNSSEC
	t.Cleanup(func() {
		if s.process == nil {
			return
		}
		s.process.Kill()
		if t.Failed() {
			t.Logf("the log of %s ends with:\n%s", name, s.process.Log())
		}
	})
	return s
}

// debianProsody contains the settings of Debian's configuration that concern
// streams between servers.
const debianProsody = `modules_enabled = { "disco", "saslauth", "tls", "dialback", "limits", "ping" }
s2s_secure_auth = true
limits = { s2sin = { rate = "30kb/s" } }
`

// prosody returns a Prosody with Debian's configuration and the given settings.
func (l *lab) prosody(t testing.TB, name, settings string) *server {
	s := l.newServer(t, name)
	// Only root can read the installed file, and its owner may have changed it.
	config := debianProsody
	installed, err := os.ReadFile("/etc/prosody/prosody.cfg.lua")
	changed, failed := exec.Command("dpkg", "--verify", "prosody").Output()
	if cmp.Or(err, failed) == nil && !bytes.Contains(changed, []byte("prosody.cfg.lua")) {
		config, _, _ = strings.Cut(string(installed), "\nVirtualHost")
	}
	config += strings.NewReplacer("DIR", s.dir, "ADDRESS", s.address.String()).Replace(`
		pidfile = "DIR/pid"; admin_socket = "DIR/socket"; certificates = "DIR"
		log = { info = "*console" }
		interfaces = { "ADDRESS" }; component_interfaces = { "ADDRESS" }
		s2s_direct_tls_ports = { 5270 }
		ssl = { cafile = "DIR/ca.pem", certificate = "DIR/server.pem", key = "DIR/server.pem" }
		unbound = { resolvconf = "/etc/resolv.conf", trustfile = "DIR/empty" }
		` + settings + "\nVirtualHost \"localhost\"\n")
	for _, way := range ways {
		config += fmt.Sprintf("Component %q\ncomponent_secret = \"secret\"\n", s.service(way))
	}
	s.launch = func() (*daemon.Process, error) { return daemon.Prosody(s.dir, config) }
	return s
}

// ejabberdExample is the configuration that Debian installs.
const ejabberdExample = "/usr/share/ejabberd/ejabberd.yml.example"

// ejabberd returns an ejabberd with Debian's configuration. changes contains
// pairs of an old and a new text.
func (l *lab) ejabberd(t testing.TB, name string, changes ...string) *server {
	s := l.newServer(t, name)
	listen := fmt.Sprintf(`
listen:
  - {port: 5270, ip: "%[1]v", module: ejabberd_s2s_in, tls: true}
  - {port: 5347, ip: "%[1]v", module: ejabberd_service, password: secret, global_routes: false}
`, s.address)
	config := strings.NewReplacer(append(changes,
		"\nlisten:\n", listen, `"::"`, `"`+s.address.String()+`"`,
		"/etc/ejabberd/ejabberd.pem", s.dir+"/server.pem")...,
	).Replace(string(must(os.ReadFile(ejabberdExample))))
	config += "\nca_file: " + s.dir + "/ca.pem\nacme: {auto: false}\n"
	s.launch = func() (*daemon.Process, error) {
		return daemon.Ejabberd(s.dir, config, []string{"+S", "1", "+sbwt", "none"})
	}
	return s
}

// start starts the server, and connects its push services.
func (s *server) start(t testing.TB) {
	var err error
	s.process, err = s.launch()
	require.NoError(t, err)
	s.components = make(map[string]*stream)
	for _, way := range ways {
		require.NoError(t, s.process.WaitUntil(func() bool { return s.connect(s.service(way)) }))
	}
}

// connect connects a push service. It refuses the node or client "gone".
func (s *server) connect(domain string) bool {
	conn, err := net.Dial("tcp", netip.AddrPortFrom(s.address, 5347).String())
	if err != nil {
		return false
	}
	c := newStream(context.Background(), conn)
	c.send(`<stream:stream xmlns="jabber:component:accept" xmlns:stream="`+nsStream+`" to="%s">`,
		domain)
	header, err := c.readHeader()
	if err != nil {
		return false
	}
	sum := sha1.Sum([]byte(header.id + "secret"))
	c.send(`<handshake>%s</handshake>`, hex.EncodeToString(sum[:]))
	if e, _ := c.read(); e.Local != "handshake" {
		c.end(nil)
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.components[domain] = c
	go func() {
		for e, err := c.read(); err == nil; e, err = c.read() {
			reply := formatIQ("result", e.to, e.from, e.id, nil)
			switch {
			case e.typ == "error", e.typ == "result":
				_, _ = s.router.HandleReply(e.data)
				continue
			case bytes.Contains(e.data, []byte("gone")):
				reply = formatError(e.to, e.from, e.id, "cancel", "item-not-found")
				reply = []byte("<" + e.Local + string(reply[3:len(reply)-3]) + e.Local + ">")
			case e.has("command"):
				reply = formatIQ("result", e.to, e.from, e.id, format(
					`<command xmlns="http://jabber.org/protocol/commands" status="completed">`+
						`<note>%s for %s</note></command>`, e.text, e.from))
			case e.has("notification"):
				if s.publishes.Add(1); e.Local == "message" {
					continue
				}
			}
			_, _ = c.Write(reply)
		}
	}()
	return true
}

// A site is a server with a Link, on a domain of its own. ejabberd remembers
// failures for each domain.
type site struct {
	*Link
	domain   string
	listener net.Listener
	notices  chan push.AffiliationNone
}

// newSite starts a site. way says how other servers find it.
func (l *lab) newSite(t testing.TB, way string, changes ...func(*Config)) *site {
	a := l.newAddress()
	if way == "plain" {
		s := l.startSite(t, netip.AddrPortFrom(a, 5269), changes...)
		l.addAddress(s.domain, a)
		return s
	}
	const port = 15269
	s := l.startSite(t, netip.AddrPortFrom(a, port), changes...)
	record := map[string]string{"srv": "xmpp-server", "direct": "xmpps-server"}[way]
	l.addAddress("host."+s.domain, a)
	l.addSRV(record, s.domain, 1, port, "host."+s.domain)
	return s
}

// startSite starts a site that has no DNS records yet.
func (l *lab) startSite(t testing.TB, address netip.AddrPort, changes ...func(*Config)) *site {
	s := &site{
		domain:   fmt.Sprintf("site%d.example.com", address.Addr().As4()[3]),
		listener: must(net.Listen("tcp", address.String())),
		notices:  make(chan push.AffiliationNone, 8),
	}
	cfg := Config{
		Domain: s.domain, Certificate: fixed(ca.issue(s.domain)),
		Notice: func(n push.AffiliationNone) { s.notices <- n },
		Roots:  ca.roots, Resolver: l.resolver(), Networks: loopback,
	}
	for _, change := range changes {
		change(&cfg)
	}
	s.Link = must(New(cfg))
	t.Cleanup(func() { _ = s.Close() })
	go func() { _ = s.Serve(s.listener) }()
	return s
}

func certificate(by *authority, changes ...func(*x509.Certificate)) func(*Config) {
	return func(cfg *Config) { cfg.Certificate = fixed(by.issue(cfg.Domain, changes...)) }
}

// story lets an app register, rings it through an Engine, and ends the
// registration.
func (s *server) story(t *testing.T, site *site, way string) {
	service, account := s.service(way), "juliet@"+site.domain
	require.NoError(t, site.Check(t.Context(), service))
	reply, err := site.Forward(t.Context(), account+"/phone", command(service))
	require.NoError(t, err)
	assert.Contains(t, string(reply), `id="c1"><command `)
	assert.Contains(t, string(reply), ">a&amp;b for "+account+"/phone</note>")

	host, _, err := pushhost.New(push.Config{
		Host:      site.domain,
		Store:     push.NewMemoryStore(),
		Publisher: site,
	}, push.New)
	require.NoError(t, err)
	defer host.Close(t.Context())
	phone := host.Open(pushhost.Client{JID: account + "/phone"})
	require.NotNil(t, phone.FromClient(pushhost.XML(
		`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="`+service+
			`" node="n1"/></iq>`)))
	phone.Close()
	before := s.publishes.Load()
	host.Message(account, "a1", pushhost.XML(
		`<message from="romeo@example.org" to="`+account+`"><body>Hi</body></message>`))
	require.Eventually(t, func() bool {
		return s.publishes.Load() == before+1
	}, time.Minute, time.Millisecond)

	gone := notification(account, service)
	gone.Node = "gone"
	assert.Equal(t, push.OutcomeFatal, push.ReplyOf(publishNote(site.Link, gone)).Classify())
	assert.Equal(t, push.OutcomeFatal,
		push.ReplyOf(publishNote(site.Link, push2(service, "gone"))).Classify())
	if way == "plain" { // this takes two seconds
		assert.NoError(t, publishNote(site.Link, push2(service, "c1")))
		assert.Equal(t, before+2, s.publishes.Load())
	}

	s.mu.Lock()
	writeString(s.components[service], notice(service, account))
	s.mu.Unlock()
	select {
	case n := <-site.notices:
		assert.Equal(t,
			push.AffiliationNone{Account: account, Service: service, Node: "n1"}, n)
	case <-time.After(time.Minute):
		t.Error("the notice has not arrived")
	}
}

// stories runs the story in each way.
func (s *server) stories(t *testing.T, changes ...func(*Config)) {
	for _, way := range ways {
		t.Run(way, func(t *testing.T) {
			back := way
			if way == "direct" && strings.HasPrefix(s.name, "ejabberd") {
				back = "srv" // ejabberd 23.01 does not look for direct TLS
			}
			s.story(t, s.newSite(t, back, changes...), way)
		})
	}
}

// outages checks that a Link recovers from each outage of the server. The
// server must close idle streams after a few seconds.
func (s *server) outages(t *testing.T) {
	site, service := s.newSite(t, "plain"), s.service("plain")
	current := func() *outgoing {
		site.mu.Lock()
		defer site.mu.Unlock()
		return site.peers[service].out
	}
	ended := func() {
		select {
		case <-current().stream.ctx.Done():
		case <-time.After(time.Minute):
			t.Fatal("the stream has not ended")
		}
	}
	require.NoError(t, publish(site.Link, service))
	ended()
	// The server closes its own stream a moment later. ejabberd loses a reply
	// that it sends in that moment, and only an Engine would publish again.
	require.Eventually(t, func() bool {
		site.mu.Lock()
		defer site.mu.Unlock()
		return len(site.incoming) == 0
	}, time.Minute, 10*time.Millisecond, "the server keeps its own stream")
	require.NoError(t, publish(site.Link, service), "after the idle streams were closed")

	require.NoError(t, s.process.Cmd.Process.Signal(syscall.SIGSTOP))
	// Some threads of the server can still answer until all have stopped.
	var status syscall.WaitStatus
	must(syscall.Wait4(s.process.Cmd.Process.Pid, &status, syscall.WUNTRACED, nil))
	require.True(t, status.Stopped())
	ctx, cancel := context.WithTimeout(t.Context(), minSilence+time.Second)
	defer cancel()
	wantFailure(t, site.Publish(ctx, notification(juliet, service)), "does not answer")
	ended()
	require.NoError(t, s.process.Cmd.Process.Signal(syscall.SIGCONT))
	require.NoError(t, publish(site.Link, service), "after the server had stopped answering")

	s.process.Kill()
	ended()
	wantFailure(t, publish(site.Link, service), "connect:", "connection refused")
	s.start(t)
	time.Sleep(minBackoff)
	require.NoError(t, publish(site.Link, service), "after a restart")

	require.NoError(t, site.Close())
	again := must(New(site.cfg))
	defer again.Close()
	listener := must(net.Listen("tcp", site.listener.Addr().String()))
	go func() { _ = again.Serve(listener) }()
	require.NoError(t, publish(again, service), "after this server's restart")
}

// faults checks the errors for what operators get wrong.
func (s *server) faults(t *testing.T, closedPort push.Failure) {
	check := func(site *site) error {
		err := site.Check(t.Context(), s.service("plain"))
		t.Log(err)
		return err
	}
	wantFailure(t, check(s.newSite(t, "plain", func(cfg *Config) {
		cfg.Roots = newAuthority().roots
	})),
		"the other server's certificate was refused", "unknown authority")
	site := s.newSite(t, "plain")
	_ = site.listener.Close()
	wantCause(t, check(site), closedPort, "cannot connect back: DNS leads to port 5269")
}

// wrongRecords checks the errors for a server that listens on port 5271, and
// whose records do not say so.
func (s *server) wrongRecords(t *testing.T) {
	var wg sync.WaitGroup
	for want, addRecords := range map[string]func(domain string, a netip.Addr){
		"add an A or AAAA record": func(string, netip.Addr) {},
		`has the target "."`: func(domain string, _ netip.Addr) {
			s.addSRV("xmpp-server", domain, 0, 0, ".")
		},
		"this server listens on port 5271": func(domain string, a netip.Addr) {
			s.addAddress(domain, a)
			s.addSRV("xmpp-server", domain, 0, 5272, domain)
		},
	} {
		a := s.newAddress()
		site := s.startSite(t, netip.AddrPortFrom(a, 5271))
		addRecords(site.domain, a)
		wg.Go(func() {
			err := site.Check(t.Context(), s.service("plain"))
			t.Log(err)
			assert.ErrorContains(t, err, want)
			assert.NotContains(t, fmt.Sprint(err), "5269")
		})
	}
	wg.Wait()
}

// closedWayBack lets an Engine notify two accounts, one after the other. The
// server must present an incomplete chain when it connects back.
func (s *server) closedWayBack(t *testing.T) {
	site, service := s.newSite(t, "plain"), s.service("direct")
	type outcome struct {
		reply   push.Reply
		isFinal bool
		took    time.Duration
	}
	outcomes := make(chan outcome, 100)
	cfg := push.Config{Host: site.domain, Publisher: site}
	cfg.Store = push.NewMemoryStore()
	cfg.Observer = &push.Observer{Replied: func(
		_ time.Time, _ *push.Notification, reply push.Reply, r push.Result, took time.Duration,
	) {
		outcomes <- outcome{reply, r.RetryAt.IsZero(), took}
	}}
	host, _, err := pushhost.New(cfg, push.New)
	require.NoError(t, err)
	defer host.Close(t.Context())

	for _, name := range []string{"juliet", "nurse"} {
		account := name + "@" + site.domain
		phone := host.Open(pushhost.Client{JID: account + "/phone"})
		phone.FromClient(pushhost.XML(format(
			`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="%s" node="n1"/></iq>`,
			service)))
		phone.Close()
		tell(host, account, "a1")
		for try := 1; try <= 3; try++ {
			o := <-outcomes
			t.Logf("%s, try %d, after %v: %s", name, try, o.took, o.reply.Detail)
			assert.Equal(t, push.ErrNoWayBack, o.reply.Failure)
			assert.Contains(t, o.reply.Detail, "its chain lacks an intermediate")
			require.Equal(t, try == 3, o.isFinal)
			if name == "nurse" {
				assert.Less(t, o.took, probeTimeout, "the Link knows that the way is closed")
			}
		}
	}
	assert.Eventually(t, func() bool { return s.publishes.Load() == 6 },
		time.Minute, 10*time.Millisecond)
}

// oddities checks that a user cannot end the stream that all accounts share.
func (s *server) oddities(t *testing.T) {
	site, service := s.newSite(t, "plain"), s.service("plain")
	require.NoError(t, site.Check(t.Context(), service))
	first := site.peers[service].out
	try := func(f func(ctx context.Context) error) {
		ctx, cancel := context.WithCancel(t.Context()) // a deadline could end the stream
		defer cancel()
		time.AfterFunc(300*time.Millisecond, cancel)
		_ = f(ctx)
	}
	for _, odd := range []string{
		"\U0001f9a9", "\u05d0a", "\u0221", "\ufffd", "a b", strings.Repeat("ß", 500),
	} {
		for _, jid := range []string{odd + "@%s", "a@%s/" + odd} {
			try(func(ctx context.Context) error {
				return site.Publish(ctx, notification(juliet, fmt.Sprintf(jid, service)))
			})
			try(func(ctx context.Context) error {
				_, err := site.Forward(ctx, fmt.Sprintf(jid, site.domain), command(service))
				return err
			})
			require.NoError(t, site.Check(t.Context(), service))
			require.True(t, first == site.peers[service].out, "%.40q has ended the stream", jid)
		}
	}
}

func TestPeers(t *testing.T) {
	testenv.Slow(t)
	only := "^TestPeers$"
	if _, sub, ok := strings.Cut(flag.Lookup("test.run").Value.String(), "/"); ok {
		only += "/" + sub
	}
	if !isolate(t, "-test.v", "-test.parallel=8", "-test.timeout=10m", "-test.run", only) {
		return
	}
	l := newLab(t)
	run := func(name string, f func(t *testing.T, name string)) {
		t.Run(name, func(t *testing.T) { t.Parallel(); f(t, name) })
	}
	run("prosody", func(t *testing.T, name string) {
		s := l.prosody(t, name, "")
		s.start(t)
		s.stories(t)
		s.oddities(t)
		s.faults(t, push.ErrNoWayBack)
		s.wrongRecords(t)
		for why, change := range map[string]func(*Config){
			"expired":           certificate(ca, expired),
			"unknown authority": certificate(newAuthority()),
			"is valid for other": certificate(ca, func(c *x509.Certificate) {
				c.DNSNames, c.Subject.CommonName = []string{"other.example.com"},
					"other.example.com"
			}),
		} {
			err := s.newSite(t, "plain", change).Check(t.Context(), s.service("plain"))
			t.Log(err)
			wantFailure(t, err, "this server's certificate is not valid", why)
		}
		s.components[s.service("srv")].end(nil)
		site := s.newSite(t, "plain")
		require.Eventually(t, func() bool {
			return strings.Contains(fmt.Sprint(site.Check(t.Context(), s.service("srv"))),
				"service is down")
		}, time.Minute, 100*time.Millisecond)
	})
	run("prosody-no-dialback", func(t *testing.T, name string) {
		s := l.prosody(t, name, `modules_disabled = { "dialback" }`)
		s.start(t)
		s.stories(t)
	})
	run("prosody-no-sasl", func(t *testing.T, name string) {
		s := l.prosody(t, name, `modules_disabled = { "saslauth" }`)
		s.start(t)
		s.stories(t)
		s.faults(t, push.ErrNotReached)
	})
	run("prosody-no-chain", func(t *testing.T, name string) {
		// The port for direct TLS has settings of its own, and keeps the chain.
		s := l.prosody(t, name,
			`s2s_ssl = { certificate = "DIR/no-chain.pem", key = "DIR/no-chain.pem" }`)
		s.start(t)
		s.closedWayBack(t)
	})
	run("prosody-outages", func(t *testing.T, name string) {
		s := l.prosody(t, name, `plugin_paths = { "DIR" }; network_settings = { read_timeout = 4 }
			modules_enabled = { "saslauth", "tls", "dialback", "close_idle" }`)
		// Prosody keeps idle streams, unless a module closes them.
		s.writeFile("mod_close_idle.lua", `module:hook_global("server-started", function()
			for _, host in pairs(prosody.hosts) do
				host.events.add_handler("s2s-read-timeout", function() return false end, 9)
			end
		end)`)
		s.start(t)
		s.outages(t)
	})
	// This is the alternative to a Link that README.md describes.
	run("component", func(t *testing.T, name string) {
		own, other := l.prosody(t, name, ""), l.prosody(t, "other", "")
		own.start(t)
		other.start(t)
		own.router.Host = own.service("plain")
		own.router.Send = func(_ context.Context, _ string, iq []byte) error {
			_, err := own.components[own.router.Host].Write(iq)
			return err
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, own.router.Publish(ctx, notification(juliet, other.service("srv"))))
		assert.EqualValues(t, 1, other.publishes.Load())
	})
	run("ejabberd", func(t *testing.T, name string) {
		s := l.ejabberd(t, name)
		s.start(t)
		s.stories(t)
		t.Run("clientAuth", func(t *testing.T) {
			s.story(t, s.newSite(t, "plain", certificate(ca, withClientAuth)), "srv")
		})
		s.oddities(t)
		s.faults(t, push.ErrNotReached)
		s.components[s.service("srv")].end(nil)
		site := s.newSite(t, "plain")
		require.Eventually(t, func() bool {
			err := site.Check(t.Context(), s.service("srv"))
			return strings.Contains(fmt.Sprint(err), "service is down")
		}, time.Minute, 100*time.Millisecond)
	})
	run("ejabberd-no-dialback", func(t *testing.T, name string) {
		s := l.ejabberd(t, name, "  mod_s2s_dialback: {}\n", "")
		s.start(t)
		s.story(t, s.newSite(t, "plain", certificate(ca, withClientAuth)), "srv")
		err := s.newSite(t, "plain").Check(t.Context(), s.service("plain"))
		t.Log(err)
		wantFailure(t, err, "this server's certificate lacks clientAuth")
	})
	run("ejabberd-outages", func(t *testing.T, name string) {
		s := l.ejabberd(t, name, "\ns2s_use_starttls:", "\ns2s_timeout: 4\ns2s_use_starttls:")
		s.start(t)
		s.outages(t)
	})
}

// BenchmarkProsody publishes from 64 goroutines to a Prosody without a rate
// limit. It reports the CPU time of both processes for each publish. This
// process also contains the push service.
func BenchmarkProsody(b *testing.B) {
	if !isolate(b, "-test.run=^$", "-test.bench=^BenchmarkProsody$", "-test.benchtime=10000x") {
		return
	}
	s := newLab(b).prosody(b, "prosody", `modules_disabled = { "limits" }`)
	used := func() time.Duration {
		s.process.Kill()
		state := s.process.Cmd.ProcessState
		return state.UserTime() + state.SystemTime()
	}
	s.start(b)
	toStart := used()
	s.start(b)
	site, service := s.newSite(b, "plain"), s.service("plain")
	require.NoError(b, site.Check(b.Context(), service))
	before := testenv.ProcessorTime(b)
	b.ResetTimer()
	var started atomic.Int64
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			for started.Add(1) <= int64(b.N) {
				assert.NoError(b, publish(site.Link, service))
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	link, prosody := testenv.ProcessorTime(b)-before, used()-toStart
	b.ReportMetric(float64(link.Microseconds())/float64(b.N), "link-µs/op")
	b.ReportMetric(float64(prosody.Microseconds())/float64(b.N), "prosody-µs/op")
	if b.N > 1 {
		assert.Less(b, link, prosody)
	}
}

// TestMelliumExample runs the command in examples/mellium with a push service
// behind a real Prosody. An app registers, enables push, and is notified. The
// test is in this package because it needs the lab.
func TestMelliumExample(t *testing.T) {
	testenv.Slow(t)
	if !isolate(t, "-test.v", "-test.timeout=10m", "-test.run", "^TestMelliumExample$") {
		return
	}
	program := filepath.Join(t.TempDir(), "mellium")
	out, err := exec.Command("go", "build", "-o", program, "../examples/mellium").CombinedOutput()
	require.NoError(t, err, "%s", out)

	const componentDomain = "chat.example.com"
	l := newLab(t)
	prosody := l.prosody(t, "prosody",
		fmt.Sprintf("Component %q\ncomponent_secret = \"secret\"", componentDomain))
	prosody.start(t)
	service := prosody.service("plain")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	accounts := prosody.writeFile("accounts", "juliet:pw\nromeo:pw\n")
	secret := prosody.writeFile("secret", "secret\n")
	example := func(domain string, a netip.Addr, flags ...string) *exec.Cmd {
		pem := prosody.writeFile(domain+".pem", keyPairPEM(ca.issue(domain)))
		cmd := exec.CommandContext(ctx, program, "-domain", domain, "-cert", pem, "-key", pem,
			"-listen", netip.AddrPortFrom(a, 5222).String())
		cmd.Args = append(cmd.Args, "-user-file", accounts)
		cmd.Args = append(cmd.Args, flags...)
		cmd.Env = append(os.Environ(), "SSL_CERT_FILE="+filepath.Join(prosody.dir, "ca.pem"))
		return cmd
	}
	// start runs the example until the end of the test, and returns its log.
	start := func(t *testing.T, domain string, a netip.Addr, flags ...string) *journal {
		cmd := example(domain, a, flags...)
		log := new(journal)
		cmd.Stderr = log
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			assert.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
			assert.NoError(t, cmd.Wait())
			t.Log(log)
		})
		return log
	}
	ring := func(t *testing.T, domain string, a netip.Addr) {
		phone := logInClient(t, a, domain, "juliet")
		reply := must(phone.Ask(ctx, string(command(service))))
		assert.Equal(t, "a&b for juliet@"+domain+"/phone", reply.Find("note").Text())
		require.NoError(t, phone.EnablePush(ctx, service, "n", ""))
		phone.Close()

		romeo := logInClient(t, a, domain, "romeo")
		for range 2 { // the second publish waits for the reply to the first
			want := prosody.publishes.Load() + 1
			must(romeo.Chat("juliet@"+domain, "Hi"))
			require.Eventually(t, func() bool { return prosody.publishes.Load() == want },
				25*time.Second, 10*time.Millisecond)
		}
	}

	t.Run("s2s", func(t *testing.T) {
		a := l.newAddress()
		l.addAddress(home, a)
		log := start(t, home, a, "-s2s", netip.AddrPortFrom(a, 5269).String(),
			"-s2s-network", "127.0.0.0/8", "-s2s-check", service, "-allow", service)
		logs := func(text string) func() bool {
			return func() bool { return strings.Contains(log.String(), text) }
		}
		require.Eventually(t, logs("check passed"), time.Minute, 10*time.Millisecond)
		ring(t, home, a)

		phone := logInClient(t, a, home, "juliet")
		refusal := must(phone.Ask(ctx, string(command(prosody.service("srv")))))
		assert.NotNil(t, refusal.Find("not-allowed"), "%s", refusal)
		assert.Eventually(t, logs("unable to register"), time.Minute, 10*time.Millisecond)
	})
	via := netip.AddrPortFrom(prosody.address, 5347).String()
	t.Run("wrong secret", func(t *testing.T) {
		wrong := prosody.writeFile("wrong", "wrong")
		cmd := example(componentDomain, l.newAddress(), "-via", via, "-secret-file", wrong)
		out, err := cmd.CombinedOutput()
		assert.EqualError(t, err, "exit status 1")
		assert.Contains(t, string(out), "logging in as a component: not-authorized")
	})
	t.Run("via", func(t *testing.T) {
		a := l.newAddress()
		start(t, componentDomain, a, "-via", via, "-secret-file", secret)
		ring(t, componentDomain, a)
	})
	t.Run("restart of Prosody", func(t *testing.T) {
		a := l.newAddress()
		log := start(t, componentDomain, a, "-via", via, "-secret-file", secret)
		phone := logInClient(t, a, componentDomain, "juliet")
		require.NoError(t, phone.EnablePush(ctx, service, "n", ""))
		phone.Close()
		romeo := logInClient(t, a, componentDomain, "romeo")

		prosody.process.Stop()
		isDown := func() bool { return strings.Contains(log.String(), "has no stream") }
		require.Eventually(t, isDown, time.Minute, 10*time.Millisecond)
		before := prosody.publishes.Load()
		must(romeo.Chat("juliet@"+componentDomain, "Hi"))
		refusal := must(romeo.Ask(ctx, string(command(service))))
		assert.NotNil(t, refusal.Find("remote-server-timeout"), "%s", refusal)

		prosody.start(t)
		hasRung := func() bool { return prosody.publishes.Load() > before }
		require.Eventually(t, hasRung, 2*time.Minute, 10*time.Millisecond)
		reply := must(romeo.Ask(ctx, string(command(service))))
		assert.NotNil(t, reply.Find("note"), "%s", reply)
	})
}

// logInClient logs in to the server at a, as soon as that listens.
func logInClient(t *testing.T, a netip.Addr, domain, name string) *xmpppeer.Client {
	var conn net.Conn
	require.Eventually(t, func() bool {
		conn, _ = net.Dial("tcp", netip.AddrPortFrom(a, 5222).String())
		return conn != nil
	}, time.Minute, 10*time.Millisecond)
	client, err := xmpppeer.Connect(conn, xmpppeer.Login{
		Domain: domain, User: name, Password: "pw", Resource: "phone",
		TLS: &tls.Config{ServerName: domain, RootCAs: ca.roots},
	})
	require.NoError(t, err)
	t.Cleanup(client.Drop)
	return client
}
