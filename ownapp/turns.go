package ownapp

import (
	"context"
	"errors"
	"slices"
	"sync"
)

// This file keeps overlapping changes in order.

// A subject is either an account or a token.
type subject struct {
	account string
	token   string
}

// turns lets the changes of each subject run one at a time, in the order of
// their arrival. A change joins the queues of all its subjects at once, so two
// changes never wait for each other.
type turns struct {
	mu     sync.Mutex // guards queues, and turn.isReady
	queues map[subject][]*turn
}

// A turn is the place of one change in the queues.
type turn struct {
	subjects []subject
	isReady  bool
	ready    chan struct{} // closed when isReady is set
}

// take returns a place behind the earlier changes of the subjects. The caller
// must pass it to end, even if its wait has failed.
func (ts *turns) take(subjects ...subject) *turn {
	t := &turn{subjects: subjects, ready: make(chan struct{})}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.queues == nil {
		ts.queues = make(map[subject][]*turn)
	}
	for _, s := range subjects {
		ts.queues[s] = append(ts.queues[s], t)
	}
	ts.admit(t)
	return t
}

// end removes t from its queues, and lets the next changes run.
func (ts *turns) end(t *turn) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, s := range t.subjects {
		queue := slices.DeleteFunc(ts.queues[s], func(o *turn) bool { return o == t })
		if len(queue) == 0 {
			delete(ts.queues, s)
			continue
		}
		ts.queues[s] = queue
		ts.admit(queue[0])
	}
}

// admit lets t run if it is the first in all its queues. ts.mu must be held.
func (ts *turns) admit(t *turn) {
	isBehind := func(s subject) bool { return ts.queues[s][0] != t }
	if t.isReady || slices.ContainsFunc(t.subjects, isBehind) {
		return
	}
	t.isReady = true
	close(t.ready)
}

var errNoTurn = errors.New("ownapp: earlier changes of the account or the token take too long")

// wait waits until the earlier changes have ended, but at most stepTimeout.
func (t *turn) wait(ctx context.Context) error {
	ctx, cancel := stepContext(ctx)
	defer cancel()
	select {
	case <-t.ready:
		return nil
	case <-ctx.Done():
		return errNoTurn
	}
}
