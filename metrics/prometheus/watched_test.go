package pushprometheus

import (
	"context"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/configtest"
	"github.com/xmpp-push/push/metrics/internal/watchtest"
)

// TestSourcesThatFail watches sources that panic and hang.
func TestSourcesThatFail(t *testing.T) {
	watchtest.Run(t, map[string]string{
		"Services": "push_service_in_flight", "Waiting": "push_service_in_flight",
		"Hooks": "push_hook_hanging",
		"Stats": "push_recorder_failing", "Reach": "push_history_lines",
		"Status": "push_cluster_nodes", "Count": "push_registrations",
	}, func(t *testing.T, s *watchtest.Source) func() []string {
		m := New(Config{Services: []string{"Push.Example.net"}})
		m.Watch(s)
		m.WatchRecorder(s)
		m.WatchHistory(s)
		m.WatchCluster(s)
		m.WatchRegistrations(s)
		reg := prometheus.NewPedanticRegistry()
		require.NoError(t, reg.Register(m))
		return func() (names []string) {
			families, err := reg.Gather()
			require.NoError(t, err)
			for _, f := range families {
				names = append(names, f.GetName())
			}
			return names
		}
	})
}

// TestConfig registers Metrics with each value.
func TestConfig(t *testing.T) {
	configtest.Run(t, Config{}, func(t *testing.T, c Config) error {
		m := New(c)
		e, err := push.New(push.Config{
			Host: "example.com", Observer: m.Observer(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			}),
		})
		require.NoError(t, err)
		defer e.Close(t.Context())
		m.Watch(e)
		reg := prometheus.NewPedanticRegistry()
		if err := reg.Register(m); err != nil {
			return err
		}
		_, err = reg.Gather()
		return err
	}, map[string]configtest.Values{
		"Services":    {Works: []any{[]string{"push.example.net", "push.example.net", "", "Push.Example.net", "\xff"}}},
		"MaxServices": {},
		"Namespace":   {Works: []any{"", "xmpp_push", "push-1", "Größe", "1"}},
	})
}
