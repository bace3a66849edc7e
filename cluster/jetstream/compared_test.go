package jetstream

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// TestReceiveHeartbeatComparesSettings passes heartbeats with other settings to
// a node. The node logs the difference once for each incarnation of a node. It
// logs nothing if the settings are equal or the other node's version does not
// send them.
func TestReceiveHeartbeatComparesSettings(t *testing.T) {
	var out bytes.Buffer
	n := fakeNode(t.Context(), nil)
	n.cfg = Config{Node: "a", Lease: 4 * time.Second, Push: push.Config{Host: "example.com"}}
	n.log.Logger = slog.New(slog.NewTextHandler(&out, nil))
	n.members.init(partition.Origin{Node: "a", Incarnation: 1}, &n.cfg, nil)
	said := func(node string, life uint64, settings uint64, lease time.Duration) string {
		out.Reset()
		b := partition.Heartbeat{
			Origin: partition.Origin{Node: node, Incarnation: life}, Settings: settings,
			Lease: lease,
		}
		n.receiveHeartbeat(&nats.Msg{Data: partition.Encode(partition.First, b)})
		return out.String()
	}
	const policy, leases = "a different Policy or Host", "different leases"
	assert.Empty(t, said("b", 1, hashSettings(&push.Config{Host: "example.com"}), 4*time.Second))
	for i, other := range []push.Config{
		{Host: "example.org"}, {Host: "example.com", Policy: push.Policy{SkipPlain: true}},
		{Host: "example.com", Policy: push.Policy{MinInterval: -1}},
	} {
		life := uint64(i + 2)
		s := said("b", life, hashSettings(&other), 4*time.Second)
		assert.Equal(t, 1, strings.Count(s, policy), s)
		assert.Contains(t, s, "other=b")
		assert.NotContains(t, s, leases)
		assert.Empty(t, said("b", life, hashSettings(&other), 4*time.Second),
			"the difference was logged twice")
	}
	services := func(loud bool) *push.Config {
		t := push.ServiceTable{
			"a.example.net": {Loud: loud}, "b.example.net": {Interval: time.Second},
		}
		return &push.Config{Host: "example.com", Policy: push.Policy{Services: &t}}
	}
	assert.Equal(t, hashSettings(services(true)), hashSettings(services(true)))
	assert.NotEqual(t, hashSettings(services(true)), hashSettings(services(false)))
	assert.Empty(t, said("c", 1, 0, 0), "logged a difference to a node that sends no settings")
	s := said("d", 1, n.members.settings, 9*time.Second)
	assert.Contains(t, s, leases)
	assert.NotContains(t, s, policy)
	assert.Empty(t, said("a", 1, 1, 9*time.Second),
		"logged a difference to the node's own heartbeat")
}
