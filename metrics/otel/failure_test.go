package pushotel

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/xmpp-push/push"
)

// vetoer vetoes the notifications of one service, and delays those of another.
type vetoer struct{}

func (vetoer) VetoStanza(*push.Registration, push.Stanza) string { return "" }

func (vetoer) VetoPublish(_ context.Context, n *push.Notification) string {
	switch n.Service {
	case "vetoed.example":
		return "not now"
	case "later.example":
		n.NotBefore = time.Now().Add(24 * time.Hour)
	}
	return ""
}

// TestPublishesThatFail checks that a publish without a reply is in the
// standard metrics, with its duration and error.type. Publishes that the host
// has held back must not be there.
func TestPublishesThatFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, spans := sdkmetric.NewManualReader(), tracetest.NewSpanRecorder()
		tel, err := New(Config{
			Meter:    sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)).Meter("push"),
			Tracer:   sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)).Tracer("push"),
			Services: []string{"dead.example", "good.example", "full.example", "vetoed.example", "later.example"},
		})
		require.NoError(t, err)
		e, err := push.New(push.Config{
			Host: "example.com", Observer: tel.Observer(), Veto: vetoer{},
			Publisher: push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
				switch n.Service {
				case "dead.example":
					<-ctx.Done()
					return ctx.Err()
				case "full.example":
					return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
				}
				time.Sleep(time.Second)
				return nil
			}),
		})
		require.NoError(t, err)
		for _, service := range tel.cfg.Services {
			for _, ev := range []push.Event{
				push.PushEnable{Session: push.SessionID{Account: juliet}, Key: push.Key{Service: service}},
				push.Ping{Account: juliet, Registrations: []push.Key{{Service: service}}},
			} {
				_, err := e.Handle(t.Context(), ev)
				require.NoError(t, err)
			}
		}
		time.Sleep(10 * time.Minute)
		synctest.Wait()

		var got metricdata.ResourceMetrics
		require.NoError(t, reader.Collect(t.Context(), &got))
		failures, sent, took := make(map[string]string), make(map[string]string),
			make(map[string]float64)
		value := func(set attribute.Set, key attribute.Key) string {
			v, _ := set.Value(key)
			return v.AsString()
		}
		for _, m := range got.ScopeMetrics[0].Metrics {
			switch d := m.Data.(type) {
			case metricdata.Sum[int64]:
				for _, p := range d.DataPoints {
					if service := value(p.Attributes,
						destination); m.Name == "messaging.client.sent.messages" {
						sent[service] = value(p.Attributes, errorType)
					}
				}
			case metricdata.Histogram[float64]:
				for _, p := range d.DataPoints {
					if service := value(p.Attributes,
						destination); m.Name == "messaging.client.operation.duration" {
						failures[service] = value(p.Attributes, errorType)
						took[service] = p.Sum / float64(p.Count)
					}
				}
			}
		}
		assert.Equal(t, map[string]string{
			"dead.example": "timeout", "full.example": "transient", "good.example": "",
		}, failures)
		assert.Greater(t, took["dead.example"], 5.0,
			"the duration must include the time without a reply")
		assert.Equal(t, 1.0, took["good.example"])
		assert.Equal(t, failures, sent)

		for _, s := range spans.Ended() {
			service := value(attribute.NewSet(s.Attributes()...), destination)
			if service == "" {
				assert.Equal(t, trace.SpanKindConsumer, s.SpanKind(), s.Name())
				continue
			}
			assert.Equal(t, trace.SpanKindClient, s.SpanKind(), s.Name())
			assert.Equal(t, failures[service] != "", s.Status().Code == codes.Error, service)
		}
		assert.Error(t, e.Close(t.Context()), "two notifications are waiting")
	})
}
