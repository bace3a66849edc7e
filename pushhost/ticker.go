package pushhost

import (
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/deadline"
)

// This file contains the timer that all accounts of a Host share. With a timer
// for each account, a message to a million accounts would start a million
// goroutines.

// ticker calls accountState.tick at the times that the accounts have planned.
type ticker struct {
	now func() time.Duration // Host.now

	// mu guards the fields below. It can be locked while account.mu is held.
	mu       sync.Mutex
	accounts deadline.Queue[*accountState]
	timer    *time.Timer
	timerAt  time.Duration // when the timer calls run, or zero
	running  bool          // set while run calls accounts
}

// queueTime converts a result of Host.now for ticker.accounts. The queue
// compares wall-clock times, so real times would jump with the system's clock.
func queueTime(at time.Duration) time.Time { return time.Unix(0, int64(at)) }

// plan sets the time of an account's next tick.
func (t *ticker) plan(a *accountState, at time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.accounts.Set(a, queueTime(at))
	if !t.running && (t.timerAt == 0 || at < t.timerAt) {
		t.setTimer(at)
	}
}

// cancel cancels an account's next tick.
func (t *ticker) cancel(a *accountState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.accounts.Set(a, time.Time{})
	if t.accounts.Len() == 0 && t.timer != nil {
		t.timer.Stop()
		t.timerAt = 0
	}
}

// setTimer makes the timer call run at the given time. t.mu must be held.
func (t *ticker) setTimer(at time.Duration) {
	t.timerAt = at
	if t.timer == nil {
		t.timer = time.AfterFunc(at-t.now(), t.run)
	} else {
		t.timer.Reset(at - t.now())
	}
}

// run calls the accounts whose time has come.
func (t *ticker) run() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running { // the timer was reset while it fired
		return
	}
	t.running = true
	for {
		a, ok := t.accounts.Pop(queueTime(t.now()))
		if !ok {
			break
		}
		t.mu.Unlock()
		a.tick()
		t.mu.Lock()
	}
	t.running = false
	t.timerAt = 0
	if t.accounts.Len() > 0 {
		t.setTimer(time.Duration(t.accounts.Next().UnixNano()))
	}
}
