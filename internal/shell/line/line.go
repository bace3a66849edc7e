// Package line decides which work runs and which work waits.
//
// A [Line] has a number of slots. Tasks get them in the order of their arrival,
// except that tasks for phone calls go first and have slots of their own. The
// users of a Line add one task for each account, so accounts take turns.
//
// A task can be stuck, for example in a hook that hangs. So a task keeps its
// slot only for one turn. After that it is late: it still runs, but the next
// task can start.
package line

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

// A Line limits how many tasks run at once. Its exported fields must be set
// before the first use. It is safe for simultaneous use.
type Line struct {
	// Slots limits the tasks that run and are not late. Tasks for phone calls
	// have as many slots again. If zero, there is no limit.
	Slots int
	// MaxLate is the number of late tasks that can run in addition. Further
	// ones count as if they still had a slot.
	MaxLate int
	// Timers keeps the timers of tasks for later ones. It must be nil if the
	// Line can be used in several bubbles of testing/synctest.
	Timers *sync.Pool

	mu            sync.Mutex // guards the fields below, and Task.place
	calls, others list.List  // the waiting tasks, oldest first
	running, late int
}

// A Task is a piece of work in a Line. It can be used only once.
type Task struct {
	// Turn is how long the task may keep its slot. It must be positive.
	Turn time.Duration
	// Watcher can be nil.
	Watcher Watcher

	line  *Line
	start func()        // called in a new goroutine when the task gets its slot
	place *list.Element // the place in the Line, while the task waits
	timer *turnTimer

	mu           sync.Mutex // guards the fields below
	isLate, done bool
}

// A Watcher learns that a task has become late.
type Watcher interface{ Overrun() }

// turnTimer calls EndTurn for a task.
type turnTimer struct {
	*time.Timer
	task *Task
}

// Go calls f in a new goroutine as soon as t has a slot. t.Done must be called
// when the work is done. The argument isCall is set if a phone call waits for
// the work.
func (l *Line) Go(t *Task, isCall bool, f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t.line = l
	t.start = f
	l.add(t, isCall)
}

// ErrGaveUp is returned by Enter.
var ErrGaveUp = errors.New("line: the task has not got a slot")

// Enter waits until t has a slot. If it returns nil, t.Done must be called. If
// ctx has a [Work], t goes first as soon as a phone call waits for that Work.
//
// Enter does not wait for a slot after the end of ctx, or while giveUp is set.
// It then returns the error of ctx, or ErrGaveUp.
func (l *Line) Enter(ctx context.Context, t *Task, giveUp *Signal) error {
	hurry := WorkOf(ctx).CallWaits()
	t.line = l
	l.mu.Lock()
	l.add(t, hurry.IsSet())
	if t.place == nil {
		l.mu.Unlock()
		return nil
	}
	started := make(chan struct{})
	t.start = func() { close(started) }
	l.mu.Unlock()

	for hurried := hurry.C(); ; hurried = nil {
		select {
		case <-started:
			return nil
		case <-hurried:
			t.Hurry()
		case <-giveUp.C():
			return l.leave(t, ErrGaveUp)
		case <-ctx.Done():
			return l.leave(t, ctx.Err())
		}
	}
}

// add adds a task, which starts if a slot is free. l.mu must be held.
func (l *Line) add(t *Task, isCall bool) {
	switch {
	case l.hasRoom(isCall): // then no such task waits
		l.begin(t)
	case isCall:
		t.place = l.calls.PushBack(t)
	default:
		t.place = l.others.PushBack(t)
	}
}

// leave removes a waiting task and returns err. It returns nil if the task has
// got its slot at the last moment.
func (l *Line) leave(t *Task, err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.place == nil {
		return nil
	}
	l.remove(t)
	return err
}

// remove removes a waiting task from its list. l.mu must be held.
func (l *Line) remove(t *Task) {
	l.calls.Remove(t.place) // a list ignores the elements of other lists
	l.others.Remove(t.place)
	t.place = nil
}

// hasRoom reports whether a further task may start. l.mu must be held.
func (l *Line) hasRoom(isCall bool) bool {
	slots := l.Slots
	if isCall {
		slots *= 2
	}
	return slots == 0 || l.running+max(l.late-l.MaxLate, 0) < slots
}

// begin gives a slot to a task. l.mu must be held.
func (l *Line) begin(t *Task) {
	l.running++
	if l.Timers != nil {
		t.timer, _ = l.Timers.Get().(*turnTimer)
	}
	if t.timer == nil {
		timer := &turnTimer{task: t}
		timer.Timer = time.AfterFunc(t.Turn, func() { timer.task.EndTurn() })
		t.timer = timer
	} else {
		t.timer.task = t
		t.timer.Reset(t.Turn)
	}
	if t.start != nil {
		go t.start()
	}
}

// advance starts the waiting tasks for which there is room. l.mu must be held.
func (l *Line) advance() {
	for _, waiting := range [...]*list.List{&l.calls, &l.others} {
		for waiting.Len() > 0 && l.hasRoom(waiting == &l.calls) {
			t := waiting.Front().Value.(*Task)
			l.remove(t)
			l.begin(t)
		}
	}
}

// Waiting returns the number of tasks that wait for a slot.
func (l *Line) Waiting() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.calls.Len() + l.others.Len()
}

// CancelAll removes the waiting tasks, and returns their number. It is only for
// a Line whose tasks come from Go.
func (l *Line) CancelAll() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, waiting := range [...]*list.List{&l.calls, &l.others} {
		n += waiting.Len()
		for waiting.Len() > 0 {
			l.remove(waiting.Front().Value.(*Task))
		}
	}
	return n
}

// Hurry lets a waiting task go first, because a phone call now waits for it.
func (t *Task) Hurry() {
	l := t.line
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.place == nil {
		return
	}
	l.remove(t)
	l.add(t, true)
}

// MoveToFront lets a waiting task go before the others. Unlike Hurry, it does
// not use the slots for phone calls.
func (t *Task) MoveToFront() {
	l := t.line
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.place != nil {
		l.others.MoveToFront(t.place)
	}
}

// Cancel removes a waiting task from its Line. It returns false if the task has
// already got its slot.
func (t *Task) Cancel() bool { return t.line.leave(t, ErrGaveUp) != nil }

// EndTurn makes a running task late, without waiting for the end of its turn.
func (t *Task) EndTurn() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.done || t.isLate {
		return
	}
	t.isLate = true
	if t.Watcher != nil {
		t.Watcher.Overrun()
	}
	l := t.line
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running--
	l.late++
	l.advance()
}

// Done ends a running task, and reports whether it was late. If so, Overrun has
// returned. Otherwise Overrun is never called. Further calls of Done, and calls
// for a nil Task, do nothing and return false.
func (t *Task) Done() (wasLate bool) {
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.done {
		return false
	}
	t.done = true
	l := t.line
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.timer.Stop() && l.Timers != nil {
		t.timer.task = nil
		l.Timers.Put(t.timer)
	}
	if t.isLate {
		l.late--
	} else {
		l.running--
	}
	l.advance()
	return t.isLate
}
