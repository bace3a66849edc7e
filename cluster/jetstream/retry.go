package jetstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// The timeout for a reply from JetStream starts short and grows with each
// request that gets no reply. If a leader has died, it never replies, and the
// request must be repeated soon. But if a server is busy, it replies late, and
// a short timeout would always end before the reply.

// answerTimeout returns the timeout for the next request after a number of
// consecutive timeouts.
func answerTimeout(missed int) time.Duration {
	return min(timing.Answer<<min(max(missed-2, 0), 8), timing.AnswerLongest)
}

// isTimeout reports whether err is a timeout.
func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrTimeout)
}

// logEvery is the interval at which Join logs what it is waiting for.
const logEvery = 5 * time.Second

// retry calls f until it succeeds or ctx is done. This is necessary because a
// server can reply late, or not at all, just after its start. Meanwhile, retry
// logs what it is waiting for. If another attempt cannot help, for example
// because the Config is invalid, retry returns the error at once.
func (n *Node) retry(ctx context.Context, what string, f func(ctx context.Context) error) error {
	began := time.Now()
	said := began
	missed := 0
	// cause is the latest error that is not a timeout. Such an error says more
	// than a timeout.
	var cause error
	var causeAt time.Time
	for {
		try, cancel := context.WithTimeout(ctx, answerTimeout(missed))
		err := f(try)
		cancel()
		if err != nil && !isTimeout(err) {
			cause = err
			causeAt = time.Now()
		}
		if err == nil || isPermanent(err) {
			return err
		}
		switch denied := n.permissionError(); {
		case denied != nil:
			return denied
		case n.conn.IsClosed():
			err = cmp.Or(n.conn.LastError(), err)
			return fmt.Errorf("%w: Config.Conn is closed: %w", ErrConfig, err)
		case isTimeout(err):
			missed++
		default:
			missed = 0
		}
		if cause != nil && time.Since(causeAt) < 2*logEvery {
			err = cause
		}
		if time.Since(said) >= logEvery {
			said = time.Now()
			n.log.say(slog.LevelWarn, "not joined yet", "waits_for", what,
				"since", time.Since(began).Round(time.Second), "error", n.explain(err))
		}
		if !sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w: waited %v for %s: %w", ErrUnreachable,
				time.Since(began).Round(100*time.Millisecond), what, n.explain(err))
		}
	}
}

// isPermanent reports whether another attempt to join would fail in the same
// way.
func isPermanent(err error) bool {
	return errors.Is(err, ErrVersion) || errors.Is(err, ErrConfig) || errors.Is(err, ErrName)
}

// explain adds the likely cause to an error.
func (n *Node) explain(err error) error {
	switch last := n.conn.LastError(); {
	case errors.Is(err, nats.ErrNoResponders) && n.cfg.Domain != "":
		return fmt.Errorf("NATS has no JetStream in the domain %q of Config.Domain, "+
			"or it is not ready: %w", n.cfg.Domain, err)
	case errors.Is(err, nats.ErrNoResponders):
		return fmt.Errorf("NATS has no JetStream, or it is not ready: %w", err)
	// NATS reports missing permissions as an error of the connection.
	case last != nil:
		return fmt.Errorf("%w; last error of the connection: %w", err, last)
	case (isTimeout(err) || apiError(err) == unavailable) && n.conn.IsConnected():
		return fmt.Errorf("%w: NATS is connected, but no leader answers; check that more than "+
			"half of its servers are running, can reach each other, and are not overloaded", err)
	case !n.conn.IsConnected():
		return fmt.Errorf("%w: there is no connection to NATS", err)
	default:
		return err
	}
}
