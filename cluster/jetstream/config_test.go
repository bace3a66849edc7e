package jetstream

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/configtest"
)

func TestConfig(t *testing.T) {
	valid := Config{
		Conn: &nats.Conn{}, Node: "n1", Push: push.Config{Host: "example.com", Publisher: acceptAll},
	}
	withStore := valid.Push
	withStore.Store = push.NewMemoryStore()
	configtest.Run(t, valid, func(_ *testing.T, c Config) error {
		return c.validate()
	}, map[string]configtest.Values{
		"Conn":          {Refused: []any{nil}},
		"Node":          {Works: []any{"a-1_B"}, Refused: []any{"", "a.b", "a b", "ä", "*", ">"}},
		"Push":          {Refused: []any{withStore}}, // package parity has the others
		"Name":          {Works: []any{"", "push-2", strings.Repeat("n", maxName)}, Refused: []any{"a.b", "a b", strings.Repeat("n", maxName+1)}},
		"Domain":        {Works: []any{"", "hub"}, Refused: []any{"a b", "a.b", "*", ">"}},
		"Partitions":    {Works: []any{1024}, Refused: []any{-1, 1025, configtest.Most, configtest.Least}},
		"Replicas":      {Works: []any{3, 5}, Refused: []any{-1, 2, configtest.Most, configtest.Least}},
		"Lease":         {Works: []any{time.Second, 2 * time.Hour}, Refused: []any{-1, 1, configtest.Least}},
		"SnapshotEvery": {},
		"Wait":          {Works: []any{true}},
		"Alone":         {Works: []any{true}},
	})
}
