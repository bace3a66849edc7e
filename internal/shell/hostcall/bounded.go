package hostcall

import (
	"context"
	"log/slog"

	"github.com/xmpp-push/push/internal/base/words"
)

// maxValue limits a text in a log record, in bytes. It leaves room for a stack.
const maxValue = 8 << 10

// Bounded returns a logger that passes its records to l, but cuts off each long
// string or error. Such a text can come from a client.
func Bounded(l *slog.Logger) *slog.Logger { return slog.New(boundedHandler{l.Handler()}) }

type boundedHandler struct{ slog.Handler }

func (h boundedHandler) Handle(ctx context.Context, r slog.Record) error {
	short := slog.NewRecord(r.Time, r.Level, words.Cut(r.Message, maxValue), r.PC)
	for a := range r.Attrs {
		short.AddAttrs(cutAttr(a))
	}
	return h.Handler.Handle(ctx, short)
}

func (h boundedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	short := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		short[i] = cutAttr(a)
	}
	return boundedHandler{h.Handler.WithAttrs(short)}
}

func (h boundedHandler) WithGroup(name string) slog.Handler {
	return boundedHandler{h.Handler.WithGroup(name)}
}

// cutAttr returns a, or the beginning of its text if that is too long.
func cutAttr(a slog.Attr) slog.Attr {
	var text string
	switch a.Value.Kind() {
	case slog.KindString:
		text = a.Value.String()
	case slog.KindAny:
		if err, ok := a.Value.Any().(error); ok && !IsNil(err) {
			text = err.Error()
		}
	default:
	}
	if len(text) <= maxValue {
		return a
	}
	return slog.String(a.Key, words.Cut(text, maxValue))
}
