// Package parity_test checks that an Engine and a cluster behave alike. Each
// test has one body, which runs against push.New and against jetstream.Join.
//
// A NATS server cannot run in virtual time. So the tests wait for conditions,
// and make the time limits of the Config either very short or very long.
package parity_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/internal/natstest"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file starts the two implementations, and plays their server.

func TestMain(m *testing.M) {
	flag.Parse()
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		// A cluster mostly waits. But too many of them starve each other on a
		// busy machine, until their nodes count as dead.
		_ = p.Value.Set("6")
	}
	os.Exit(m.Run())
}

// subject contains the methods that an Engine and a Node have in common.
type subject interface {
	push.EventHandler
	Close(ctx context.Context) error
	Inspect(ctx context.Context, account string) (push.AccountStatus, error)
	Revive(ctx context.Context, r push.Revival) (int, error)
	Services() []push.ServiceStatus
	Hooks() []push.HookStatus
	Policy() push.Policy
	Waiting() []push.AccountStatus
}

// pair is a cluster of two nodes. One accepts all events, and the other one
// owns all accounts. So whatever a decision needs has to pass through NATS.
type pair struct {
	*jetstream.Node
	owner *jetstream.Node
}

func (p pair) Services() []push.ServiceStatus { return p.owner.Services() }
func (p pair) Hooks() []push.HookStatus       { return append(p.Node.Hooks(), p.owner.Hooks()...) }

// Waiting asks the owner again if it may have given up. Its empty result would
// otherwise say that everything is sent.
func (p pair) Waiting() []push.AccountStatus {
	for range time.Minute / timing.Waiting {
		began := time.Now()
		all := p.owner.Waiting()
		if time.Since(began) < timing.Waiting {
			return all
		}
	}
	panic("the owner has not answered for a minute")
}

func (p pair) Close(ctx context.Context) error {
	return errors.Join(p.Node.Close(ctx), p.owner.Close(ctx))
}

// world is the server of an Engine or a cluster, and its push service.
type world struct {
	*testing.T
	subject
	store   push.Store // of the Engine
	nats    *nats.Conn // of the cluster
	url     string     // of NATS
	clock   clock      // of NATS
	service double.Publisher

	mu      sync.Mutex
	records []record
}

// both runs body against an Engine and against a cluster.
func both(t *testing.T, body func(w *world)) {
	t.Parallel()
	t.Run("engine", func(t *testing.T) {
		t.Parallel()
		body(&world{T: t, store: push.NewMemoryStore()})
	})
	t.Run("cluster", func(t *testing.T) {
		if testing.Short() {
			t.Skip("starts a NATS server")
		}
		t.Parallel()
		// As admin, a test can listen to all messages.
		srv := natstest.Restricted(t, "../../../../docs/cluster.md", func(o *server.Options) {
			o.Users = append(o.Users, &server.User{Username: "admin", Password: "admin"})
		})
		w := &world{T: t, url: srv.ClientURL()}
		w.nats = w.dial(nats.SetCustomDialer(&w.clock))
		body(w)
	})
}

// dial returns a new connection to NATS.
func (w *world) dial(opts ...nats.Option) *nats.Conn {
	opts = append(opts, nats.MaxReconnects(-1), nats.Timeout(patience))
	conn, err := nats.Connect(w.url, opts...)
	require.NoError(w, err)
	w.Cleanup(conn.Close)
	return conn
}

func (w *world) isCluster() bool { return w.nats != nil }

// bothForHours is like both, but the Engine runs in virtual time. It is for a
// body that calls pass, sleeps, or sets a short timeout.
func bothForHours(t *testing.T, body func(w *world)) {
	both(t, func(w *world) {
		if w.isCluster() {
			body(w)
			return
		}
		synctest.Test(w.T, func(t *testing.T) { body(&world{T: t, store: w.store}) })
	})
}

// pass lets time pass. A cluster notices that with its next event.
func (w *world) pass(d time.Duration) {
	if w.isCluster() {
		w.clock.ahead.Add(int64(d))
	} else {
		time.Sleep(d)
	}
}

// clock is a nats.CustomDialer that advances the clock of the log, which the
// rules use. It changes the times of the messages that NATS sends.
type clock struct{ ahead atomic.Int64 }

func (c *clock) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return &clockConn{Conn: conn, clock: c, lines: bufio.NewReader(conn)}, err
}

// clockConn reads whole lines, because a single read can end within a time.
type clockConn struct {
	net.Conn
	clock *clock
	lines *bufio.Reader
	rest  []byte // of the current line
}

func (c *clockConn) Read(p []byte) (int, error) {
	if len(c.rest) == 0 {
		line, err := c.lines.ReadBytes('\n')
		if len(line) == 0 {
			return 0, err
		}
		c.clock.advance(line)
		c.rest = line
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

// messageTime matches the time of a stored message. It is usually in a header.
// But if NATS is slow, a node asks the leader, which answers in JSON.
var messageTime = regexp.MustCompile(`(?:Nats-Time-Stamp: |"time":")(\S{19})`)

// advance changes the times in a line.
func (c *clock) advance(line []byte) {
	const layout = "2006-01-02T15:04:05"
	ahead := time.Duration(c.ahead.Load())
	if ahead == 0 { // the search is slow with the race detector
		return
	}
	for _, m := range messageTime.FindAllSubmatch(line, -1) {
		if at, err := time.Parse(layout, string(m[1])); err == nil {
			copy(m[1], at.Add(ahead).Format(layout))
		}
	}
}

// complete sets the fields of a Config that the test has left out.
func (w *world) complete(c push.Config) push.Config {
	c.Host = "example.com"
	if c.Publisher == nil {
		c.Publisher = &w.service
	}
	c.Store = cmp.Or(c.Store, w.store)
	c.Logger = cmp.Or(c.Logger, slog.New(recorder{w}))
	c.HookTimeout = cmp.Or(c.HookTimeout, time.Hour)
	return c
}

// create starts the implementation. After Close, it is a restart.
func (w *world) create(c push.Config) (s subject, err error) {
	if w.isCluster() {
		s, err = w.joinPair(c)
	} else {
		if c.Store == nil {
			c.Store = push.NewMemoryStore()
		}
		s, err = push.New(c)
	}
	if err != nil {
		return nil, err
	}
	w.subject = s
	w.Cleanup(func() { _ = s.Close(w.Context()) }) // the context has ended
	return s, nil
}

func (w *world) joinPair(c push.Config) (p pair, err error) {
	names := []string{"a", "b"}
	if partition.Chosen(names, 0) != names[0] {
		slices.Reverse(names)
	}
	cfg := jetstream.Config{Conn: w.nats, Node: names[0], Partitions: 1, Push: c}
	if p.owner, err = jetstream.Join(w.limited(), cfg); err != nil {
		return p, err
	}
	w.until("the first node owns the partition", func() bool {
		return p.owner.Status().Partitions[0].Owned
	})
	cfg.Node = names[1]
	p.Node, err = jetstream.Join(w.limited(), cfg)
	return p, err
}

func (w *world) start(c push.Config) {
	w.Helper()
	_, err := w.create(w.complete(c))
	require.NoError(w, err)
}

// startHost is like start, but puts package pushhost in front.
func (w *world) startHost(c push.Config) *pushhost.Host {
	w.Helper()
	h, _, err := pushhost.New(w.complete(c), w.create)
	require.NoError(w, err)
	w.Cleanup(func() { _ = h.Close(w.Context()) })
	return h
}

func (w *world) stop() {
	w.Helper()
	require.NoError(w, w.Close(w.limited()))
}

// patience limits each wait. It is shorter than the default ReplyTimeout.
const patience = 25 * time.Second

func (w *world) limited() context.Context {
	ctx, cancel := context.WithTimeout(w.Context(), patience)
	w.Cleanup(cancel)
	return ctx
}

func (w *world) until(what string, condition func() bool) {
	w.Helper()
	require.Eventually(w, condition, patience, 5*time.Millisecond, "waiting until %s", what)
}

// sent returns the calls of the Publisher so far.
func (w *world) sent() []push.Notification { return w.service.Published() }

// awaitSent waits for n calls of the Publisher, and returns all calls.
func (w *world) awaitSent(n int) []push.Notification {
	w.Helper()
	w.until(fmt.Sprint(n, " notifications are sent"), func() bool { return len(w.sent()) >= n })
	return w.sent()
}

// awaitSentTo waits for a call of the Publisher for an account.
func (w *world) awaitSentTo(account string) {
	w.Helper()
	isTo := func(n push.Notification) bool { return n.Account == account }
	w.until(account+" is notified", func() bool { return slices.ContainsFunc(w.sent(), isTo) })
}

// decided waits until all earlier events are decided. A cluster with one
// partition keeps their order, and Handle waits for the Decision on an enable.
func (w *world) decided() {
	w.Helper()
	w.enable("sentinel@example.com")
}

// settle waits until all events are decided and no notification is pending. It
// returns the calls of the Publisher.
func (w *world) settle() []push.Notification {
	w.Helper()
	w.decided()
	w.until("nothing is pending", func() bool { return len(w.Waiting()) == 0 })
	return w.sent()
}

func (w *world) raise(events ...push.Event) {
	w.Helper()
	for _, ev := range events {
		_, err := w.Handle(w.limited(), ev)
		require.NoError(w, err, ev.Name())
	}
}

// enable gives each account a phone without a session.
func (w *world) enable(accounts ...string) {
	var wg sync.WaitGroup
	ctx := w.limited()
	for _, a := range accounts {
		wg.Go(func() {
			s := push.SessionID{Account: a}
			_, err := w.Handle(ctx, push.PushEnable{Session: s, Key: phone})
			assert.NoError(w, err)
		})
	}
	wg.Wait()
}

func (w *world) inspect(account string) push.AccountStatus {
	w.Helper()
	st, err := w.Inspect(w.limited(), account)
	require.NoError(w, err)
	return st
}

// gate returns a channel and a function that closes it. The end of the test
// closes it too.
func (w *world) gate() (<-chan struct{}, func()) {
	ctx, open := context.WithCancel(w.Context())
	return ctx.Done(), open
}

// record is a record of the log.
type record struct {
	level slog.Level
	text  string
	attrs map[string]string
}

// recorder is the slog.Handler of a world.
type recorder struct{ w *world }

func (recorder) Enabled(context.Context, slog.Level) bool { return true }
func (h recorder) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h recorder) WithGroup(string) slog.Handler          { return h }

func (h recorder) Handle(_ context.Context, r slog.Record) error {
	attrs := make(map[string]string)
	for a := range r.Attrs {
		attrs[a.Key] = a.Value.String()
	}
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.w.records = append(h.w.records, record{r.Level, r.Message, attrs})
	return nil
}

// logged waits for a record whose text contains the given one, and returns the
// latest such record. It leaves out the summaries of these records.
func (w *world) logged(text string) (found record) {
	w.Helper()
	w.until("the log has "+text, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, r := range w.records {
			isSummary := strings.HasSuffix(r.text, text+" (summary)")
			if strings.Contains(r.text, text) && !isSummary {
				found = r
			}
		}
		return found.text != ""
	})
	return found
}

const (
	juliet  = "juliet@example.com"
	nurse   = "nurse@example.com"
	romeo   = "romeo@example.net/orchard"
	spammer = "spam@example.org/bot"
)

var (
	phone        = push.Key{Service: "push.example.net", Node: "phone"}
	phoneSession = push.SessionID{Account: juliet, ID: "phone"}

	errNoResponse = errors.New("no answer")
	errLater      = &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	errGone       = &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
)

// users returns the names of n accounts.
func users(n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("u%d@example.com", i))
	}
	return list
}

// logIn opens the session of Juliet's phone, which enables push.
func (w *world) logIn() {
	w.Helper()
	w.raise(push.SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
		push.PushEnable{Session: phoneSession, Key: phone})
}

func chat(from, to, payload string) pushhost.XML {
	const format = `<message type="chat" from="%s" to="%s">%s</message>`
	return fmt.Appendf(nil, format, from, to, payload)
}

func archived(from, to, id, payload string) push.ArchiveAdded {
	st, err := push.ParseStanza(id, chat(from, to, payload))
	if err != nil {
		panic(err)
	}
	return push.ArchiveAdded{Account: to, Stanza: st}
}

func message(to, id string) push.ArchiveAdded { return archived(romeo, to, id, "<body>Hi</body>") }

func spam(to, id string) push.ArchiveAdded { return archived(spammer, to, id, "<body>Buy</body>") }

func call(to string) push.ArchiveAdded {
	return archived(romeo, to, "call", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1">`+
		`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`)
}

// stanzaVeto is a push.Vetoer that vetoes only stanzas.
type stanzaVeto func(r *push.Registration, st push.Stanza) string

func (f stanzaVeto) VetoStanza(r *push.Registration, st push.Stanza) string { return f(r, st) }
func (stanzaVeto) VetoPublish(context.Context, *push.Notification) string   { return "" }

// publishVeto is a push.Vetoer that vetoes only publishes.
type publishVeto func(n *push.Notification) string

func (publishVeto) VetoStanza(*push.Registration, push.Stanza) string            { return "" }
func (f publishVeto) VetoPublish(_ context.Context, n *push.Notification) string { return f(n) }

func blockSpammer(_ *push.Registration, st push.Stanza) string {
	if st.From == spammer {
		return "blocked"
	}
	return ""
}

// counter is a push.UnreadCounter and a push.SubscriptionCounter.
type counter func() (int, error)

func (f counter) Unread(context.Context, string) (int, error)               { return f() }
func (f counter) PendingSubscriptions(context.Context, string) (int, error) { return f() }
