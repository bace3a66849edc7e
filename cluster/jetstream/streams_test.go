package jetstream

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// This file tests how a node reads a stream that has an incomplete copy.

// besideEmptyCopy returns a node that has not read anything yet. A server with
// empty copies and the given view of the cluster answers all of its requests,
// except those that only a leader answers. These go to the server of conn.
func besideEmptyCopy(t *testing.T, conn *nats.Conn, view *jetstream.ClusterInfo) *Node {
	cfg := configOf(plain(t), "b", acceptAll)
	_, err := cfg.Conn.Subscribe("$JS.API.>", func(m *nats.Msg) {
		if strings.Contains(m.Subject, ".DIRECT.GET.") {
			_ = m.RespondMsg(&nats.Msg{Header: nats.Header{"Status": {"404"}}})
			return
		}
		reply, err := conn.RequestWithContext(t.Context(), m.Subject, m.Data)
		if err != nil {
			return
		}
		if strings.Contains(m.Subject, ".STREAM.INFO.") {
			var info jetstream.StreamInfo
			_ = json.Unmarshal(reply.Data, &info)
			info.Config.Replicas = 3
			info.State = jetstream.StreamState{}
			info.Cluster = view
			reply.Data, _ = json.Marshal(info)
		}
		_ = m.Respond(reply.Data)
	})
	require.NoError(t, err)
	n, err := newNode(cfg.withDefaults())
	require.NoError(t, err)
	t.Cleanup(n.cancel)
	me := partition.Origin{Node: "b"}
	n.members.init(me, &n.cfg, nil)
	n.partitions = []*localPartition{newLocalPartition(n, 0, me, &partition.Config{})}
	n.registrations.logCreated = logOf(t, conn).CachedInfo().Created
	return n
}

// viewOf returns a description of the cluster whose replicas have last answered
// at the given time before now.
func viewOf(leader string, active time.Duration, replicas ...string) *jetstream.ClusterInfo {
	view := &jetstream.ClusterInfo{Leader: leader}
	for _, name := range replicas {
		view.Replicas = append(view.Replicas, &jetstream.PeerInfo{Name: name, Active: active})
	}
	return view
}

// TestEmptyCopy lets the server s0 answer from its empty copies, in each state
// in which NATS does that. The node must find all data nevertheless.
func TestEmptyCopy(t *testing.T) {
	t.Parallel()
	a := only(t, Config{Partitions: 1, Lease: time.Second})
	handle(t, a, enable(juliet))
	require.NoError(t, closeWithin(t, a, time.Minute))
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	for name, view := range map[string]*jetstream.ClusterInfo{
		"knows no leader":        viewOf("", 0, "s0", "s1", "s2"),
		"follows":                viewOf("s1", time.Millisecond, "s1", "s2"),
		"does not replicate yet": viewOf("s0", 0),
		"was just elected":       viewOf("s0", time.Millisecond, "s1", "s2"),
	} {
		t.Run(name, func(t *testing.T) {
			n := besideEmptyCopy(t, a.conn, view)
			require.NoError(t, n.retry(ctx, "the bucket", n.registrations.catchUp))
			assert.True(t, n.registered(juliet))

			exported, err := n.Export(ctx, push.NewMemoryStore())
			require.NoError(t, err)
			assert.Equal(t, 1, exported)

			nodes, err := n.incarnations(ctx, currentKey(""))
			require.NoError(t, err)
			assert.Len(t, nodes, 1)

			assert.NoError(t, n.checkSnapshot(ctx, time.Minute, 0, 1))
		})
	}
	t.Run("leads nobody", func(t *testing.T) {
		view := viewOf("s0", 5*time.Second, "s1", "s2")
		view.LeaderSince = new(time.Now())
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := besideEmptyCopy(t, a.conn, view).Export(ctx, push.NewMemoryStore())
		assert.ErrorIs(t, err, ErrUnreachable)
		assert.Error(t, ctx.Err(), "Export must wait for an election")
	})
	t.Run("frees no storage", func(t *testing.T) {
		n := besideEmptyCopy(t, a.conn, nil)
		n.partitions = nil
		log := leaderInfo("LOG", jetstream.PeerInfo{})
		log.Config.MaxBytes = 100
		log.State.Bytes = 90
		n.checkStorage(ctx, log)
		log.Cluster.Leader = "s1"
		log.State.Bytes = 0
		n.checkStorage(ctx, log)
		assert.True(t, n.mustWait())
	})
}

func TestCutData(t *testing.T) {
	data, rest := cutData([]byte(`{"subject":"\"data\":\"","data":"aGk/","seq":1}`))
	assert.Equal(t, "hi?", string(data))
	assert.Equal(t, `{"subject":"\"data\":\"","data":"","seq":1}`, string(rest))
	for _, answer := range []string{`{}`, `{"data": "aGk/"}`, `{"data":"aGk\/"}`, `{"data":"aGk/`} {
		data, rest := cutData([]byte(answer))
		assert.Nil(t, data)
		assert.Equal(t, answer, string(rest))
	}
}

// FuzzCutData checks that no subject can be taken for the data.
func FuzzCutData(f *testing.F) {
	f.Add(`\"data":"aGk/`, []byte("hi"))
	f.Fuzz(func(t *testing.T, subject string, want []byte) {
		answer, err := json.Marshal(server.StoredMsg{Subject: subject, Data: want})
		require.NoError(t, err)
		data, rest := cutData(answer)
		assert.Equal(t, string(want), string(data))
		assert.True(t, json.Valid(rest))
	})
}
