package sqlstore

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file warns if two processes with the same Options.Owner run at the same
// time, as in a rolling update. An Engine reads its pending notifications only
// at its start. So both processes send those that were stored before, and
// neither sends those that the old process stores when it stops.
//
// On PostgreSQL, Keep sends a notice. A Store that has read the pending
// notifications warns if its Listener hears such a notice of another Store.
//
// Limit: The warning is missing if the other process stores nothing, has a
// version without the notice, or sends it before the Listener has connected. A
// call of Keep within keepNoticePause after a notice sends none, and a slow
// notice can be cancelled. Two domains with a Store each and one Owner cause a
// needless warning.
//
// Limit: If the deadline of Engine.Close ends while Keep waits for a notice,
// Close reports that account as unsent, although it is stored. With a single
// connection, a hanging notice can use up a stop of under half a second.

// keepNoticePause is the time between the end of a notice and the next one.
const keepNoticePause = time.Second

// keepNoticeWait is about how long Keep waits for a notice. It is short,
// because Engine.Close may have little time and only one connection. The notice
// is cancelled only after twice this time, because that closes its connection.
// A test replaces keepNoticeWait.
var keepNoticeWait = 200 * time.Millisecond

// overlapWatch contains what a Store needs to send and to recognise the notices
// of Keep.
type overlapWatch struct {
	// mark is the text that follows the sender's ID in a notice. It is empty
	// with SQLite.
	mark string
	// isPaused is set during a notice, and for keepNoticePause after it.
	isPaused atomic.Bool
	// hasRead is set when Kept has been called.
	hasRead atomic.Bool
	warning sync.Once
}

// overlapMark returns the mark for the OID of a table and an Options.Owner. The
// mark names the table because all schemas share the Channel.
func overlapMark(table, owner string) string { return fmt.Sprintf("/%s/%x", table, owner) }

// announceKeep tells other processes that s has stored pending notifications.
// It ignores errors. It waits for the notice, because a server that stops
// closes its database next.
//
// The notice is no part of Keep's transaction, because PostgreSQL can refuse or
// delay notices while it still stores rows (PreCommit_Notify in
// src/backend/commands/async.c). It follows the transaction, so that the two do
// not compete for a connection.
func (s *Store) announceKeep() {
	w := &s.overlap
	if w.mark == "" || !w.isPaused.CompareAndSwap(false, true) {
		return
	}
	// Without arguments, the drivers need only one round trip. Neither the
	// channel nor the payload can contain a quote.
	query := fmt.Sprintf("SELECT pg_notify('%s', '%s')", s.Channel(), s.senderID+w.mark)
	_ = s.hostCode.Call("", keepNoticeWait, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 2*keepNoticeWait)
		defer cancel()
		_, err := s.db.ExecContext(ctx, query)
		return err
	})
	time.AfterFunc(keepNoticePause, func() { w.isPaused.Store(false) })
}

// warnOfOverlap logs a warning if payload is the notice of another Store that
// changes the pending notifications which s has read. It logs at most once.
func (s *Store) warnOfOverlap(payload string) {
	w := &s.overlap
	if w.mark == "" || !w.hasRead.Load() {
		return
	}
	sender, isSameOwner := strings.CutSuffix(payload, w.mark)
	if !isSameOwner || sender == s.senderID {
		return
	}
	w.warning.Do(func() {
		warn("another running process has the same Options.Owner; if it serves the same domain, " +
			"waiting alerts ring twice or stay unsent; stop a server before its successor " +
			"starts, and give servers that run side by side an Owner each")
	})
}
