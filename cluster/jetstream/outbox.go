package jetstream

import (
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"
)

// This file sends messages for callers that must not wait. Conn.Publish blocks
// while nats.go dials, because nats.Conn.doReconnect holds the lock.

// outbox contains the messages that wait for their connection. It belongs to
// the process, because a server can still pass replies on when its Node is
// closed.
var outbox struct {
	tasks taskQueue
	bytes atomic.Int64
}

// maxOutbox limits outbox.bytes.
const maxOutbox = 8 << 20

// publishSoon sends a message after those of earlier calls. It does not block,
// and can lose the message.
func publishSoon(conn *nats.Conn, subject string, data []byte) {
	if outbox.bytes.Load() >= maxOutbox {
		return
	}
	outbox.bytes.Add(int64(len(data)))
	var unawaited sync.WaitGroup
	outbox.tasks.enqueue(&unawaited, func() {
		_ = conn.Publish(subject, data)
		outbox.bytes.Add(-int64(len(data)))
	})
}
