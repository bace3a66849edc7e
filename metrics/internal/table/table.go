// Package table defines the metrics of both exporters. It also reads the
// metrics whose values come from the Engine, the store, the recorder, the
// history or the cluster.
package table

// Metric is a metric. Points is set if Sources.Read returned it.
type Metric struct {
	Prometheus    string // without namespace
	OpenTelemetry string
	Unit          string // in OpenTelemetry
	Help          string
	Description   string // in OpenTelemetry; if empty, it is Help
	Kind          Kind
	Buckets       []float64 // of a histogram
	Labels        []string
	Points        []Point
}

// Kind is the type of a metric.
type Kind int

const (
	Gauge Kind = iota
	// Fraction is a gauge whose values are not whole numbers.
	Fraction
	Counter
	Histogram
)

// Point is a value of a metric.
type Point struct {
	Value  float64
	Labels []string // values of Metric.Labels
}

// These metrics count and measure what an Observer reports.
var (
	Events = Metric{
		Prometheus:    "events_total",
		OpenTelemetry: "push.events",
		Unit:          "{event}",
		Kind:          Counter,
		Help:          "Events that were handled.",
		Labels:        []string{"event"},
	}
	Decisions = Metric{
		Prometheus:    "decisions_total",
		OpenTelemetry: "push.decisions",
		Unit:          "{decision}",
		Kind:          Counter,
		Help:          "Decisions for one device and event, by rule and reason.",
		Labels:        []string{"notify", "rule", "reason"},
	}
	Publishes = Metric{
		Prometheus:    "publishes_total",
		OpenTelemetry: "messaging.client.sent.messages",
		Unit:          "{message}",
		Kind:          Counter,
		Help:          "Notifications that were sent, with retries.",
		Labels:        []string{"service", "class"},
	}
	Replies = Metric{
		Prometheus:    "replies_total",
		OpenTelemetry: "push.replies",
		Unit:          "{reply}",
		Kind:          Counter,
		Help:          "Replies of push services, by what they mean.",
		Labels:        []string{"service", "outcome"},
	}
	Changes = Metric{
		Prometheus:    "registration_changes_total",
		OpenTelemetry: "push.registration.changes",
		Unit:          "{change}",
		Kind:          Counter,
		Help:          "Changes of devices; disabled: gets no notifications.",
		Labels:        []string{"change", "reason"},
	}
	Drops = Metric{
		Prometheus:    "drops_total",
		OpenTelemetry: "push.drops",
		Unit:          "{notification}",
		Kind:          Counter,
		Help:          "Notifications that were decided, but will not be sent.",
		Labels:        []string{"reason"},
	}
	ReplyTime = Metric{
		Prometheus:    "reply_seconds",
		OpenTelemetry: "messaging.client.operation.duration",
		Unit:          "s",
		Kind:          Histogram,
		Help:          "How long push services took to reply.",
		Labels:        []string{"service"},
		Buckets:       []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30},
	}
	DecisionTime = Metric{
		Prometheus:    "decision_seconds",
		OpenTelemetry: "push.decision.duration",
		Unit:          "s",
		Kind:          Histogram,
		Help:          "How long it took to decide an event, without the database.",
		Buckets:       []float64{1e-6, 2.5e-6, 5e-6, 1e-5, 1e-4, 1e-3, 1e-2},
	}
	DeliveryTime = Metric{
		Prometheus:    "delivery_seconds",
		OpenTelemetry: "push.delivery.duration",
		Unit:          "s",
		Kind:          Histogram,
		Help: "Time from when a notification was due until the push service accepted it, " +
			"with waiting and retries.",
		Labels:  []string{"service", "class"},
		Buckets: []float64{.01, .05, .1, .5, 1, 2.5, 5, 10, 30, 60, 300, 1800, 7200, 43200},
	}
	StoreTime = Metric{
		Prometheus:    "store_seconds",
		OpenTelemetry: "push.store.duration",
		Unit:          "s",
		Kind:          Histogram,
		Help:          "How long database calls took, with those that failed.",
		Description:   "How long database calls took. Those that failed have error.type.",
		Labels:        []string{"call"},
		Buckets:       []float64{.0001, .0005, .001, .005, .01, .05, .1, .5, 1, 5, 30},
	}
	// StoreErrors is not in OpenTelemetry, where the duration has error.type.
	StoreErrors = Metric{
		Prometheus: "store_errors_total",
		Kind:       Counter,
		Help:       "Database calls that failed.",
		Labels:     []string{"call"},
	}
)
