package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/pushhttp"
)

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
	romeo, err := peer.Connect(dialTCP(t, "127.0.0.1:"+port),
		peer.Login{Domain: "localhost", User: "romeo", Password: "demo", Resource: "mine"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := romeo.Chat("juliet@localhost", "Hello"); err != nil {
		t.Fatal(err)
	}
	out.waitFor(t, `PUBLISH +(juliet) +to push\.localhost: important`)
	out.waitFor(t, `(juliet)'s phone +RINGS`)
	if _, err := romeo.Request(ctx, "get", "push.localhost",
		element.New(nsDiscoInfo, "query")); err != nil {
		t.Error("the push service does not describe itself:", err)
	}
	// Clients report with a marker or a chat state that the user has read a
	// chat.
	for _, c := range [][3]string{
		{"juliet", "urn:xmpp:chat-markers:0", "displayed"},
		{"nurse", "http://jabber.org/protocol/chatstates", "active"},
	} {
		if err := romeo.Send(element.New("", "message", "type", "chat", "to",
			c[0]+"@localhost").Add(
			element.New(c[1], c[2], "id", "1"))); err != nil {
			t.Fatal(err)
		}
		out.waitFor(t, `romeo@localhost has read the chat with (`+c[0]+`)@localhost`)
	}
	romeo.Close()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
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

// output collects what a program prints.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(b)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// waitFor waits until the output matches pattern. It returns the first group of
// the match.
func (o *output) waitFor(t *testing.T, pattern string) string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	for end := time.Now().Add(3 * time.Minute); time.Now().Before(end); time.Sleep(
		10 * time.Millisecond) {
		if m := re.FindStringSubmatch(o.String()); m != nil {
			return m[1]
		}
	}
	t.Fatalf("%s is not in the output:\n%s", pattern, o)
	return ""
}
