package handover

import (
	"slices"
	"sync"
	"sync/atomic"
)

// This file remembers which chats users read while another process runs. That
// process may have an alert for such a chat, which the takeover then cancels.

// RecordsAnswers reports whether a takeover can follow, so that the owner must
// call RecordAnswer.
func (h *Handover[A]) RecordsAnswers() bool { return h.answers.isRecording.Load() }

// RecordAnswer remembers an answer of an account until the handover is over.
func (h *Handover[A]) RecordAnswer(account string, answer A) { h.answers.add(account, answer) }

// Answers returns the answers of an account, oldest first.
func (h *Handover[A]) Answers(account string) []A {
	l := &h.answers
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.older[account], l.newer[account])
}

// maxAnswers is the number of answers that an answerLog keeps at least.
const maxAnswers = 8192

// An answerLog contains the latest answers of all accounts. It is safe for
// simultaneous use.
type answerLog[A any] struct {
	isRecording atomic.Bool

	mu           sync.Mutex     // guards the fields below
	newer, older map[string][]A // by account
	newerCount   int            // the answers in newer
}

// setRecording starts or ends the recording. The end forgets all answers.
func (l *answerLog[A]) setRecording(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isRecording.Store(on)
	if !on {
		l.newer = nil
		l.older = nil
		l.newerCount = 0
	}
}

// add adds an answer. It can forget the older half of the others.
func (l *answerLog[A]) add(account string, answer A) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || l.newerCount == maxAnswers {
		l.older = l.newer
		l.newer = make(map[string][]A)
		l.newerCount = 0
	}
	l.newer[account] = append(l.newer[account], answer)
	l.newerCount++
}
