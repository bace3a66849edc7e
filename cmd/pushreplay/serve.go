package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// maxHistory limits the number of lines that are kept in memory for the pages.
// Each line takes about 300 bytes.
const maxHistory = 4_000_000

// replayedTrace is a trace that was replayed to its end. The pages use it in
// place of an Engine.
type replayedTrace struct {
	mu      sync.Mutex
	replay  *trace.Replay
	history *pushhttp.History
	host    string // the server's domain
	// differences is nil if the trace does not contain decisions.
	differences []pushhttp.Difference
	lastTime    time.Time // time of the last event
}

// readAll replays a trace into a History. It uses the recorded policy with the
// changes in policy.
func readAll(src io.Reader, policy settings, stderr io.Writer) (*replayedTrace, error) {
	w := &replayedTrace{history: pushhttp.NewHistory(pushhttp.HistoryConfig{
		Lines: maxHistory, PerAccount: maxHistory,
	})}
	w.replay = trace.NewReplay(func(l *trace.Line) {
		if l.Kind == "difference" {
			text := strings.TrimPrefix(l.Text, "differs from the recorded decision: ")
			w.differences = append(w.differences, pushhttp.Difference{
				At: time.UnixMilli(l.At), Account: l.User, Text: l.Type + ": " + text,
			})
		}
	})
	w.replay.Observe(w.history.Observer())
	if len(policy) > 0 {
		w.replay.Try(policy.apply)
	}
	read := trace.NewReader(src)
	err := eachRecord(read, func(rec *trace.Record) error {
		if rec.Decided != nil && w.differences == nil {
			w.differences = []pushhttp.Difference{}
		}
		if rec.Config == nil {
			w.lastTime = rec.Time()
		} else {
			w.host = rec.Config.Host
		}
		return w.replay.Step(rec)
	})
	if err != nil {
		return nil, err
	}
	w.replay.Finish()
	reportMissing(read, stderr)
	reportIncomparable(w.replay, stderr)
	if n := w.replay.Differences(); n > 0 {
		warnf(stderr, "this version makes a different decision than recorded in %s; "+
			"the pages show the decisions of this version "+
			"(pushreplay -trouble lists the differences)", plural(n, "place"))
	}
	return w, nil
}

// errRecording is returned for actions, which are not possible in a recording.
var errRecording = errors.New("this is a recording")

func (w *replayedTrace) Handle(context.Context, push.Event) (push.Decision, error) {
	return push.Decision{}, errRecording
}

// Host returns the server's domain. With it, the pages can look up users by
// name alone.
func (w *replayedTrace) Host() string { return w.host }

func (w *replayedTrace) Inspect(_ context.Context, account string) (push.AccountStatus, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replay.Inspect(account, w.lastTime), nil
}

func (w *replayedTrace) Waiting() []push.AccountStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replay.Waiting()
}

func (w *replayedTrace) Disabled(_ context.Context, limit int) ([]push.Registration, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rs, _ := w.replay.Registrations()
	rs = slices.DeleteFunc(rs, func(r push.Registration) bool { return r.Health.Disabled.IsZero() })
	slices.SortStableFunc(rs, func(a, b push.Registration) int {
		return b.Health.Disabled.Compare(a.Health.Disabled)
	})
	return rs[:min(len(rs), limit)], nil
}

func (w *replayedTrace) Count(context.Context) (push.RegistrationCounts, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, c := w.replay.Registrations()
	return c, nil
}

func (w *replayedTrace) Services() []push.ServiceStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replay.Services()
}

// serve serves the pages of a recording until the command is interrupted.
func serve(src io.Reader, o options, stderr io.Writer) error {
	w, err := readAll(src, o.policy, stderr)
	if err != nil {
		return err
	}
	pages, err := w.pages()
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", o.serve)
	if err != nil {
		return err
	}
	fmt.Fprintf(stderr, "http://%s/   until interrupted\n", l.Addr())
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	s := &http.Server{Handler: pages, ReadHeaderTimeout: 10 * time.Second}
	go func() {
		<-ctx.Done()
		s.Close()
	}()
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func (w *replayedTrace) pages() (*pushhttp.Handler, error) {
	return pushhttp.New(pushhttp.Config{Engine: w, History: w.history, LoopbackDevelopment: true,
		ReadOnly: true, Differences: w.differences, Now: func() time.Time { return w.lastTime }})
}
