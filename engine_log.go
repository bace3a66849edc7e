package push

import (
	"context"
	"log/slog"
	"time"

	"github.com/xmpp-push/push/internal/summary"
	"github.com/xmpp-push/push/internal/words"
)

// This file writes the records for Config.Logger.

// logPanic logs the first panic of a hook. It uses a new goroutine, because the
// Logger may block.
func (e *Engine) logPanic(hook, panicked, stack string) {
	go func() {
		_ = e.hooks.logger.Guard(func() error {
			e.log.LogAttrs(context.Background(), slog.LevelError,
				"push: the host's code panicked; later panics of this hook are only counted",
				slog.String("hook", hook), slog.String("panic", words.Cut(panicked, 200)),
				slog.String("stack", stack))
			return nil
		})
	}()
}

// logSummary logs the number of failures that were not logged one by one. It
// returns when ctx ends at the latest.
func (e *Engine) logSummary(ctx context.Context, s summary.Summary) {
	_, _ = callHook(ctx, e, &e.hooks.logger, "", func(context.Context) (struct{}, error) {
		e.log.LogAttrs(context.Background(), slog.LevelWarn, s.Text(), s.Attrs()...)
		return struct{}{}, nil
	})
}

// warn logs a failure of the host's code or configuration. If there are many
// with the same text, most of them only appear in a summary.
func (e *Engine) warn(text, account string, err error) {
	if e.cfg.Logger == nil || !e.warnings.Admit(text, err) {
		return
	}
	e.runHook(&e.hooks.logger, account, func() {
		e.log.LogAttrs(context.Background(), slog.LevelWarn, text, slog.String("account", account),
			slog.Any("error", err))
	})
}

func (e *Engine) logEffects(account string, eff *Effects) {
	ctx := context.Background()
	for i := range eff.Changes {
		c := &eff.Changes[i]
		level := slog.LevelInfo
		if c.Kind == ChangeDisabled {
			level = slog.LevelWarn
		}
		e.log.LogAttrs(ctx, level, "push: registration "+c.Kind.String(),
			slog.String("account", account), slog.String("service", c.Service),
			slog.String("node", c.Node), slog.String("reason", c.Reason.String()),
			slog.String("detail", c.Detail))
	}
	for i := range eff.Drops {
		d := &eff.Drops[i]
		e.log.LogAttrs(ctx, slog.LevelInfo, "push: notification dropped",
			slog.String("account", account), slog.String("service", d.Service),
			slog.String("node", d.Node), slog.String("class", d.Class.String()),
			slog.Int("stanzas", d.Count), slog.String("reason", d.Reason.String()))
	}
}

func (e *Engine) logDecision(number uint64, _ time.Time, ev Event, d *Decision, _ time.Duration) {
	ctx := context.Background()
	if len(d.Verdicts) == 0 {
		e.log.LogAttrs(ctx, slog.LevelDebug, "push: decision", slog.String("account", d.Account),
			slog.String("event", ev.Name()),
			slog.Uint64("number", number), slog.Bool("notify", false),
			slog.String("reason", d.Reason.String()))
	}
	for i := range d.Verdicts {
		v := &d.Verdicts[i]
		e.log.LogAttrs(ctx, slog.LevelDebug, "push: decision", slog.String("account", d.Account),
			slog.String("event", ev.Name()),
			slog.Uint64("number", number), slog.String("service", v.Service),
			slog.String("node", v.Node), slog.Bool("notify", v.Notify),
			slog.String("class", v.Class.String()), slog.String("rule", v.Rule.String()),
			slog.String("reason", v.Reason.String()), slog.Int("stanzas", v.Count))
	}
}
