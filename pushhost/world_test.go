package pushhost_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file contains the Host and the stanzas that most tests use.

const (
	juliet = "juliet@example.com"
	room   = "verona@rooms.example.net"
)

// world is a Host whose notifications and events a test can read.
type world struct {
	*testing.T
	*pushhost.Host
	cfg    push.Config
	engine *push.Engine

	mu        sync.Mutex
	published []push.Notification
	events    []push.Event
	notified  []string // the IDs of the stanzas in all verdicts that notify
}

// inWorld runs a test in virtual time. The last Host must find no mistakes. So
// a test that makes one on purpose closes its Host, and calls start.
func inWorld(t *testing.T, cfg push.Config, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t}
		cfg.Host, cfg.Strict = "example.com", true
		if cfg.Store == nil {
			cfg.Store = push.NewMemoryStore()
		}
		if cfg.Publisher == nil {
			cfg.Publisher = w
		}
		cfg.Observer = &push.Observer{Quick: true,
			Decided: func(_ uint64, _ time.Time, ev push.Event, d *push.Decision, _ time.Duration) {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.events = append(w.events, ev)
				for _, v := range d.Verdicts {
					w.notified = append(w.notified, v.Stanzas...)
				}
			}}
		w.cfg = cfg
		w.start()
		defer func() { _ = w.Close(context.Background()) }()
		test(w)
		synctest.Wait()
		require.Empty(t, w.Misuses())
	})
}

// withoutStrict is like inWorld, but the Host does not check the calls, and
// the events are not recorded.
func withoutStrict(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, cfg: push.Config{Host: "example.com"}}
		w.cfg.Publisher = w
		w.start()
		defer w.Close(t.Context())
		test(w)
	})
}

// inCluster runs a test with an Engine that is not a *push.Engine. That Engine
// only records the events.
func inCluster(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t}
		w.Host = hostOf(t, w.record)
		defer func() { _ = w.Close(t.Context()) }()
		test(w)
	})
}

// restartRecorder replaces the Host of inCluster, and forgets the events.
func (w *world) restartRecorder() {
	require.NoError(w, w.Close(w.Context()))
	w.takeEvents()
	w.Host = hostOf(w.T, w.record)
}

// record is an engineFunc that accepts all events.
func (w *world) record(_ context.Context, ev push.Event) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, ev)
	return nil
}

// engineFunc is an Engine such as the node of a cluster.
type engineFunc func(context.Context, push.Event) error

func (f engineFunc) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	return push.Decision{}, f(ctx, ev)
}
func (f engineFunc) Close(context.Context) error { return nil }

func hostOf(t *testing.T, f engineFunc) *pushhost.Host {
	h, _, err := pushhost.New(push.Config{Logger: slog.New(slog.DiscardHandler)},
		func(push.Config) (engineFunc, error) { return f, nil })
	require.NoError(t, err)
	return h
}

// start starts a process. An earlier one keeps running unless it was closed.
func (w *world) start() {
	var err error
	w.Host, w.engine, err = pushhost.New(w.cfg, push.New)
	require.NoError(w, err)
}

func (w *world) Publish(_ context.Context, n *push.Notification) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.published = append(w.published, *n)
	return nil
}

// want lets some seconds pass, and checks the nodes that have alerted since the
// last call.
func (w *world) want(nodes ...string) {
	w.Helper()
	time.Sleep(5 * time.Second)
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	var got []string
	for _, n := range w.published {
		got = append(got, n.Node+map[bool]string{true: " silently"}[n.Class == push.ClassPlain])
	}
	w.published = nil
	require.ElementsMatch(w, nodes, got)
}

// forget forgets the notifications so far.
func (w *world) forget() {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.published = nil
}

// raised returns the events of type E so far.
func raised[E push.Event](w *world) (list []E) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, ev := range w.events {
		if e, ok := ev.(E); ok {
			list = append(list, e)
		}
	}
	return list
}

func el(format string, args ...any) pushhost.XML { return fmt.Appendf(nil, format, args...) }

func ack(h uint32) pushhost.XML { return el(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, h) }

func enable(node string) pushhost.XML {
	return el(`<iq type="set" id="e"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="%s"/></iq>`, node)
}

// login opens a session with stream management.
func (w *world) login(resource string) *pushhost.Session {
	s := w.Open(pushhost.Client{JID: juliet + "/" + resource})
	s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	return s
}

// phone is like login, and enables push. The node is the resource.
func (w *world) phone(resource string) *pushhost.Session {
	s := w.login(resource)
	require.Nil(w, s.FromClient(enable(resource)).Refusal)
	return s
}

// chat archives a message of Romeo, and sends it to sessions.
func (w *world) chat(id string, to ...*pushhost.Session) pushhost.XML {
	m := pushhost.XML(pushhost.AddStanzaID(el(
		`<message type="chat" from="romeo@example.net/a" to="%s" id="r%s"><body>Hi</body></message>`,
		juliet, id), juliet, id))
	w.Message(juliet, id, m)
	for _, s := range to {
		s.ToClient(m)
	}
	return m
}

func join(s *pushhost.Session, nick string) { s.ToClient(selfPresence(room+"/"+nick, "", "")) }

func said(nick, id, text string) pushhost.XML {
	return el(`<message type="groupchat" from="%s/%s" id="%s"><body>%s</body></message>`, room,
		nick, id, text)
}
