package pushotel

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/configtest"
	"github.com/xmpp-push/push/metrics/internal/watchtest"
)

// TestSourcesThatFail watches sources that panic or hang.
func TestSourcesThatFail(t *testing.T) {
	watchtest.Run(t, map[string]string{
		"Services": "push.service.in_flight", "Waiting": "push.service.in_flight",
		"Hooks": "push.hook.hanging",
		"Stats": "push.recorder.failing", "Reach": "push.history.lines",
		"Status": "push.cluster.nodes", "Count": "push.registrations",
	}, func(t *testing.T, s *watchtest.Source) func() []string {
		reader := sdkmetric.NewManualReader()
		tel, err := New(Config{
			Meter:    sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)).Meter("push"),
			Services: []string{"Push.Example.net"},
		})
		require.NoError(t, err)
		tel.Watch(s)
		tel.WatchRecorder(s)
		tel.WatchHistory(s)
		tel.WatchCluster(s)
		tel.WatchRegistrations(s)
		return func() (names []string) {
			var got metricdata.ResourceMetrics
			require.NoError(t, reader.Collect(t.Context(), &got))
			for _, scope := range got.ScopeMetrics {
				for _, m := range scope.Metrics {
					names = append(names, m.Name)
				}
			}
			return names
		}
	})
}

// TestConfig creates a Telemetry with each value of each field.
func TestConfig(t *testing.T) {
	configtest.Run(t, Config{}, func(t *testing.T, c Config) error {
		tel, err := New(c)
		if err != nil {
			return err
		}
		e, err := push.New(push.Config{
			Host: "example.com", Observer: tel.Observer(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			}),
		})
		require.NoError(t, err)
		tel.Watch(e)
		_, err = tel.Handle(t.Context(), e, push.Ping{Account: juliet})
		require.NoError(t, err)
		return e.Close(t.Context())
	}, map[string]configtest.Values{
		"Meter":       {Works: []any{nil, sdkmetric.NewMeterProvider().Meter("push")}},
		"Tracer":      {Works: []any{nil, sdktrace.NewTracerProvider().Tracer("push")}},
		"Services":    {Works: []any{[]string{"push.example.net", "", "Push.Example.net", "\xff"}}},
		"MaxServices": {},
	})
}

// stuckTracer blocks when a span with a certain name is started.
type stuckTracer struct {
	trace.Tracer
	name        string
	stuck, free chan struct{}
}

func (s stuckTracer) Start(ctx context.Context, name string,
	o ...trace.SpanStartOption) (context.Context, trace.Span) {
	if name == s.name {
		close(s.stuck)
		<-s.free
	}
	return s.Tracer.Start(ctx, name, o...)
}

// TestTracerThatHangs uses a Tracer that hangs for one account. Events of other
// accounts must not wait.
func TestTracerThatHangs(t *testing.T) {
	stuck, free := make(chan struct{}), make(chan struct{})
	tel, err := New(Config{
		Services: []string{"stuck.example"}, Tracer: stuckTracer{
			sdktrace.NewTracerProvider().Tracer("push"), "publish stuck.example", stuck, free,
		},
	})
	require.NoError(t, err)
	e, err := push.New(push.Config{
		Host: "example.com", Observer: tel.Observer(),
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	require.NoError(t, err)
	ping := func(account, service string) {
		for _, ev := range []push.Event{
			push.PushEnable{
				Session: push.SessionID{Account: account}, Key: push.Key{Service: service},
			}, push.Ping{Account: account},
		} {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
		}
	}
	ping(juliet, "stuck.example")
	<-stuck
	began := time.Now()
	ping("romeo@example.com", "push.example.net")
	require.Less(t, time.Since(began), 4*time.Second,
		"an event of another account waited for the Tracer")
	close(free)
	require.NoError(t, e.Close(t.Context()))
}
