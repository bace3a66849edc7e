package pushhost_test

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// serverLock is a lock for which a goroutine can wait in virtual time.
type serverLock chan struct{}

func (l serverLock) lock()   { l <- struct{}{} }
func (l serverLock) unlock() { <-l }

// pass waits until the lock is free.
func (l serverLock) pass() {
	l.lock()
	l.unlock()
}

// lockedCache is a Store whose cache needs the server's lock.
type lockedCache struct {
	push.Store
	serverLock
}

func (s lockedCache) Cached(string) ([]push.Registration, bool) {
	s.pass()
	return nil, false
}

// The server holds its lock during a call. Its Store and its Observer take the
// same lock.
func TestServersGoroutineRunsNoHostCode(t *testing.T) {
	m := el(`<message from="romeo@example.net/a" to="%s"><body>Hi</body></message>`, juliet)
	active := el(`<active xmlns="urn:xmpp:csi:0"/>`)
	for name, call := range map[string]func(*world, *pushhost.Session){
		"Message":    func(w *world, _ *pushhost.Session) { w.Message(juliet, "a1", m) },
		"Offline":    func(w *world, _ *pushhost.Session) { w.Offline(juliet, m) },
		"ToClient":   func(_ *world, s *pushhost.Session) { s.ToClient(m) },
		"FromClient": func(_ *world, s *pushhost.Session) { s.FromClient(active) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, server := &world{T: t}, make(serverLock, 1)
				decided := func(uint64, time.Time, push.Event, *push.Decision, time.Duration) {
					server.pass()
				}
				var err error
				w.Host, w.engine, err = pushhost.New(push.Config{
					Host:      "example.com",
					Publisher: w,
					Store:     lockedCache{push.NewMemoryStore(), server},
					Observer:  &push.Observer{Quick: true, Decided: decided},
				}, push.New)
				require.NoError(t, err)
				defer w.Close(t.Context())
				s := w.login("laptop")
				synctest.Wait()

				server.lock()
				defer server.unlock()
				var returned atomic.Bool
				go func() {
					call(w, s)
					returned.Store(true)
				}()
				synctest.Wait()
				require.True(t, returned.Load())
			})
		})
	}
}

func TestMessageFollowsRaisedEnable(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the steps begin after both calls
	withoutStrict(t, func(w *world) {
		w.Raise(push.PushEnable{
			Session: push.SessionID{Account: juliet},
			Key:     push.Key{Service: "push.example.net", Node: "phone"},
		})
		w.chat("1")
		w.want("phone")
	})
}
