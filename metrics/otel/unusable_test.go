package pushotel

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/xmpp-push/push"
)

// TestUnusableEvents passes events that the Engine refuses. Handle must return
// the Engine's error, even if the caller's span is sampled.
func TestUnusableEvents(t *testing.T) {
	tracer := sdktrace.NewTracerProvider().Tracer("push")
	tel, err := New(Config{Tracer: tracer})
	require.NoError(t, err)
	e, err := push.New(push.Config{
		Host: "example.com", Observer: tel.Observer(),
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	require.NoError(t, err)
	defer e.Close(t.Context())
	ctx, span := tracer.Start(t.Context(), "request")
	defer span.End()
	for _, ev := range []push.Event{nil, (*push.Ping)(nil), push.Ping{}} {
		_, err := tel.Handle(ctx, e, ev)
		assert.ErrorIs(t, err, push.ErrEvent)
	}
}
