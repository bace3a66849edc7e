package jetstream

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/cluster/jetstream/internal/natstest"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests how an owner reads the log.

// fakeLog is the log of one partition. The test plays the role of the NATS
// servers.
type fakeLog struct {
	conn *nats.Conn
	mu   sync.Mutex
	list []storedMessage
	asks int
}

func newFakeLog(t *testing.T) *fakeLog {
	f := &fakeLog{conn: plain(t)}
	_, err := f.conn.Subscribe("$JS.API.DIRECT.GET.FAKE", func(m *nats.Msg) {
		var q struct {
			Seq          uint64
			Next_by_subj string //nolint:revive,staticcheck // name as in NATS
		}
		_ = json.Unmarshal(m.Data, &q)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.asks++
		last := uint64(0)
		for _, s := range f.list {
			if s.Seq < q.Seq || s.Subject != q.Next_by_subj &&
				!strings.HasSuffix(q.Next_by_subj, ">") {
				continue
			}
			_ = f.conn.PublishMsg(asNATS(m.Reply, s, last))
			last = s.Seq
		}
		end := nats.NewMsg(m.Reply)
		end.Header.Set("Status", map[bool]string{true: "404", false: "204"}[last == 0])
		_ = f.conn.PublishMsg(end)
	})
	require.NoError(t, err)
	_, err = f.conn.Subscribe("$JS.API.STREAM.MSG.GET.FAKE", func(m *nats.Msg) {
		var q struct {
			Seq          uint64
			Last_by_subj string //nolint:revive,staticcheck // name as in NATS
		}
		_ = json.Unmarshal(m.Data, &q)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.asks++
		var found *storedMessage
		for i, s := range f.list {
			if q.Last_by_subj == s.Subject ||
				q.Last_by_subj == "" && found == nil && s.Seq >= q.Seq {
				found = &f.list[i]
			}
		}
		if found == nil {
			_ = m.Respond([]byte(`{"error": {"code": 404, "err_code": 10037}}`))
			return
		}
		answer, _ := json.Marshal(map[string]any{"message": found})
		_ = m.Respond(answer)
	})
	require.NoError(t, err)
	return f
}

// reads makes an owner read the log. claim is the sequence number of its Claim.
func (f *fakeLog) reads(t *testing.T, claim uint64) (r *reader, got chan partition.Message) {
	ctx, cancel := context.WithCancel(t.Context())
	n := fakeNode(ctx, f.conn)
	n.settings.republishes.Store(true)
	l := &localPartition{node: n}
	l.world = &world{partition: l}
	got = make(chan partition.Message, 100)
	r = newReader(l, claim, claim)
	r.deliver = func(m partition.Message) { got <- m }
	done := make(chan error, 1)
	go func() { done <- r.read(ctx, 20*time.Second) }()
	t.Cleanup(func() {
		cancel()
		assert.ErrorIs(t, <-done, context.Canceled)
	})
	return r, got
}

func (r *reader) listens() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.direct
}

func asNATS(subject string, s storedMessage, before uint64) *nats.Msg {
	m := nats.NewMsg(subject)
	m.Data = s.Data
	m.Header.Set("Nats-Subject", s.Subject)
	m.Header.Set("Nats-Sequence", fmt.Sprint(s.Seq))
	m.Header.Set("Nats-Time-Stamp", "2026-01-01T00:00:00Z")
	m.Header.Set("Nats-Last-Sequence", fmt.Sprint(before))
	return m
}

// append adds a message to the log. told is set if NATS forwards the message.
func (f *fakeLog) append(seq uint64, kind string, told bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s, before := storedMessage{
		Subject: "push.log.0." + kind, Seq: seq, Data: []byte(fmt.Sprint(seq)),
	}, uint64(0)
	// On a busy machine, the replica seems to hang, and the leader answers.
	s.Time = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, o := range f.list {
		if o.Subject == s.Subject {
			before = o.Seq
		}
	}
	f.list = append(f.list, s)
	if told {
		_ = f.conn.PublishMsg(asNATS("push.hint.0", s, before))
	}
}

func (f *fakeLog) asked() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asks
}

// TestReaderForwardedEvents checks that an owner takes the events that NATS
// forwards, without requests. It requests messages that were not forwarded, and
// delivers all messages in order and once.
func TestReaderForwardedEvents(t *testing.T) {
	t.Parallel()
	f := newFakeLog(t)
	f.append(3, "r", false) // the owner's Claim
	f.append(4, "e", false)
	r, got := f.reads(t, 3)
	next := func(seq uint64, records bool) {
		t.Helper()
		select {
		case m := <-got:
			assert.Equal(t, seq, m.Seq)
			assert.Equal(t, records, m.Records)
			assert.Equal(t, fmt.Sprint(seq), string(m.Data))
			assert.Equal(t, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), m.Time)
		case <-time.After(time.Minute):
			require.FailNow(t, "not delivered", "%d", seq)
		}
	}
	next(3, true)
	next(4, false)

	// The owner does not request forwarded events. But it asks from time to
	// time whether there are more messages.
	asked, began := f.asked(), time.Now()
	for seq := uint64(10); seq < 60; seq++ {
		require.Eventually(t, r.listens, time.Minute, time.Millisecond)
		f.append(seq, "e", true)
		next(seq, false)
	}
	assert.LessOrEqual(t, f.asked()-asked, 10+10*int(time.Since(began)/timing.Poll))

	// A forwarded event is lost. The owner notices that when the next one
	// arrives.
	f.append(70, "e", false)
	f.append(71, "e", true)
	next(70, false)
	next(71, false)

	// The last forwarded event is lost. The owner also finds it, and a later
	// owner's record before a forwarded event.
	f.append(80, "e", false)
	next(80, false)
	require.Eventually(t, r.listens, time.Minute, time.Millisecond)
	f.append(90, "r", false)
	f.append(91, "e", true)
	for want := map[uint64]bool{90: true, 91: false}; len(want) > 0; { // in either order
		select {
		case m := <-got:
			if records, ok := want[m.Seq]; assert.True(t, ok, "%d", m.Seq) {
				assert.Equal(t, records, m.Records)
			}
			delete(want, m.Seq)
		case <-time.After(time.Minute):
			require.FailNow(t, "not delivered", "%v", want)
		}
	}

	// A node that does not know that NATS forwards events also announces them.
	// Such an announcement must not cause a request.
	other := newReader(r.partition, 1, 1)
	other.receive(nats.NewMsg("push.hint.0"))
	assert.Empty(t, other.wakeUp)
	r.node.settings.republishes.Store(false)
	other.receive(nats.NewMsg("push.hint.0"))
	assert.Len(t, other.wakeUp, 1,
		"an announcement must wake the reader if NATS does not forward events")
	assert.Empty(t, got, "messages were delivered twice")
}

// TestReaderQueueFull checks that an owner leaves messages in the log if it has
// no space for them, however few messages that are.
func TestReaderQueueFull(t *testing.T) {
	t.Parallel()
	for name, fill := range map[string]func(*localPartition){
		"messages": func(l *localPartition) {
			l.unprocessed.Store(maxUnread + 1)
		}, "bytes": func(l *localPartition) { l.unprocessedBytes.Store(maxUnreadBytes + 1) },
	} {
		f := newFakeLog(t)
		f.append(3, "r", false)
		r, got := f.reads(t, 3)
		require.Eventually(t, r.listens, time.Minute, time.Millisecond)
		assert.Len(t, got, 1)
		fill(r.partition)
		r.receive(asNATS("push.hint.0",
			storedMessage{Subject: "push.log.0.e", Seq: 4, Data: []byte("4")}, 0))
		assert.Len(t, got, 1, "message taken despite too many unprocessed %s", name)
		assert.EqualValues(t, 4, r.position(), "the position must not advance")
	}
}

// TestReaderRecordBeforeForwardedEvent checks records, which NATS does not
// forward. An owner must find a later owner's record before a forwarded event,
// even if it has requested other messages in the meantime. It must not confuse
// it with a record of an earlier owner.
func TestReaderRecordBeforeForwardedEvent(t *testing.T) {
	t.Parallel()
	f := newFakeLog(t)
	f.append(2, "r", false) // a record of an earlier owner
	f.append(3, "r", false) // the Claim, whose reply was lost
	r, got := f.reads(t, 3)
	require.Eventually(t, r.listens, time.Minute, time.Millisecond)
	f.append(90, "r", false)
	f.append(91, "e", true)
	f.append(92, "e", false)
	f.append(93, "e", true)
	for want := map[uint64]bool{
		3: true, 90: true, 91: false, 92: false, 93: false,
	}; len(want) > 0; {
		select {
		case m := <-got:
			records, ok := want[m.Seq]
			require.True(t, ok, "%d", m.Seq)
			assert.Equal(t, records, m.Records)
			delete(want, m.Seq)
		case <-time.After(time.Minute):
			require.FailNow(t, "not delivered", "%v", want)
		}
	}
}

// TestReaderForwardedEventDeleted deletes a forwarded event from the log before
// the owner has read it, as a later owner or an administrator may do. The owner
// must not request it forever.
func TestReaderForwardedEventDeleted(t *testing.T) {
	t.Parallel()
	f := newFakeLog(t)
	f.append(3, "r", false)
	r, got := f.reads(t, 3)
	require.Eventually(t, r.listens, time.Minute, time.Millisecond)
	r.receive(asNATS("push.hint.0", storedMessage{Subject: "push.log.0.e", Seq: 20}, 19))
	require.Eventually(t, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.direct && r.lastAnnounced < r.next
	}, time.Minute, time.Millisecond)
	f.append(21, "e", true)
	for _, seq := range []uint64{3, 21} {
		select {
		case m := <-got:
			assert.Equal(t, seq, m.Seq)
		case <-time.After(time.Minute):
			require.FailNow(t, "not delivered", "%d", seq)
		}
	}
}

// TestReadBatchMissingMessage loses a message in the middle of a batch, as when
// a connection between NATS servers is replaced. The node must ignore the rest
// of the batch and request it again. Otherwise it would miss an event that the
// log has accepted.
func TestReadBatchMissingMessage(t *testing.T) {
	t.Parallel()
	conn := plain(t)
	n := fakeNode(t.Context(), conn)
	type sent struct{ seq, before uint64 } // seq 0 is the end
	for name, c := range map[string]struct {
		sent []sent
		got  []uint64
		says string
	}{
		"whole":              {[]sent{{4, 0}, {7, 4}, {0, 7}}, []uint64{4, 7}, ""},
		"begins earlier":     {[]sent{{2, 0}, {4, 2}, {0, 4}}, []uint64{4}, ""},
		"without the first":  {[]sent{{7, 4}, {0, 7}}, nil, "message 4 of the stream FAKE is missing"},
		"without the second": {[]sent{{4, 0}, {9, 7}, {0, 9}}, []uint64{4}, "message 7 of the stream FAKE is missing"},
		"without the last":   {[]sent{{4, 0}, {0, 7}}, []uint64{4}, "message 7 of the stream FAKE is missing"},
		"only the end":       {[]sent{{0, 7}}, nil, "message 7 of the stream FAKE is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			answers, err := conn.Subscribe("$JS.API.DIRECT.GET.FAKE", func(m *nats.Msg) {
				for _, s := range c.sent {
					a := nats.NewMsg(m.Reply)
					a.Header.Set("Nats-Last-Sequence", strconv.FormatUint(s.before, 10))
					if s.seq == 0 {
						a.Header.Set("Status", "204")
					} else {
						a.Header.Set("Nats-Sequence", strconv.FormatUint(s.seq, 10))
						a.Header.Set("Nats-Time-Stamp", time.Now().UTC().Format(time.RFC3339Nano))
					}
					_ = conn.PublishMsg(a)
				}
			})
			require.NoError(t, err)
			defer answers.Unsubscribe() //nolint:errcheck
			inbox := nats.NewInbox()
			sub, err := conn.SubscribeSync(inbox + ".*")
			require.NoError(t, err)
			defer sub.Unsubscribe() //nolint:errcheck
			var got []uint64
			req := readRequest{
				stream: "FAKE", subjects: "x", start: 3, limit: 10, inbox: inbox + ".0",
				firstTimeout: 20 * time.Second, timeout: 20 * time.Second,
			}
			_, err = n.readBatch(t.Context(), sub, req, func(_ *nats.Msg, seq uint64,
				_ time.Time) error {
				got = append(got, seq)
				return nil
			})
			assert.Equal(t, c.got, got)
			if c.says == "" {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, c.says)
			}
		})
	}
}

// TestReaderOutdatedReplica reads from a replica whose copy of the log does not
// contain the new owner's Claim, or from one that does not answer. The owner
// must then ask the leader, even if nothing announces a new message.
func TestReaderOutdatedReplica(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, answer := range map[string]func(conn *nats.Conn, m *nats.Msg){
		"no message": func(conn *nats.Conn, m *nats.Msg) {
			a := nats.NewMsg(m.Reply)
			a.Header.Set("Status", "404")
			_ = conn.PublishMsg(a)
		},
		"no answer": func(*nats.Conn, *nats.Msg) {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := plain(t)
			const claim = 5
			_, err := conn.Subscribe("$JS.API.DIRECT.GET.FAKE", func(m *nats.Msg) {
				answer(conn, m)
			})
			require.NoError(t, err)
			asked := make(chan uint64, 100)
			_, err = conn.Subscribe("$JS.API.STREAM.MSG.GET.FAKE", func(m *nats.Msg) {
				var q struct{ Seq uint64 }
				_ = json.Unmarshal(m.Data, &q)
				if q.Seq <= claim {
					_ = m.Respond([]byte(`{"message": {"subject": "push.log.0.r", "seq": 5, "time": "2026-01-01T00:00:00Z"}}`))
				} else {
					_ = m.Respond([]byte(`{"error": {"code": 404, "err_code": 10037}}`))
				}
				select {
				case asked <- q.Seq:
				default:
				}
			})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			n := fakeNode(ctx, conn)
			l := &localPartition{node: n}
			l.world = &world{partition: l}
			r := newReader(l, 1, claim)
			r.deliver = func(partition.Message) {}
			done := make(chan error, 1)
			go func() { done <- r.read(ctx, 20*time.Second) }()
			for _, want := range []uint64{1, claim + 1} {
				select {
				case got := <-asked:
					assert.Equal(t, want, got)
				case <-time.After(time.Minute):
					require.FailNow(t, "the leader got no request", "for messages after %d", want-1)
				}
			}
			cancel()
			require.ErrorIs(t, <-done, context.Canceled)
			n.work.Wait()
		})
	}
}

// TestEnableRepublish checks that a node changes a log of an earlier version so
// that NATS forwards events. It must keep other settings that somebody edits at
// the same time.
func TestEnableRepublish(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := only(t, Config{Conn: newNATS(t), Partitions: 4, Lease: time.Second})
	edited := n.stream.CachedInfo().Config
	edited.RePublish, edited.MaxBytes = nil, 1<<30
	_, err := n.js.UpdateStream(t.Context(), edited)
	require.NoError(t, err)
	n.enableRepublish()
	require.Eventually(t, func() bool {
		s, err := n.js.Stream(t.Context(), n.names.stream)
		if err == nil {
			edited = s.CachedInfo().Config
		}
		return edited.RePublish != nil
	}, time.Minute, 10*time.Millisecond)
	assert.EqualValues(t, 1<<30, edited.MaxBytes)
}

// asBefore creates a log as earlier versions did, without the setting that
// makes NATS forward events to owners.
func asBefore(t *testing.T, conn *nats.Conn) {
	t.Helper()
	cfg := logOf(t, conn).CachedInfo().Config
	require.NotNil(t, cfg.RePublish)
	cfg.RePublish = nil
	js := manage(t, conn)
	_, err := js.UpdateStream(t.Context(), cfg)
	require.NoError(t, err)
}

// TestLogOfOlderVersion uses a log that an earlier version has created. NATS
// forwards events to owners as soon as a node joins that may change the log.
// Until then, the nodes announce events.
func TestLogOfOlderVersion(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := newNATS(t)
	republishes := func() bool { return logOf(t, conn).CachedInfo().Config.RePublish != nil }
	require.NoError(t, joinErr(t, time.Minute, conn, "a")) // creates the log
	asBefore(t, conn)
	a := join(t, conn, "a", acceptAll, func(c *Config) {
		c.Wait, c.Lease = true, time.Second
	})
	// A node adds the setting once, in the background. The test waits for that
	// before it removes the setting.
	require.Eventually(t, republishes, time.Minute, 10*time.Millisecond)
	asBefore(t, conn)
	logIn(t, a)
	require.Eventually(t, func() bool {
		return !a.settings.republishes.Load()
	}, time.Minute, 10*time.Millisecond, "the node has not noticed the change")
	announced, err := conn.SubscribeSync(a.names.newEvents(partition.Of(juliet, a.cfg.Partitions)))
	require.NoError(t, err)
	for i := range 20 {
		handle(t, a, message(fmt.Sprint(i)))
		_, err := announced.NextMsg(time.Minute)
		require.NoError(t, err, "event %d was not announced to its owner", i)
	}
	join(t, conn, "b", acceptAll)
	require.Eventually(t, republishes, time.Minute, 10*time.Millisecond)
	for i := range 20 {
		handle(t, a, message(fmt.Sprint("again ", i)))
	}
}

// TestReconnects repeatedly ends the connections of both nodes to NATS.
// Forwarded events and replies in flight are lost each time. No event may be
// lost, and no notification may be sent twice.
func TestReconnects(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := configured(t)
	// allow_responses permits a reply only on the connection that has received
	// the request. The other node then asks again.
	natstest.FailOnRefusal(t, s, `Publish Violation - Subject "_INBOX.`)
	svc := new(double.Publisher)
	var conns []*nats.Conn
	var nodes []*Node
	for _, name := range []string{"a", "b"} {
		conn := dial(t, s, nats.ReconnectWait(10*time.Millisecond))
		conns = append(conns, conn)
		nodes = append(nodes, join(t, conn, name, svc, func(c *Config) {
			c.Push.Policy.MinInterval = -1
		}))
	}
	require.Eventually(t, func() bool {
		st := nodes[1].Status()
		return st.Sum().Owned == st.Share("b")
	}, time.Minute, 10*time.Millisecond)
	const accounts = 20
	for i := range accounts {
		handle(t, nodes[0], enable(userAccount(i)))
	}
	var accepted atomic.Int64
	var off atomic.Bool
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := 0; !off.Load(); i++ {
				u := userAccount((i*8 + w) % accounts)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				_, err := nodes[w%2].Handle(ctx, messageTo(u, fmt.Sprint(w, "-", i)))
				cancel()
				if assert.NoError(t, err) {
					accepted.Add(1)
				}
			}
		})
	}
	for i := range 20 {
		time.Sleep(150 * time.Millisecond)
		assert.NoError(t, conns[i%2].ForceReconnect())
	}
	off.Store(true)
	wg.Wait()
	assert.Eventually(t, func() bool {
		return stanzasSent(svc) >= int(accepted.Load())
	}, time.Minute, 20*time.Millisecond)
	assert.EqualValues(t, accepted.Load(), stanzasSent(svc))
}
