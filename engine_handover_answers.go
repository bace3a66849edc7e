package push

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file remembers which chats users read while another process runs. That
// process may have an alert for such a chat, which the takeover then cancels.

// maxAnswers is the number of answers that an answerLog keeps at least.
const maxAnswers = 8192

// An answerLog contains the latest answers of all accounts. It is safe for
// simultaneous use.
type answerLog struct {
	isRecording atomic.Bool

	mu           sync.Mutex
	newer, older map[string][]answer // by account
	newerCount   int                 // the answers in newer
}

// setRecording starts or ends the recording. The end forgets all answers.
func (l *answerLog) setRecording(on bool) {
	if l.isRecording.Swap(on) == on {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.newer = nil
	l.older = nil
	l.newerCount = 0
}

// record adds ev to the log if it is an answer of the account a.
func (l *answerLog) record(a *accountState, ev Event, now time.Time) {
	if !l.isRecording.Load() {
		return
	}
	found, ok := a.answerIn(ev, now)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || l.newerCount == maxAnswers {
		l.older = l.newer
		l.newer = make(map[string][]answer)
		l.newerCount = 0
	}
	l.newer[a.name] = append(l.newer[a.name], found)
	l.newerCount++
}

// of returns the answers of an account, oldest first.
func (l *answerLog) of(account string) []answer {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.older[account], l.newer[account])
}
