package double

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/relay"
)

// A Mailbox is a push.Mailbox in memory, made as docs/stores.md describes. The
// zero Mailbox is empty.
type Mailbox struct {
	mu   sync.Mutex
	rows []mailboxRow
}

type mailboxRow struct {
	process string
	at      time.Time
	replies []byte
}

// PostReplies implements push.Mailbox.
func (m *Mailbox) PostReplies(_ context.Context, process string, replies []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	isOld := func(r mailboxRow) bool { return time.Since(r.at) > 30*time.Second }
	m.rows = slices.DeleteFunc(m.rows, isOld)
	m.rows = append(m.rows, mailboxRow{process, time.Now(), slices.Clone(replies)})
	return nil
}

// TakeReplies implements push.Mailbox.
func (m *Mailbox) TakeReplies(_ context.Context, process string) (batches [][]byte, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	isTaken := func(r mailboxRow) bool { return r.process == process }
	for _, r := range m.rows {
		if isTaken(r) {
			batches = append(batches, r.replies)
		}
	}
	m.rows = slices.DeleteFunc(m.rows, isTaken)
	return batches, nil
}

// WithMailbox is like WithLeaser, and adds the ability push.Mailbox of m.
func (s FullStore) WithMailbox(l push.Leaser, m push.Mailbox) push.Store {
	return struct {
		FullStore
		push.Leaser
		push.Mailbox
	}{s, l, m}
}

// NewProcess gives the test's next Engines an Exchange of their own, as if they
// ran in a new process, and returns it. No other test may be running.
func NewProcess(t testing.TB) *relay.Exchange {
	before := relay.Process
	t.Cleanup(func() { relay.Process = before })
	for relay.Process.Tag() == before.Tag() {
		relay.Process = relay.New()
	}
	return relay.Process
}
