package pushtest

import (
	"context"
	"sync"

	"github.com/xmpp-push/push"
)

// Recorder is a push.Publisher that accepts each notification and records it.
// The zero value is ready to use, and its methods are safe for simultaneous
// use.
//
// An Engine publishes in the background. So close it before Take, or sleep for
// a minute in a testing/synctest bubble. synctest.Wait alone misses the
// notifications that wait, such as a silent wake-up or a second alert.
type Recorder struct {
	mu        sync.Mutex
	published []push.Notification
}

// Publish records a shallow copy of n, and returns nil.
func (r *Recorder) Publish(_ context.Context, n *push.Notification) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.published = append(r.published, *n)
	return nil
}

// Take returns the notifications since its last call, oldest first.
func (r *Recorder) Take() []push.Notification {
	r.mu.Lock()
	defer r.mu.Unlock()
	published := r.published
	r.published = nil
	return published
}
