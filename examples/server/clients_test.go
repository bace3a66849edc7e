package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gox "github.com/xmppo/go-xmpp"
	"mellium.im/sasl"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/form"
	"mellium.im/xmpp/history"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/ping"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the server with clients of other projects, over TCP.

// listening runs a server with accounts juliet and romeo, and returns its
// ports.
func listening(t *testing.T) (s *Server, c2s, component string) {
	s, err := NewServer(Config{
		Domain: "localhost", ComponentSecret: "component secret",
		AckDelay: time.Hour, ResumeTimeout: time.Hour,
		Policy: push.Policy{MaxResume: time.Hour, MaxErrors: 3},
	})
	require.NoError(t, err)
	for _, u := range []string{"juliet", "romeo"} {
		require.NoError(t, s.AddAccount(u, "pässword"))
	}
	require.NoError(t, s.UseTLS())
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		assert.NoError(t, s.Close(ctx))
	})
	port := func(a net.Addr, err error) string {
		require.NoError(t, err)
		return fmt.Sprint(a.(*net.TCPAddr).Port)
	}
	return s, port(s.ListenClients("127.0.0.1:0")), port(s.ListenComponents("127.0.0.1:0"))
}

// runProgram runs a program that exits with 0 if all is well.
func runProgram(t *testing.T, name string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	t.Logf("%s", strings.TrimSpace(out.String()))
	require.NoError(t, err)
}

// clientPrograms contains small programs, each with the library of another
// client. A program gets the server's port and a password as arguments. It
// reads these commands from standard input, and writes the results to standard
// output, one in each line:
//
//	enable      enables push with push.localhost, node n1 and secret s3: "enabled"
//	resume      connects again: "resumed", or "online LOGIN" for a new session
//	archive     reads the last ten messages: "archived TEXT" for each, then "end"
//	close       ends the session in an orderly way: "closed"
//
// At the start, it writes "online LOGIN", with the way in which it has logged
// in. It also writes "got TEXT" for each message, and "lost" when it has lost
// its connection.
var clientPrograms = []struct {
	name string
	// prepare returns the command to run. If something is missing, it skips the
	// test.
	prepare func(t *testing.T) []string
	login   string
	// again is the reason why the client starts a new session instead of
	// resuming the old one. It is empty if the client can resume.
	again string
	// websocket is set if the client connects with WebSocket.
	websocket bool
}{
	{name: "slixmpp", login: "SCRAM-SHA-256", prepare: python("slixmpp", "python3-slixmpp", "slixmpp_client.py")},
	{name: "nbxmpp", login: "SASL", prepare: python("nbxmpp", "python3-nbxmpp", "nbxmpp_client.py")},
	{name: "aioxmpp", login: "SASL", prepare: python("aioxmpp", "python3-aioxmpp", "aioxmpp_client.py")},
	{name: "libstrophe", login: "SASL", prepare: compiled("strophe_client.c", "libstrophe", "libstrophe-dev gcc pkg-config")},
	{name: "QXmpp", login: "SASL", again: "1.4.0 sends <resume/> without namespace and previd", prepare: compiled("qxmpp_client.cpp", "qxmpp Qt5Network Qt5Xml", "libqxmpp-dev g++ pkg-config")},
	{name: "xmpp.js", login: "SASL2", prepare: xmppjs("tcp")},
	{name: "xmpp.js over WebSocket", login: "SASL2", websocket: true, prepare: xmppjs("ws")},
}

func xmppjs(kind string) func(t *testing.T) []string {
	return func(t *testing.T) []string {
		if _, err := os.Stat("testdata/xmppjs/node_modules/@xmpp/client"); err != nil {
			testenv.Missing(t, "no xmpp.js; run npm ci --prefix examples/server/testdata/xmppjs")
		}
		return []string{"node", "testdata/xmppjs/client.mjs", kind}
	}
}

// python returns the command for a script that needs a module. The module may
// only exist for the Python of the distribution, which need not be the first
// one in the PATH.
func python(module, debian, script string) func(t *testing.T) []string {
	return func(t *testing.T) []string {
		for _, name := range []string{"python3", "/usr/bin/python3"} {
			if exec.Command(name, "-c", "import "+module).Run() == nil {
				return []string{name, "-u", "testdata/" + script}
			}
		}
		testenv.Missing(t, "no %s; on Debian: apt-get install %s", module, debian)
		return nil
	}
}

// compiled compiles a program in C or C++ against libraries.
func compiled(source, libraries, debian string) func(t *testing.T) []string {
	return func(t *testing.T) []string {
		flags, err := exec.Command("pkg-config",
			append([]string{"--cflags", "--libs"}, strings.Fields(libraries)...)...).Output()
		if err != nil {
			testenv.Missing(t, "no %s; on Debian: apt-get install %s", libraries, debian)
		}
		program := filepath.Join(t.TempDir(), "client")
		compiler := "cc"
		if strings.HasSuffix(source, ".cpp") {
			compiler = "c++"
		}
		args := append([]string{"-fPIC", "-o", program, "testdata/" + source},
			strings.Fields(string(flags))...)
		out, err := exec.Command(compiler, args...).CombinedOutput()
		require.NoError(t, err, "%s\n%s", source, out)
		return []string{program}
	}
}

// clientProgram is a running client.
type clientProgram struct {
	t     *testing.T
	in    io.WriteCloser
	lines chan string
}

func runClient(t *testing.T, command []string, port, password string) *clientProgram {
	ctx, cancel := context.WithCancel(t.Context())
	cmd := exec.CommandContext(ctx, command[0], append(command[1:], port, password)...)
	// The certificate is self-signed.
	cmd.Env = append(os.Environ(), "NODE_TLS_REJECT_UNAUTHORIZED=0", "NODE_NO_WARNINGS=1")
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	require.NoError(t, cmd.Start())
	p := &clientProgram{t: t, in: in, lines: make(chan string, 1000)}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer close(p.lines)
		for s := bufio.NewScanner(out); s.Scan(); {
			p.lines <- s.Text()
		}
	}()
	t.Cleanup(func() {
		in.Close()
		cancel()
		<-ended
		cmd.Wait()
		if t.Failed() {
			t.Logf("the client's standard error:\n%s", &errs)
		}
	})
	return p
}

// do gives a command.
func (p *clientProgram) do(command string) { fmt.Fprintln(p.in, command) }

// until waits for a line, and returns those before it.
func (p *clientProgram) until(want string) (before []string) {
	p.t.Helper()
	timeout := time.After(time.Minute)
	for {
		select {
		case line, ok := <-p.lines:
			if !ok {
				p.t.Fatalf("the client ended before it wrote %q; it wrote %q", want, before)
			}
			if line == want {
				return before
			}
			before = append(before, line)
		case <-timeout:
			p.t.Fatalf("the client did not write %q in time; it wrote %q", want, before)
		}
	}
}

// cutter is a connection to a server that can be cut.
type cutter struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func newCutter(t *testing.T, to string) *cutter {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	c := &cutter{Listener: l}
	go func() {
		for {
			here, err := l.Accept()
			if err != nil {
				return
			}
			there, err := net.Dial("tcp", "127.0.0.1:"+to)
			if err != nil {
				here.Close()
				continue
			}
			c.mu.Lock()
			c.conns = append(c.conns, here, there)
			c.mu.Unlock()
			for _, p := range [][2]net.Conn{{here, there}, {there, here}} {
				go func() {
					io.Copy(p[0], p[1])
					p[0].(*net.TCPConn).CloseWrite()
				}()
			}
		}
	}()
	return c
}

func (c *cutter) port() string { return fmt.Sprint(c.Addr().(*net.TCPAddr).Port) }

// cut resets all connections.
func (c *cutter) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.(*net.TCPConn).SetLinger(0)
		conn.Close()
	}
	c.conns = nil
}

// TestClients runs each of the clientPrograms. The client enables push, loses
// its connection, is notified, and resumes its session. After it has ended the
// session, it is notified again. Then it logs in and reads the archive.
func TestClients(t *testing.T) {
	if testing.Short() {
		t.Skip("starts other programs")
	}
	t.Parallel()
	for _, c := range clientPrograms {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			command := c.prepare(t)
			s, c2s, component := listening(t)
			plain := c2s
			if c.websocket {
				at, err := s.ListenWebSocket("127.0.0.1:0")
				require.NoError(t, err)
				c2s = fmt.Sprint(at.(*net.TCPAddr).Port)
			}
			line := newCutter(t, c2s)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			dial := func(port string) net.Conn { return dialTCP(t, "127.0.0.1:"+port) }
			service, err := peer.ConnectService(dial(component), pushDomain, "component secret")
			require.NoError(t, err)
			romeo, err := peer.Connect(dial(plain),
				peer.Login{Domain: "localhost", User: "romeo", Password: "pässword", Resource: "r"})
			require.NoError(t, err)
			say := func(text string) {
				t.Helper()
				_, err := romeo.Chat("juliet@localhost", text)
				require.NoError(t, err)
			}
			published := func(what string) {
				t.Helper()
				p, err := service.Next(ctx)
				require.NoError(t, err, what)
				require.Equal(t, "n1", p.Node, what)
				require.Equal(t, "s3", p.Secret, what)
				require.True(t, p.Alert, what)
				require.Equal(t, "localhost", p.From, what)
			}
			quiet := func(what string) {
				t.Helper()
				ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
				defer cancel()
				p, err := service.Next(ctx)
				assert.Error(t, err, "%s: published %+v", what, p)
			}
			gone := func() {
				t.Helper()
				for len(s.accountNamed("juliet").sessionJIDs()) > 0 {
					require.NoError(t, ctx.Err(), "the client's session did not end")
					time.Sleep(5 * time.Millisecond)
				}
			}

			// acknowledged waits until the client has acknowledged all stanzas.
			acknowledged := func() {
				t.Helper()
				a := s.accountNamed("juliet")
				for {
					a.mu.Lock()
					waiting := 0
					for _, x := range a.sessions {
						waiting += len(x.sm.queue)
					}
					a.mu.Unlock()
					if waiting == 0 {
						return
					}
					require.NoError(t, ctx.Err(), "%d stanzas are not acknowledged", waiting)
					time.Sleep(5 * time.Millisecond)
				}
			}

			p := runClient(t, command, line.port(), "pässword")
			p.until("online " + c.login)
			p.do("enable")
			p.until("enabled")
			say("while it is there")
			p.until("got while it is there")
			quiet("while it is there")

			acknowledged()
			line.cut()
			p.until("lost")
			say("while it sleeps")
			published("while it sleeps")
			p.do("resume")
			back := "resumed"
			if c.again != "" {
				back = "online " + c.login
			}
			if before := p.until("got while it sleeps"); !slices.Contains(before, back) {
				p.until(back)
			}
			if c.again != "" {
				p.do("enable")
				p.until("enabled")
			}
			say("after it resumed")
			p.until("got after it resumed")
			quiet("after it resumed")

			acknowledged()
			p.do("close")
			p.until("closed")
			gone()
			say("while it is away")
			published("while it is away")

			p = runClient(t, command, line.port(), "pässword")
			p.until("online " + c.login)
			p.do("archive")
			var got []string
			for _, l := range p.until("end") {
				if text, ok := strings.CutPrefix(l, "archived "); ok {
					got = append(got, text)
				}
			}
			if want := []string{
				"while it is there", "while it sleeps", "after it resumed", "while it is away",
			}; !slices.Equal(got, want) {
				t.Errorf("the archive had %q", got)
			}
			say("when it is back")
			p.until("got when it is back")
			quiet("after a login without another enable")
			acknowledged()
			p.do("close")
			p.until("closed")
			gone()
			romeo.Close()
			service.Close()
		})
	}
}

// TestSlixmpp runs a longer scenario with clients and a component of slixmpp.
func TestSlixmpp(t *testing.T) {
	if testing.Short() {
		t.Skip("starts another program")
	}
	t.Parallel()
	command := python("slixmpp", "python3-slixmpp", "slixmpp_life.py")(t)
	_, c2s, component := listening(t)
	runProgram(t, command[0],
		append(command[1:], c2s, component, "component secret", "pässword")...)
}

// goxClient is a client of github.com/xmppo/go-xmpp. It logs in with XEP-0388,
// binds with XEP-0386, and does not support stream management. It must use
// PLAIN here, because SCRAM fails with version 0.4.1. That version first says
// that the server lacks channel binding ("y"), and then that the client does
// not support it (c=biws). RFC 5802 §6 requires the server to refuse that. With
// PLAIN, the client does not send its ID.
type goxClient struct {
	*gox.Client
	// Texts of messages; those from the archive with the prefix "archive: ";
	// results of IQs as "result ID".
	got chan string
}

func goxConnect(t *testing.T, port, user string) *goxClient {
	t.Helper()
	c, err := gox.Options{
		Host: "127.0.0.1:" + port, User: user + "@localhost", Password: "pässword", NoTLS: true,
		StartTLS: true, Mechanism: "PLAIN", Session: true,
		TLSConfig: &tls.Config{InsecureSkipVerify: true}, DialTimeout: time.Minute,
	}.NewClient()
	require.NoError(t, err)
	g := &goxClient{c, make(chan string, 100)}
	go func() {
		defer close(g.got)
		for {
			st, err := c.Recv()
			if err != nil {
				return
			}
			switch st := st.(type) {
			case gox.Chat:
				if st.Text != "" {
					g.got <- st.Text
				}
				for _, e := range st.OtherElem {
					if _, text, ok := strings.Cut(e.InnerXML, "<body>"); ok {
						text, _, _ = strings.Cut(text, "</body>")
						g.got <- "archive: " + text
					}
				}
			case gox.IQ:
				if len(st.ID) > 2 {
					continue // sent by the client itself
				}
				g.got <- st.Type + " " + st.ID
			}
		}
	}()
	return g
}

// leave ends the stream. It does not use Client.Close, which has a data race
// with Recv.
func (g *goxClient) leave(t *testing.T) {
	t.Helper()
	_, err := g.SendOrg("</stream:stream>")
	assert.NoError(t, err)
	for range g.got {
	}
}

// expect waits for the given entries in order.
func (g *goxClient) expect(t *testing.T, want ...string) {
	t.Helper()
	for _, w := range want {
		select {
		case got, ok := <-g.got:
			if got != w {
				t.Fatalf("got %q (%v), want %q", got, ok, w)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%q did not arrive", w)
		}
	}
}

// TestGoXMPP uses a client that enables push, disconnects, is woken, and
// connects again.
func TestGoXMPP(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	srv, c2s, components := listening(t)
	service, err := peer.ConnectService(dialTCP(t, "127.0.0.1:"+components), pushDomain,
		"component secret")
	require.NoError(t, err)
	next := func(wait time.Duration) string {
		ctx, cancel := context.WithTimeout(t.Context(), wait)
		defer cancel()
		p, err := service.Next(ctx)
		if err != nil {
			return "nothing"
		}
		return fmt.Sprint(p.Node, " ", p.Alert)
	}
	phone := goxConnect(t, c2s, "juliet")
	if !strings.HasPrefix(phone.JID(), "juliet@localhost/") {
		t.Errorf("the client's JID is %s", phone.JID())
	}
	enable := func(id string) {
		t.Helper()
		_, err := phone.RawInformation(phone.JID(), "juliet@localhost", id, "set",
			"<enable xmlns='urn:xmpp:push:0' jid='"+pushDomain+"' node='n1'/>")
		require.NoError(t, err)
		phone.expect(t, "result "+id)
	}
	enable("e1")
	phone.leave(t)
	for len(srv.accountNamed("juliet").sessionJIDs()) > 0 {
		time.Sleep(time.Millisecond)
	}
	romeo := goxConnect(t, c2s, "romeo")
	chat := func(text string) {
		t.Helper()
		_, _, err := romeo.Send(gox.Chat{
			Remote: "juliet@localhost", Type: "chat", Text: text,
		})
		require.NoError(t, err)
	}
	chat("are you there?")
	if got := next(time.Minute); got != "n1 true" {
		t.Errorf("published %s", got)
	}
	phone = goxConnect(t, c2s, "juliet")
	phone.expect(t, "are you there?")
	enable("e2")
	chat("here you are")
	phone.expect(t, "here you are")
	if got := next(1500 * time.Millisecond); got != "nothing" {
		t.Errorf("the phone is online, but was notified: %s", got)
	}
	_, err = phone.RawInformation(phone.JID(), "juliet@localhost", "a1", "set",
		"<query xmlns='urn:xmpp:mam:2'/>")
	require.NoError(t, err)
	phone.expect(t, "archive: are you there?", "archive: here you are", "result a1")
	phone.leave(t)
	romeo.leave(t)
	service.Close()
}

// mellium is a session of mellium.im/xmpp. It sends the texts of all messages
// to bodies, including those from the archive.
type mellium struct {
	*xmpp.Session
	bodies chan string
}

func (m *mellium) HandleXMPP(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
	msg := struct {
		Body     string `xml:"body"`
		Archived string `xml:"result>forwarded>message>body"`
	}{}
	if start.Name.Local != "message" {
		return nil
	}
	if err := xml.NewTokenDecoder(xmlstream.MultiReader(xmlstream.Token(*start),
		t)).Decode(&msg); err != nil {
		return err
	}
	if body := msg.Body + msg.Archived; body != "" {
		m.bodies <- body
	}
	return nil
}

func (m *mellium) chat(ctx context.Context, to, body string) error {
	return m.Send(ctx, stanza.Message{To: jid.MustParse(to), Type: stanza.ChatMessage}.Wrap(
		xmlstream.Wrap(xmlstream.Token(xml.CharData(body)),
			xml.StartElement{Name: xml.Name{Local: "body"}})))
}

func meet(t *testing.T, port, user string) *mellium {
	t.Helper()
	// The context outlives this function, because mellium can interrupt the
	// connection if a context ends just after the call that got it.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	conn, err := net.Dial("tcp", "127.0.0.1:"+port)
	require.NoError(t, err)
	account := jid.MustParse(user + "@localhost")
	s, err := xmpp.NewSession(ctx, account.Domain(), account, conn, 0,
		xmpp.NewNegotiator(func(*xmpp.Session, *xmpp.StreamConfig) xmpp.StreamConfig {
			return xmpp.StreamConfig{Features: []xmpp.StreamFeature{
				xmpp.StartTLS(&tls.Config{InsecureSkipVerify: true}), // the certificate is self-signed
				xmpp.SASL("", "pässword", sasl.ScramSha256),
				xmpp.BindResource(),
			}}
		}))
	require.NoError(t, err)
	m := &mellium{Session: s, bodies: make(chan string, 100)}
	go s.Serve(m)
	require.NoError(t, s.Send(ctx, stanza.Presence{}.Wrap(nil)))
	return m
}

// TestMellium uses a client without stream management and a component, both
// based on mellium. The client enables push, loses its connection, is notified,
// and reads the archive.
func TestMellium(t *testing.T) {
	srv, c2s, components := listening(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	conn, err := net.Dial("tcp", "127.0.0.1:"+components)
	require.NoError(t, err)
	service := jid.MustParse("push.localhost")
	comp, err := component.NewSession(ctx, service, []byte("component secret"), conn)
	require.NoError(t, err)
	published := make(chan string, 10)
	go comp.Serve(xmpp.HandlerFunc(func(t xmlstream.TokenReadEncoder,
		start *xml.StartElement) error {
		iq := struct {
			stanza.IQ
			Publish struct {
				Node string `xml:"node,attr"`
			} `xml:"http://jabber.org/protocol/pubsub pubsub>publish"`
		}{}
		if err := xml.NewTokenDecoder(xmlstream.MultiReader(xmlstream.Token(*start),
			t)).Decode(&iq); err != nil {
			return err
		}
		published <- iq.From.String() + " " + iq.Publish.Node
		_, err := xmlstream.Copy(t, iq.Result(nil))
		return err
	}))

	juliet, romeo := meet(t, c2s, "juliet"), meet(t, c2s, "romeo")
	enable := xmlstream.Wrap(
		form.New(form.Hidden("FORM_TYPE",
			form.Value("http://jabber.org/protocol/pubsub#publish-options")),
			form.Text("secret", form.Value("s3"))).TokenReader(),
		xml.StartElement{Name: xml.Name{Space: push.NS, Local: "enable"}, Attr: []xml.Attr{
			{Name: xml.Name{Local: "jid"}, Value: service.String()},
			{Name: xml.Name{Local: "node"}, Value: "n1"}}})
	err = juliet.UnmarshalIQElement(ctx, enable, stanza.IQ{Type: stanza.SetIQ},
		nil)
	require.NoError(t, err)
	require.NoError(t, romeo.chat(ctx, "juliet@localhost", "online"))
	if got := <-juliet.bodies; got != "online" {
		t.Fatalf("received %q", got)
	}
	// Without stream management, only a later stanza shows that a message has
	// arrived.
	require.NoError(t, ping.Send(ctx, juliet.Session, jid.MustParse("localhost")))
	juliet.Conn().Close()
	// Without stream management, a message is lost if it is sent before the
	// server notices the end.
	for len(srv.accountNamed("juliet").sessionJIDs()) > 0 {
		time.Sleep(time.Millisecond)
	}
	romeo.chat(ctx, "juliet@localhost", "are you there?")
	select {
	case got := <-published:
		if got != "localhost n1" {
			t.Errorf("published %q", got)
		}
	case <-ctx.Done():
		t.Fatal("no notification was published")
	}
	juliet = meet(t, c2s, "juliet")
	if got := <-juliet.bodies; got != "are you there?" {
		t.Errorf("offline storage had %q", got)
	}
	_, err = history.Fetch(ctx, history.Query{Last: true, Limit: 2},
		jid.MustParse("juliet@localhost"), juliet.Session)
	require.NoError(t, err)
	if got := []string{
		<-juliet.bodies, <-juliet.bodies,
	}; !slices.Equal(got, []string{"online", "are you there?"}) {
		t.Errorf("the archive had %q", got)
	}
	select {
	case got := <-published:
		t.Errorf("published again: %q", got)
	default:
	}
	juliet.Close()
	romeo.Close()
	comp.Close()
}
