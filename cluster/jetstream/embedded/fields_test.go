package embedded

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/configtest"
)

// brokenLog is a log handler that panics.
type brokenLog struct{ slog.Handler }

func (brokenLog) Enabled(context.Context, slog.Level) bool  { return true }
func (brokenLog) Handle(context.Context, slog.Record) error { panic("the host's") }

// TestConfig starts a server with each value of each field, and creates a
// stream there.
func TestConfig(t *testing.T) {
	configtest.Run(t, Config{Secret: "s"}, func(t *testing.T, c Config) error {
		// Data in a temporary directory does not need to be written to disk.
		if c.Dir == "" && c.SyncEvery != 0 {
			c.Dir = t.TempDir()
		}
		s, err := Start(c)
		if err != nil {
			return err
		}
		defer s.Close()
		js, err := jetstream.New(s.Conn(), jetstream.WithDefaultTimeout(time.Minute))
		require.NoError(t, err)
		_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "a"})
		return err
	}, map[string]configtest.Values{
		"Dir":       {Works: []any{"", t.TempDir()}, Refused: []any{"embedded.go/x"}},
		"Node":      {Works: []any{"", "a-1"}, Refused: []any{"a b", "a.b", "*", ">"}},
		"Listen":    {Works: []any{"", "127.0.0.1:0", "localhost:0"}, Refused: []any{"127.0.0.1", ":x", "127.0.0.1:65536", "127.0.0.1:-1"}},
		"Cluster":   {Works: []any{""}}, // see TestStartRefuses
		"Routes":    {Refused: []any{[]string{"127.0.0.1:6333"}}},
		"Secret":    {Works: []any{"", "a b", `"$%:@/ü`}},
		"SyncEvery": {Refused: []any{-1, configtest.Least}},
		"MaxBytes":  {},
		"Wait":      {},
		"Logger":    {Works: []any{nil, slog.New(slog.DiscardHandler), slog.New(brokenLog{slog.DiscardHandler})}},
	})
}
