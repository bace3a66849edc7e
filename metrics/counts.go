package metrics

import (
	"context"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/hostcall"
)

// Registrations counts the registrations of a store by state. push.MemoryStore
// and the Store of store/sql implement it.
type Registrations interface {
	Count(ctx context.Context) (push.RegistrationCounts, error)
}

// Counts caches the number of registrations and updates it at most once a
// minute. The zero Counts counts nothing. It is safe for simultaneous use.
type Counts struct {
	mu        sync.Mutex
	source    Registrations
	lastCount push.RegistrationCounts // the latest successful count
	countedAt time.Time               // time of lastCount
	running   bool                    // a goroutine is counting
	lastTry   time.Time               // when counting started last
}

// countInterval is the minimum time between two counts. It also limits the time
// for one count.
const countInterval = time.Minute

// countHook calls Registrations.Count and recovers its panics.
var countHook = hostcall.New("Registrations.Count", nil)

// Watch sets the store whose registrations are counted.
func (c *Counts) Watch(r Registrations) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.source = r
}

// Get returns the latest successful count and its time. It never waits. If the
// last attempt is more than a minute old, Get starts another attempt in the
// background. ok is false if there is no count yet.
func (c *Counts) Get() (n push.RegistrationCounts, at time.Time, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.source != nil && !c.running && time.Since(c.lastTry) >= countInterval {
		c.running = true
		c.lastTry = time.Now()
		go c.count(c.source)
	}
	return c.lastCount, c.countedAt, !c.countedAt.IsZero()
}

// count counts the registrations, and keeps the result if there is one.
func (c *Counts) count(source Registrations) {
	// This also runs if Count ends the goroutine.
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running = false
	}()
	ctx, cancel := context.WithTimeout(context.Background(), countInterval)
	defer cancel()
	var n push.RegistrationCounts
	err := countHook.Guard(func() (err error) {
		n, err = source.Count(ctx)
		return err
	})
	if err != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastCount = n
	c.countedAt = time.Now()
}
