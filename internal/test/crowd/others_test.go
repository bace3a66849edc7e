package crowd

import (
	"bytes"
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/inside/door"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// This file tests a crowd with the other users of package sendqueue: a replay,
// and the Dispatcher of a cluster's node.

type recording struct{ bytes.Buffer }

func (*recording) Close() error { return nil }

// TestReplay checks that a recorded crowd replays without a difference.
func TestReplay(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		const n = 600
		var file recording
		recorder, err := trace.NewRecorder(trace.RecorderConfig{
			Create: func(string) (io.WriteCloser, error) { return &file, nil },
		})
		require.NoError(t, err)
		w := new(world)
		w.config.Observer = recorder.Observer()
		w.enable = func(phone int) string {
			if phone%50 == 0 {
				return EnablePush2(phone)
			}
			return Enable(phone)
		}
		w.failAt(n-20, time.Millisecond, fault{refusal: errBusy})
		w.start(t, n)
		w.Say(n, "Hello all")
		w.Write(n-1, "chat", romeo, hello)
		time.Sleep(time.Minute)
		require.NoError(t, w.host.Close(t.Context()))
		require.NoError(t, recorder.Close())
		require.Greater(t, w.counted().mostOpen, 128)

		replay := trace.NewReplay(func(*trace.Line) {})
		published := 0
		replay.Observe(&push.Observer{Sent: func(time.Time, *push.Notification) { published++ }})
		require.ErrorIs(t, replay.Run(trace.NewReader(&file)), io.EOF)
		assert.Zero(t, replay.Differences()+replay.Incomparable())
		assert.Equal(t, w.counted().tries, published)
	})
}

// nodeAccounts serves a Dispatcher like a cluster's node, which writes to
// its log before each publish.
type nodeAccounts struct {
	mu  sync.Mutex
	all map[string]inside.Account
}

func (c *nodeAccounts) Begin(
	_ context.Context, name string, k push.Key, began func(push.Notification, time.Time),
) {
	time.Sleep(5 * time.Millisecond)
	c.View(name, func(_ door.Account, now time.Time) {
		if n, ok := c.all[name].Begin(k, now, nil); ok {
			began(n, now)
		}
	})
}

func (c *nodeAccounts) View(name string, f func(door.Account, time.Time)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(c.all[name], time.Now())
}

func (c *nodeAccounts) End(
	name string, k push.Key, r push.Reply, ended func(door.Account, push.Result, time.Time),
) {
	c.View(name, func(a door.Account, now time.Time) {
		ended(a, c.all[name].End(k, r, now, nil), now)
	})
}

// TestDispatcher checks that a cluster's node is as quick as an Engine.
func TestDispatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 2000
		w := &world{Phones: &Phones{rings: make(map[int][]time.Time)}, trip: trip}
		w.router = push.Router{Host: Domain, Send: w.send}
		accounts := &nodeAccounts{all: make(map[string]inside.Account)}
		cfg := push.Config{Host: Domain, Publisher: &w.router}
		d, err := inside.Push.NewDispatcher(cfg, accounts)
		require.NoError(t, err)
		defer d.Stop(t.Context())

		began := time.Now()
		news := push.Stanza{ID: "1", Kind: push.KindMessage, Class: push.ClassImportant, From: Domain}
		accounts.mu.Lock()
		for phone := range n {
			name, key := User(phone), push.Key{Service: Service, Node: Token(phone)}
			a := inside.NewAccount(name, nil, []push.Registration{{Account: name, Key: key}})
			accounts.all[name] = a
			facts := push.Facts{Now: began, Number: 1}
			a.Handle(push.Offline{Account: name, Stanza: news}, facts, new(push.Decision))
			for _, k := range a.Due(began, nil, nil) {
				d.Update(a, k, began)
			}
		}
		accounts.mu.Unlock()
		time.Sleep(time.Minute)
		got := w.Tally(n, began)
		assert.Equal(t, Tally{Last: min(got.Last, Limit(n))}, got)
	})
}
