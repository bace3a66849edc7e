package phones_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file contains the clock of a story. The server and its clients run in
// one goroutine, and the library comes to rest before each of their steps.

// world is the state of a story.
type world struct {
	story
	t      *testing.T
	steps  []step // ordered by time
	pushes chan push.Class
	lastID int
	latest *item // the latest news

	// These fields belong to the server.
	host     *pushhost.Host
	store    push.Store
	sessions []*session
	archive  []stanza
	history  []stanza // of the room
	offline  []stanza
	requests []stanza

	// These fields belong to the clients.
	phone   *session
	laptop  *session        // nil if it is absent
	has     map[string]bool // the phone's messages, by stanza.archiveID
	reacts  bool            // a push starts the app
	running bool            // the app runs
}

type step struct {
	at time.Time
	do func()
}

func newWorld(t *testing.T, s story) *world {
	w := &world{
		story:  s,
		t:      t,
		pushes: make(chan push.Class, maxPushes),
		latest: new(item),
		store:  push.NewMemoryStore(),
		has:    make(map[string]bool),
		reacts: true,
	}
	w.startServer()
	return w
}

// Publish implements push.Publisher.
func (w *world) Publish(_ context.Context, n *push.Notification) error {
	w.pushes <- n.Class
	return nil
}

// announce is called before the server calls the library. It lets the library
// come to rest. Otherwise chance would decide whether two calls share a push.
func (w *world) announce(format string, args ...any) {
	synctest.Wait()
	w.trace(format, args...)
}

func (w *world) trace(format string, args ...any) {
	if *traced >= 0 {
		fmt.Println(time.Now().UTC().Format("15:04:05.00"), fmt.Sprintf(format, args...))
	}
}

func (w *world) traceDecision(_ uint64, _ time.Time, ev push.Event, d *push.Decision,
	_ time.Duration) {
	for _, v := range d.Verdicts {
		w.trace("    %T: %v %s", ev, v.Reason, v.Detail)
	}
}

func (w *world) newID() string {
	w.lastID++
	return fmt.Sprint("id", w.lastID)
}

// after plans a step.
func (w *world) after(d time.Duration, do func()) {
	w.steps = append(w.steps, step{time.Now().Add(d), do})
	slices.SortStableFunc(w.steps, func(a, b step) int { return a.at.Compare(b.at) })
}

// afterIfSame plans a step that is left out if the connection of s begins or
// ends first.
func (w *world) afterIfSame(s *session, d time.Duration, do func()) {
	changes := s.changes
	w.after(d, func() {
		if s.changes == changes {
			do()
		}
	})
}

// run lets time pass. A push comes before a step of the same instant.
func (w *world) run(d time.Duration) {
	isOver := false
	w.after(d, func() { isOver = true })
	for !isOver {
		synctest.Wait()
		next := w.steps[0]
		switch wait := time.Until(next.at); {
		case len(w.pushes) > 0:
			w.pushed(<-w.pushes)
		case wait > 0:
			w.awaitPush(wait)
		default:
			w.steps = w.steps[1:]
			next.do()
		}
	}
}

func (w *world) awaitPush(limit time.Duration) {
	select {
	case class := <-w.pushes:
		w.pushed(class)
	case <-time.After(limit):
	}
}
