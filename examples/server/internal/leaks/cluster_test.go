package leaks

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// playInCluster sends the code to a sleeping phone whose push service fails, and
// stops the node, which writes its snapshots. It returns the node's log, and
// each message that has passed through NATS.
func playInCluster(t *testing.T, code string) places {
	server, err := embedded.Start(embedded.Config{Dir: t.TempDir(), Node: "a"})
	require.NoError(t, err)
	defer server.Close()
	all, err := server.Conn().SubscribeSync(">")
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var log double.Log
	var vendors services
	vendors.fail.Store(true)
	cfg := push.Config{Host: "example.com", Publisher: vendors.router(), Logger: debugLogger(&log)}
	host, _, err := pushhost.New(cfg, func(cfg push.Config) (*jetstream.Node, error) {
		return jetstream.Join(ctx, jetstream.Config{
			Conn: server.Conn(), Node: "a", Push: cfg, Partitions: 1, Wait: true,
		})
	})
	require.NoError(t, err)
	phone := sleepingPhone(t, host, apps[0])
	wait := func() { require.NoError(t, host.Wait(ctx, juliet)) }
	sendCode(host, phone, "1", code, wait)
	wait()
	hasFailed := func() bool { return strings.Contains(log.String(), "publish transient") }
	require.Eventually(t, hasFailed, time.Minute, 10*time.Millisecond)
	phone.State()
	require.NoError(t, host.Close(ctx))

	require.NoError(t, server.Conn().Flush())
	count, _, err := all.Pending()
	require.NoError(t, err)
	var traffic []byte
	for range count {
		var m *nats.Msg
		m, err = all.NextMsgWithContext(ctx)
		require.NoError(t, err)
		traffic = fmt.Appendf(traffic, "%s %v %s\n", m.Subject, m.Header, m.Data)
	}
	return places{inNATS: traffic, inLog: []byte(log.String())}
}
