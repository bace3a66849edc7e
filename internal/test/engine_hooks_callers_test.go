package test

import (
	"context"
	"encoding/xml"
	"errors"
	"io"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/trace"
)

// This file tests functions of a host that panic, hang or end their goroutine.
// The program must continue, and other accounts must not be affected.
// TestFaults does this for the functions that an Engine calls.

// faults contains the possible faults of a host's function.
var faults = map[string]func(){
	"panics": func() { panic("the host's") },
	"exits":  runtime.Goexit,
	"hangs":  func() { time.Sleep(time.Hour) },
}

// disk is a file in which one function has a fault while broken is true.
type disk struct {
	function string
	fault    func()
	broken   atomic.Bool
}

func (d *disk) call(function string) {
	if d.function == function && d.broken.Load() {
		d.fault()
	}
}

func (d *disk) Create(name string) (io.WriteCloser, error) {
	if d.function == "Logger" && d.broken.Load() { // in this case, the other functions work
		return nil, errors.New("disk full")
	}
	d.call("Create")
	return d, nil
}
func (d *disk) Write(b []byte) (int, error) { d.call("Write"); return len(b), nil }
func (d *disk) Close() error                { d.call("Close"); return nil }
func (d *disk) Sync() error                 { d.call("Sync"); return nil }
func (d *disk) Truncate(size int64) error   { d.call("Truncate"); return nil }

// Handle implements slog.Handler.
func (d *disk) Handle(context.Context, slog.Record) error { d.call("Logger"); return nil }
func (*disk) Enabled(context.Context, slog.Level) bool    { return true }
func (d *disk) WithAttrs([]slog.Attr) slog.Handler        { return d }
func (d *disk) WithGroup(string) slog.Handler             { return d }

// TestRecorderFaults uses faulty functions for a Recorder. The Engine must
// continue at once, and the recording when the function works again.
func TestRecorderFaults(t *testing.T) {
	for _, function := range []string{"Create", "Write", "Close", "Sync", "Truncate", "Logger"} {
		for how, fault := range faults {
			t.Run(function+" "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					d := &disk{function: function, fault: fault}
					d.broken.Store(true)
					rec, err := trace.NewRecorder(trace.RecorderConfig{
						Create: d.Create, MaxBytes: 1 << 10, Sync: time.Second, Logger: slog.New(d),
					})
					require.NoError(t, err)
					e := newEngine(t, Config{Publisher: &service{}, Observer: rec.Observer()})
					sessions := func() {
						began := time.Now()
						for range 10 {
							handle(t, e, SessionOpen{Session: phoneSession},
								SessionClose{Session: phoneSession})
						}
						assert.Zero(t, time.Since(began))
					}
					for range 5 {
						sessions()
						pass(time.Second)
					}
					d.broken.Store(false)
					pass(3 * time.Hour)
					before := rec.Stats().Lines
					sessions()
					pass(2 * time.Minute)
					sessions()
					pass(time.Minute)
					assert.Greater(t, rec.Stats().Lines, before,
						"nothing was recorded after the function worked again")
					d.broken.Store(true)
					require.NoError(t, e.Close(t.Context()))
					began := time.Now()
					_ = rec.Close()
					assert.LessOrEqual(t, time.Since(began), time.Minute)
					pass(3 * time.Hour)
				})
			})
		}
	}
}

// TestRequestHandlerFaults uses faulty functions for the handler of a stream.
// The client must get an error, and the stream must continue.
func TestRequestHandlerFaults(t *testing.T) {
	for how, fault := range faults {
		for function, want := range map[string]string{
			"Session": "forbidden", "Engine": "internal-server-error",
		} {
			t.Run(function+" "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { playStream(t, function, want, fault) })
			})
		}
	}
}

// brokenEngine is an EventHandler that calls the function.
type brokenEngine func()

func (f brokenEngine) Handle(context.Context, Event) (Decision, error) {
	f()
	return Decision{}, errors.New("the host's")
}

func playStream(t *testing.T, function, want string, fault func()) {
	h := mellium.RequestHandler{
		Engine:  brokenEngine(fault),
		Session: func(stanza.IQ) (SessionID, bool) { return phoneSession, true },
	}
	if function == "Session" {
		h.Session = func(stanza.IQ) (SessionID, bool) { fault(); return SessionID{}, false }
	}
	client, server := clientPair(t, mux.New(stanza.NSClient, mellium.HandleRequests(h)))
	for range 2 {
		reply, err := client.SendIQ(t.Context(),
			xml.NewDecoder(strings.NewReader(set(enableNS+`jid='push.example.net'/>`))))
		require.NoError(t, err)
		require.NoError(t, reply.Close())
		assert.Contains(t, server.written(), want)
	}
	time.Sleep(2 * time.Hour)
}
