package hostcall

import (
	"context"
	"log/slog"
	"time"

	"github.com/xmpp-push/push/internal/shell/line"
)

// Logger returns a logger that passes its records to l. It keeps working if the
// handler of l panics, hangs or ends its goroutine. While the handler hangs,
// the logger drops further records. It cuts off long texts, as [Bounded] does.
// If l is nil, it logs nothing.
func Logger(l *slog.Logger) *slog.Logger {
	if l == nil {
		return slog.New(slog.DiscardHandler)
	}
	calls := &Func{Name: "Logger", Line: line.Line{Slots: Slots}, MaxHanging: 1}
	queries := &Func{Name: "Logger", MaxHanging: 1}
	return slog.New(&guardedHandler{Bounded(l).Handler(), calls, queries})
}

// New returns a Func whose first panic is logged to l, or to slog.Default if l
// is nil. MaxHanging is 16.
func New(name string, l *slog.Logger) *Func {
	return &Func{Name: name, MaxHanging: 16, Report: func(name, panicked, stack string) {
		to := l
		if to == nil {
			to = slog.Default()
		}
		const message = "push: the host's code panicked; " +
			"later panics of this function are only counted"
		Logger(to).Error(message,
			slog.String("function", name),
			slog.String("panic", panicked[:min(len(panicked), 200)]),
			slog.String("stack", stack))
	}}
}

// logTimeout limits how long logging a record may take.
const logTimeout = 5 * time.Second

// guardedHandler passes records to the handler next. It catches the panics of
// next, and limits the time of its calls.
type guardedHandler struct {
	next  slog.Handler
	calls *Func // of Handle
	// queries is for the other methods, so that a record of a disabled level
	// does not wait for a slot of calls.
	queries *Func
}

func (h *guardedHandler) Enabled(ctx context.Context, level slog.Level) bool {
	enabled, _ := Read(h.queries, "", func() bool { return h.next.Enabled(ctx, level) })
	return enabled
}

func (h *guardedHandler) Handle(ctx context.Context, r slog.Record) error {
	return h.calls.Call("", logTimeout, func() error {
		return h.next.Handle(context.WithoutCancel(ctx), r)
	})
}

func (h *guardedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.with(func() slog.Handler { return h.next.WithAttrs(attrs) })
}

func (h *guardedHandler) WithGroup(name string) slog.Handler {
	return h.with(func() slog.Handler { return h.next.WithGroup(name) })
}

func (h *guardedHandler) with(derive func() slog.Handler) slog.Handler {
	next, ok := Read(h.queries, "", derive)
	if !ok {
		return h
	}
	return &guardedHandler{next, h.calls, h.queries}
}
