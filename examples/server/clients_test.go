package main

import (
	"bufio"
	"bytes"
	"context"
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

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the server with clients of other projects, over TCP. If a
// program is missing, its test is skipped. With PUSH_REQUIRE_PEERS=1, the test
// fails instead.

// listening runs a server with accounts juliet and romeo, and returns its
// ports.
func listening(t *testing.T) (s *Server, c2s, component string) {
	s, err := NewServer(Config{
		Domain: "localhost", ComponentSecret: "component secret",
		AckDelay: time.Hour, ResumeTimeout: time.Hour,
		Policy: push.Policy{MaxResume: time.Hour, MaxErrors: 3},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, u := range []string{"juliet", "romeo"} {
		if err := s.AddAccount(u, "pässword"); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.UseTLS(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	port := func(a net.Addr, err error) string {
		if err != nil {
			t.Fatal(err)
		}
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
	if err != nil {
		t.Fatal(err)
	}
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
		if out, err := exec.Command(compiler, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", source, err, out)
		}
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
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var errs bytes.Buffer
	cmd.Stderr = &errs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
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
	if err != nil {
		t.Fatal(err)
	}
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
	testenv.SecondTry(t, "xmpp.js can lose its parser right after a resumption")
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
				if err != nil {
					t.Fatal(err)
				}
				c2s = fmt.Sprint(at.(*net.TCPAddr).Port)
			}
			line := newCutter(t, c2s)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			dial := func(port string) net.Conn { return dialTCP(t, "127.0.0.1:"+port) }
			service, err := peer.ConnectService(dial(component), pushDomain, "component secret")
			if err != nil {
				t.Fatal(err)
			}
			romeo, err := peer.Connect(dial(plain),
				peer.Login{Domain: "localhost", User: "romeo", Password: "pässword", Resource: "r"})
			if err != nil {
				t.Fatal(err)
			}
			say := func(text string) {
				t.Helper()
				if _, err := romeo.Chat("juliet@localhost", text); err != nil {
					t.Fatal(err)
				}
			}
			published := func(what string) {
				t.Helper()
				p, err := service.Next(ctx)
				if err != nil || p.Node != "n1" || p.Secret != "s3" || !p.Alert ||
					p.From != "localhost" {
					t.Fatalf("%s: published %+v, %v", what, p, err)
				}
			}
			quiet := func(what string) {
				t.Helper()
				ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
				defer cancel()
				if p, err := service.Next(ctx); err == nil {
					t.Errorf("%s: published %+v", what, p)
				}
			}
			gone := func() {
				t.Helper()
				for len(s.sessions("juliet")) > 0 {
					if ctx.Err() != nil {
						t.Fatal("the client's session did not end")
					}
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
					if ctx.Err() != nil {
						t.Fatalf("%d stanzas are not acknowledged", waiting)
					}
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

// TestDemo runs the demo, which is the first command in the README.
// TestDemoReplays also runs it, in virtual time.
func TestDemo(t *testing.T) {
	if testing.Short() {
		t.Skip("takes eight seconds of real time")
	}
	t.Parallel()
	var out, errs bytes.Buffer
	if code := run(t.Context(), []string{"-demo", "-once"}, &out, &errs); code != 0 {
		t.Errorf("exit code %d\n%s%s", code, &out, &errs)
	}
	if !strings.Contains(out.String(), "Everything went as expected, in ") {
		t.Errorf("the demo did not end as expected: %s", &out)
	}
}
