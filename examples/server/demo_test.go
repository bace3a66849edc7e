package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// This file tests the flag -demo.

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

// demoOutput plays the story in virtual time, and returns what it prints.
func demoOutput(t *testing.T, brief bool) string {
	var out strings.Builder
	synctest.Test(t, func(t *testing.T) {
		timeline := newTimeline(&out)
		timeline.brief = brief
		assert.NoError(t, runScript(t.Context(), timeline, nil, pipes, 1))
		time.Sleep(time.Minute) // until the connections have ended
	})
	return out.String()
}

// TestDemoStory checks that the story is short and has no words of XMPP, that
// the README quotes it, and that the trace only adds to it.
func TestDemoStory(t *testing.T) {
	story, trace := demoOutput(t, true), demoOutput(t, false)
	lines := strings.Split(strings.TrimSuffix(story, "\n"), "\n")
	assert.LessOrEqual(t, len(lines), 50)
	last := len(lines) - 1
	for _, line := range lines {
		assert.LessOrEqual(t, len(line), 80, line)
		assert.NotRegexp(t, `(?i)stanza|session|publish|hibernat|regist|archive|XEP|@`, line)
	}
	assert.Regexp(t, `^Everything went as expected`, lines[last])

	traced := regexp.MustCompile(`(?m)^( +\d+\.\d\d  |second  ).*\n`)
	assert.Contains(t, traced.ReplaceAllString(trace, ""), strings.Join(lines[:last], "\n"))
	assert.Regexp(t, `PUBLISH +phone +to push\.localhost: urgent`, trace)

	readme, err := os.ReadFile("../../README.md")
	if os.IsNotExist(err) {
		testenv.Missing(t, "the module is not in its repository")
	}
	require.NoError(t, err)
	text := strings.ReplaceAll(string(readme), "\r\n", "\n")
	quote := regexp.MustCompile("(?s)```\n(What happens .*?)```").FindStringSubmatch(text)
	require.NotNil(t, quote, "the README does not quote the demo")
	for part := range strings.SplitSeq(quote[1], "…\n") {
		assert.Contains(t, story, part)
	}
}

// pipes connects to a server without sockets, so that the test can use virtual
// time.
func pipes(s *Server) (client, component dialer, err error) {
	client = func() (net.Conn, error) { return pipe(s.ServeClient), nil }
	component = func() (net.Conn, error) { return pipe(s.ServeComponent), nil }
	return client, component, nil
}

// TestDemoReplays runs the demo in virtual time, records it, and downloads
// Juliet's part from the pages. Both recordings must contain no texts or
// secrets, and their replay must give the same Decisions and publishes.
func TestDemoReplays(t *testing.T) {
	var file bytes.Buffer
	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
	var live []string
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		rec, err := trace.NewRecorder(trace.RecorderConfig{
			Create: func(string) (io.WriteCloser, error) { return unclosed{&file}, nil },
		})
		require.NoError(t, err)
		err = runScript(t.Context(), newTimeline(testWriter{t}),
			push.Observers(rec.Observer(), history.Observer(), told(&live)), pipes, 1)
		assert.NoError(t, err)
		if took := time.Since(began); took > 8*time.Second {
			t.Errorf("the demo took %v, want at most 8s", took)
		}
		assert.NoError(t, rec.Close())
		time.Sleep(time.Minute) // until the connections have ended
	})
	// The pages use another Engine, as they do after the demo. The history must
	// contain the policy of the first one.
	other, err := push.New(push.Config{
		Host:      "localhost",
		Store:     push.NewMemoryStore(),
		Publisher: new(double.Publisher),
	})
	require.NoError(t, err)
	pages, err := pushhttp.New(pushhttp.Config{
		Engine: other, History: history, LoopbackDevelopment: true,
	})
	require.NoError(t, err)
	r := httptest.NewRequest("GET", "http://localhost/trace?jid=juliet@localhost", nil)
	r.RemoteAddr = "127.0.0.1:1"
	w := httptest.NewRecorder()
	pages.ServeHTTP(w, r)
	for what, recording := range map[string]string{
		"recording": file.String(), "download": w.Body.String(),
	} {
		for _, text := range []string{"sweet sorrow", "s3cret"} {
			if strings.Contains(recording, text) {
				t.Errorf("%q must not be in the %s", text, what)
			}
		}
		var again []string
		replay := trace.NewReplay(func(l *trace.Line) {
			if l.Kind == "difference" {
				t.Errorf("%s: %s", what, l.Text)
			}
		})
		replay.Observe(told(&again))
		require.Same(t, io.EOF, replay.Run(trace.NewReader(strings.NewReader(recording))))
		if len(live) < 20 || !slices.Equal(live, again) {
			t.Errorf("live:\n%s\n\n%s:\n%s", strings.Join(live, "\n"), what,
				strings.Join(again, "\n"))
		}
	}
}

type unclosed struct{ io.Writer }

// serveAfterDemo runs the server as -demo does, but without the story.
func serveAfterDemo(ctx context.Context, w io.Writer, args ...string) error {
	o, err := parse(append(args, "-demo", "-component", "127.0.0.1:0", "-inspect", "127.0.0.1:0"),
		w)
	if err != nil {
		return err
	}
	o.history = pushhttp.NewHistory(pushhttp.HistoryConfig{})
	o.timeline = newTimeline(w)
	o.Observer = o.timeline.observer()
	return serve(ctx, o, w)
}

// TestAfterDemo logs in after the demo, as a reader does, and writes to the
// other account. Its phone must be notified.
func TestAfterDemo(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out output
	done := make(chan error, 1)
	go func() {
		done <- serveAfterDemo(ctx, &out, "-c2s", "127.0.0.1:0", "-upload", "127.0.0.1:0")
	}()
	port := out.waitFor(t, `/connect romeo@localhost server 127\.0\.0\.1 port (\d+)`)
	assertOpensWithoutLogin(t, out.waitFor(t, `inspector +(http://\S+)`))
	// The inspector shows both.
	out.waitFor(t, `(restarted), and that account has a new phone`)
	romeo, err := peer.Connect(dialTCP(t, "127.0.0.1:"+port),
		peer.Login{Domain: "localhost", User: "romeo", Password: "demo", Resource: "mine"})
	require.NoError(t, err)
	_, err = romeo.Chat("juliet@localhost", "Hello")
	require.NoError(t, err)
	out.waitFor(t, `PUBLISH +(juliet) +to push\.localhost: important`)
	out.waitFor(t, `(juliet)'s phone +RINGS`)
	_, err = romeo.Request(ctx, "get", "push.localhost",
		element.New(nsDiscoInfo, "query"))
	assert.NoError(t, err, "the push service does not describe itself")
	// Clients report with a marker or a chat state that the user has read a
	// chat.
	for _, c := range [][3]string{
		{"juliet", "urn:xmpp:chat-markers:0", "displayed"},
		{"nurse", "http://jabber.org/protocol/chatstates", "composing"},
	} {
		err := romeo.Send(element.New("", "message", "type", "chat", "to",
			c[0]+"@localhost").Add(
			element.New(c[1], c[2], "id", "1")))
		require.NoError(t, err)
		out.waitFor(t, `romeo@localhost has read the chat with (`+c[0]+`)@localhost`)
	}
	romeo.Close()
	cancel()
	assert.NoError(t, <-done)
}

// TestInvitation checks the lines for Gajim and Dino, which depend on the port.
// TestProfanity and TestDesktop follow the lines.
func TestInvitation(t *testing.T) {
	for port, want := range map[int]string{
		5222:  `romeo@localhost; at the warning.*\nDino +run  bwrap .* '/cache/localhost.pem' .* as romeo@localhost\n+$`,
		15222: `the port 15222 under .*\nDino +cannot log in.*\n+$`,
	} {
		var out output
		o := &options{
			users:       []credentials{{"juliet", "a"}, {"romeo", "b"}},
			certificate: "/cache/localhost.pem",
		}
		invite(&out, &Server{domain: "localhost"}, o,
			&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("with port %d, the invitation is:\n%s", port, &out)
		}
	}
}

// TestNodesDemo runs the demo with several servers. It uses a phone at one
// server, messages at others, a component at a third one, a session that moves,
// and a server that is killed.
func TestNodesDemo(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	self := buildServer(t)
	cmd := exec.Command(self, "-demo", "-nodes", "3")
	cmd.Env = append(os.Environ(), "NO_COLOR=1")
	start := time.Now()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	assert.Equal(t, 2, strings.Count(string(out), "the phone rings"), "%s", out)
	assert.Regexp(t, `server1 +is killed\n.*romeo +writes "Call me but love"\n.*the phone rings`,
		string(out))
	assert.NotContains(t, string(out), "level=", "the demo's output must not contain log lines")
	t.Logf("%v", time.Since(start))
}

// TestNodesDemoWithInspector adds the flags -inspect and -v. After the story,
// each server that is still alive must serve its pages.
func TestNodesDemoWithInspector(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	addr := freeport.Addr().String()
	var out output
	cmd := exec.Command(buildServer(t), "-demo", "-nodes", "3", "-v", "-inspect", addr)
	cmd.Stdout = &out
	cmd.Stderr = &out
	require.NoError(t, cmd.Start())
	defer func() {
		cmd.Process.Signal(os.Interrupt)
		assert.NoError(t, cmd.Wait())
	}()

	second := out.waitFor(t, `inspector +(\S+) +of server2`)
	third := out.waitFor(t, `inspector +(\S+) +of server3`)
	assert.Equal(t, "http://"+addr+"/", second)
	for _, inspector := range []string{second, third} {
		reply, err := http.Get(inspector + "account?jid=juliet@localhost")
		require.NoError(t, err)
		page, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		require.NoError(t, err)
		assert.Contains(t, string(page), "push.localhost")
	}
	assert.Regexp(t, `(?m)^server\d: .*level=DEBUG.*juliet@localhost`, out.String())
}
