package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// started runs the program. It returns the first lines of its output, by their
// first word, and a function that ends it.
func started(t *testing.T, args ...string) (told map[string]string, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	out, w := io.Pipe()
	var errs bytes.Buffer
	done := make(chan int)
	go func() {
		code := run(ctx,
			append([]string{"-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0"}, args...), w, &errs)
		w.Close()
		done <- code
	}()
	told = make(map[string]string)
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if f := strings.Fields(lines.Text()); len(f) > 1 {
			told[f[0]] = strings.Join(f[1:], " ")
			if f[0] == "account" {
				break
			}
		}
	}
	go func() { _, _ = io.Copy(io.Discard, out) }() // skip the other accounts
	return told, func() {
		cancel()
		if code := <-done; code != 0 {
			t.Errorf("exit code %d: %s", code, &errs)
		}
	}
}

func dialTCP(t testing.TB, told string) net.Conn {
	t.Helper()
	addr, _, _ := strings.Cut(told, " ")
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// TestRestart enables push and restarts the server, which must then notify the
// device. The recording must contain these events.
func TestRestart(t *testing.T) {
	dir := t.TempDir()
	recording := filepath.Join(dir, "trace.jsonl")
	args := []string{
		"-data", dir, "-user", "juliet:pw", "-component-secret", "s", "-record", recording,
	}
	juliet := peer.Login{
		Domain: "localhost", User: "juliet", Password: "pw", Resource: "phone", Resumable: true,
	}
	for round := range 2 {
		told, stop := started(t, args...)
		service, err := peer.ConnectService(dialTCP(t, told["components"]), "push.localhost", "s")
		if err != nil {
			t.Fatal(err)
		}
		phone, err := peer.Connect(dialTCP(t, told["clients"]), juliet)
		if err != nil {
			t.Fatal(err)
		}
		if round == 0 {
			if err := phone.EnablePush(t.Context(), "push.localhost", "n1", "s3"); err != nil {
				t.Fatal(err)
			}
		} else {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			if _, err := phone.Chat("juliet@localhost", "a note to myself"); err != nil {
				t.Fatal(err)
			}
			p, err := service.Next(ctx) // no session is available
			if err != nil || p.Node != "n1" || p.Secret != "s3" {
				t.Errorf("published %+v, %v", p, err)
			}
			cancel()
		}
		phone.Close()
		service.Close()
		stop()
	}
	f, err := os.Open(recording)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	seen := make(map[string]bool)
	for r := trace.NewReader(f); ; {
		rec, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		seen[rec.Type] = true
	}
	for _, want := range []string{
		"config", "session-open", "archive-added", "offline", "publish-result", "session-close",
	} {
		if !seen[want] {
			t.Errorf("the recording has no %s: %v", want, seen)
		}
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
		if err != nil {
			t.Fatal(err)
		}
		if err := runScript(t.Context(), newTimeline(testWriter{t}),
			push.Observers(rec.Observer(), history.Observer(), told(&live)), pipes, 1); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took > 8*time.Second {
			t.Errorf("the demo took %v, want at most 8s", took)
		}
		if err := rec.Close(); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute) // until the connections have ended
	})
	// The pages use another Engine, as they do after the demo. The history must
	// contain the policy of the first one.
	other, err := push.New(push.Config{
		Host: "localhost",
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := pushhttp.New(pushhttp.Config{
		Engine: other, History: history, LoopbackDevelopment: true,
	})
	if err != nil {
		t.Fatal(err)
	}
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
		if err := replay.Run(trace.NewReader(strings.NewReader(recording))); err != io.EOF {
			t.Fatal(err)
		}
		if len(live) < 20 || !slices.Equal(live, again) {
			t.Errorf("live:\n%s\n\n%s:\n%s", strings.Join(live, "\n"), what,
				strings.Join(again, "\n"))
		}
	}
}

// told returns an Observer that records Decisions and publishes for Juliet.
func told(to *[]string) *push.Observer {
	var mu sync.Mutex
	return &push.Observer{
		Decided: func(_ uint64, _ time.Time, ev push.Event, d *push.Decision, _ time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			for _, v := range d.Verdicts {
				if d.Account == "juliet@localhost" {
					*to = append(*to, fmt.Sprint(ev.Name(), " ", v.Node, " ", v.Notify, " ",
						v.Class, " ", v.Rule, ": ", v.Reason))
				}
			}
		},
		Sent: func(_ time.Time, n *push.Notification) {
			mu.Lock()
			defer mu.Unlock()
			if n.Account == "juliet@localhost" {
				*to = append(*to,
					fmt.Sprint("publish ", n.Node, " ", n.Class, " ", n.Count, " try ", n.Try))
			}
		},
	}
}

type unclosed struct{ io.Writer }

func (unclosed) Close() error { return nil }

// TestInspector checks the pages of the inspector.
func TestInspector(t *testing.T) {
	told, stop := started(t, "-inspect", "127.0.0.1:0", "-user", "juliet:pw")
	defer stop()
	phone, err := peer.Connect(dialTCP(t, told["clients"]), peer.Login{
		Domain: "localhost", User: "juliet", Password: "pw", Resource: "phone", Resumable: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer phone.Close()
	if err := phone.EnablePush(t.Context(), "push.localhost", "n1", ""); err != nil {
		t.Fatal(err)
	}
	url, _, _ := strings.Cut(told["inspector"], " ")
	reply, err := http.Get(url + "account?jid=juliet@localhost")
	if err != nil {
		t.Fatal(err)
	}
	defer reply.Body.Close()
	page, _ := io.ReadAll(reply.Body)
	if reply.StatusCode != http.StatusOK || !strings.Contains(string(page), "juliet@localhost") ||
		!strings.Contains(string(page), "push.localhost n1") {
		t.Errorf("account page: %s: %s", reply.Status, page)
	}
	// The first request starts counting the registrations. A later one shows
	// the number.
	var said string
	for end := time.Now().Add(time.Minute); time.Now().Before(end); {
		reply, err := http.Get(url + "metrics")
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(reply.Body)
		reply.Body.Close()
		if said = string(b); strings.Contains(said, "push_registrations{") {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	for _, want := range []string{
		`push_events_total{event="push-enable"} 1`, `push_registrations{state="untried"} 1`,
		"push_history_lines ", "go_goroutines ",
	} {
		if !strings.Contains(said, want) {
			t.Errorf("the metrics have no %s: %s", want, said)
		}
	}
	for _, secret := range []string{"juliet", "n1"} {
		if strings.Contains(said, secret) {
			t.Errorf("the metrics must not contain %s", secret)
		}
	}
}

// TestRouterReadyDuringNew checks that the server can receive replies to
// publishes while push.New is running, because push.New may send notifications
// from before a restart.
func TestRouterReadyDuringNew(t *testing.T) {
	srv := &Server{domain: "localhost"}
	ready := false
	srv.cfg.Observer = &push.Observer{Started: func(time.Time, string, push.Policy) {
		ready = srv.push != nil && srv.push.router != nil
	}}
	p, err := newPushHost(srv)
	if err != nil {
		t.Fatal(err)
	}
	if !ready {
		t.Error("the router is not ready while push.New is running")
	}
	if err := p.engine.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// TestRecordKeepsOlder starts a recording where one already exists. The older
// one must be kept.
func TestRecordKeepsOlder(t *testing.T) {
	o := &options{record: filepath.Join(t.TempDir(), "trace.jsonl")}
	for i := range 3 {
		if err := os.WriteFile(o.record, []byte{byte('0' + i)}, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(o.record, time.Time{}, time.Unix(int64(1000*i), 0)); err != nil {
			t.Fatal(err)
		}
		r, err := record(o)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	kept, err := filepath.Glob(o.record + ".*")
	if err != nil || len(kept) != 3 {
		t.Fatalf("kept recordings %v, error %v, want 3 recordings", kept, err)
	}
	for i, name := range kept {
		if b, err := os.ReadFile(name); err != nil || string(b) != string(byte('0'+i)) {
			t.Errorf("%s has %q, %v", name, b, err)
		}
	}
}
