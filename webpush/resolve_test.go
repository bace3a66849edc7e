package webpush_test

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

// TestLostQuery resolves a name as if the first query was lost. Resolvers
// repeat a query after 5 seconds (resolv.conf(5), timeout). The publish must
// wait for that.
func TestLostQuery(t *testing.T) {
	n := newPipeNet()
	synctest.Test(t, func(t *testing.T) {
		n.serve(t)
		cfg := n.config(t)
		resolve := cfg.Resolve
		cfg.Resolve = func(ctx context.Context, host string) ([]netip.Addr, error) {
			select {
			case <-time.After(5100 * time.Millisecond):
				return resolve(ctx, host)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		p, err := webpush.New(cfg)
		require.NoError(t, err)
		defer p.Close()
		assert.NoError(t,
			publish(t.Context(), t, p, register("https://"+vendorName+"/p/1", device.New())))
	})
}
