package pushotel

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/metrics/internal/table"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// TestInstruments records data for each instrument. Each must have the unit of
// its row in the table, and each point an attribute for each label.
func TestInstruments(t *testing.T) {
	all := append(table.All(), table.Events, table.Decisions, table.Publishes, table.Replies,
		table.Changes, table.Drops, table.ReplyTime, table.DecisionTime, table.DeliveryTime,
		table.StoreTime)
	synctest.Test(t, func(t *testing.T) {
		reader := sdkmetric.NewManualReader()
		tel, err := New(Config{
			Meter: sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)).Meter("push"),
		})
		require.NoError(t, err)
		store := push.NewMemoryStore()
		rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: t.TempDir()})
		require.NoError(t, err)
		history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
		e, err := push.New(push.Config{
			Host: "example.com", Store: store, Unread: muddle{},
			Observer: push.Observers(tel.Observer(), rec.Observer(), history.Observer()),
			Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
				if n.Node == "gone" {
					return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
				}
				return nil
			}),
		})
		require.NoError(t, err)
		tel.Watch(e)
		tel.WatchRegistrations(store)
		tel.WatchRecorder(rec)
		tel.WatchHistory(history)
		tel.WatchCluster(&someCluster{
			Node: "n0", Nodes: []string{"n0"}, Partitions: []cluster.Partition{
				{Owner: "n0", Owned: true, Phase: cluster.PhaseOwning},
			},
		})
		for _, ev := range []push.Event{
			push.PushEnable{Session: push.SessionID{Account: "juliet@example.com"}, Service: "push.example.net", Node: "n"},
			push.PushEnable{Session: push.SessionID{Account: "juliet@example.com"}, Service: "push.example.net", Node: "gone"},
			push.Offline{Account: "juliet@example.com", Stanza: push.Stanza{ID: "m", Class: push.ClassImportant}},
		} {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
			synctest.Wait()
		}
		// Called directly, because a Decision takes no virtual time.
		tel.Observer().Decided(1, time.Now(), push.Ping{Account: "romeo@example.com"},
			&push.Decision{}, time.Microsecond)
		var got metricdata.ResourceMetrics
		for range 2 { // the first collection starts counting the registrations
			require.NoError(t, reader.Collect(t.Context(), &got))
			synctest.Wait()
		}
		recorded := make(map[string]metricdata.Metrics)
		for _, m := range got.ScopeMetrics[0].Metrics {
			recorded[m.Name] = m
		}
		assert.Len(t, recorded, len(all))
		for _, row := range all {
			m := recorded[row.OpenTelemetry]
			assert.Equal(t, row.Unit, m.Unit, row.OpenTelemetry)
			sets := points(m.Data)
			assert.NotEmpty(t, sets, row.OpenTelemetry)
			for _, set := range sets {
				assert.ElementsMatch(t, row.Labels, labelsOf(set), row.OpenTelemetry)
			}
		}
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
}

// labelsOf returns the labels for which the attributes stand, as docs/metrics.md
// describes.
func labelsOf(set attribute.Set) (labels []string) {
	for _, kv := range set.ToSlice() {
		switch key := string(kv.Key); key {
		case "messaging.system", operationName, operationType, errorType:
		case "messaging.destination.name":
			labels = append(labels, "service")
		case "push.store.call":
			labels = append(labels, "call")
		case "push.fault":
			labels = append(labels, "kind")
		default:
			labels = append(labels, strings.TrimPrefix(key, "push."))
		}
	}
	return labels
}

// points returns the attributes of each data point.
func points(data metricdata.Aggregation) (sets []attribute.Set) {
	switch d := data.(type) {
	case metricdata.Sum[int64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	case metricdata.Gauge[int64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	case metricdata.Gauge[float64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	case metricdata.Histogram[float64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	}
	return sets
}
