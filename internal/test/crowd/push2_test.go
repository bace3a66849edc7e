package crowd

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestPush2DeadLink checks that a dead link loses no alert, if the service has
// answered a ping before.
func TestPush2DeadLink(t *testing.T) {
	run(t, "in a crowd", func(t *testing.T) {
		const n = 500
		w := &world{enable: EnablePush2}
		w.failAt(n/2, 30*time.Second, fault{lost: true})
		w.start(t, n)
		began := w.Announce(n)
		time.Sleep(time.Hour)
		got := w.Tally(n, began)
		assert.Zero(t, got.Silent)
		assert.LessOrEqual(t, got.Twice, 64, "the link can die between a publish and its ping")
	})
	run(t, "after a quiet night", func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.failAt(2, 10*time.Second, fault{lost: true})
		w.start(t, 2)
		w.Write(0, "chat", romeo, hello)
		time.Sleep(10 * time.Hour)
		sent := w.Write(1, "chat", romeo, hello)
		time.Sleep(time.Hour)
		assert.Less(t, w.Wait(1, sent), time.Minute)
	})
}

// TestPush2WithoutPings checks that a service which ignores pings gets each
// publish once, and only 64 of them in two seconds.
func TestPush2WithoutPings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 200
		w := &world{enable: EnablePush2}
		w.fault = func(phone int) fault { return fault{lost: phone < 0} }
		w.start(t, n)
		began := w.Announce(n)
		time.Sleep(time.Hour)
		assert.Equal(t, Tally{Last: 6*time.Second + trip/2}, w.Tally(n, began))
	})
}

// TestPush2BouncedPing checks that pings are not expected because a server has
// answered one in place of its push service.
func TestPush2BouncedPing(t *testing.T) {
	bounce := &push.ReplyError{Type: "wait", Condition: "service-unavailable"}
	run(t, "the ping alone", func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.fault = func(phone int) fault {
			if phone < 0 && w.pings == 1 {
				return fault{refusal: bounce}
			}
			return fault{lost: phone < 0}
		}
		w.start(t, 2)
		began := w.Write(0, "chat", romeo, hello)
		time.Sleep(time.Minute)
		w.Write(1, "chat", romeo, hello)
		time.Sleep(time.Hour)
		got := w.Tally(2, began)
		assert.Zero(t, got.Silent+got.Twice)
	})
	run(t, "with its publish", func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.fault = func(phone int) fault {
			if w.tries == 1 {
				return fault{refusal: bounce}
			}
			return fault{lost: phone < 0}
		}
		w.start(t, 1)
		began := w.Announce(1)
		time.Sleep(time.Hour)
		got := w.Tally(1, began)
		assert.Zero(t, got.Silent+got.Twice)
	})
}

// TestPush2ServiceIsClient checks which answers to a ping count if the service
// has a full JID. Each phone must ring once.
func TestPush2ServiceIsClient(t *testing.T) {
	refusal := func(condition string) fault {
		return fault{refusal: &push.ReplyError{Type: "cancel", Condition: condition}}
	}
	for name, c := range map[string]struct {
		first, later fault // for the pings
		linkDies     bool
	}{
		"it was offline, and ignores pings": {
			first: refusal("service-unavailable"), later: fault{lost: true},
		},
		"it answers pings, and the link dies": {linkDies: true},
		"it refuses pings, and the link dies": {
			first: refusal("feature-not-implemented"), later: refusal("feature-not-implemented"),
			linkDies: true,
		},
	} {
		run(t, name, func(t *testing.T) {
			second := time.Now().Add(5 * time.Hour)
			w := &world{enable: func(phone int) string {
				return strings.Replace(EnablePush2(phone), Service, "relay@"+Service+"/apns", 1)
			}}
			w.fault = func(phone int) fault {
				switch {
				case c.linkDies && time.Since(second).Abs() < 10*time.Second:
					return fault{lost: true}
				case phone >= 0:
					return fault{}
				case w.pings == 1:
					return c.first
				}
				return c.later
			}
			w.start(t, 2)
			began := w.Write(0, "chat", romeo, hello)
			time.Sleep(time.Until(second))
			w.Write(1, "chat", romeo, hello)
			time.Sleep(time.Hour)
			got := w.Tally(2, began)
			assert.Zero(t, got.Silent+got.Twice)
		})
	}
}

// TestPush2PingsStop checks that the repeats end if a service stops answering
// pings, but outlast a dead connection that the system has not yet noticed.
func TestPush2PingsStop(t *testing.T) {
	// write writes to a second phone after the first one's ping was answered.
	write := func(t *testing.T, w *world) (rings int) {
		w.start(t, 2)
		w.Write(0, "chat", romeo, hello)
		time.Sleep(time.Minute)
		w.Write(1, "chat", romeo, hello)
		time.Sleep(24 * time.Hour)
		w.Phones.mu.Lock()
		defer w.Phones.mu.Unlock()
		return len(w.rings[1])
	}
	run(t, "the service ignores them", func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.fault = func(phone int) fault { return fault{lost: phone < 0 && w.tries > 1} }
		assert.Less(t, write(t, w), 12)
	})
	run(t, "the link is dead", func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.failAt(2, 15*time.Minute, fault{lost: true})
		assert.Equal(t, 1, write(t, w))
	})
}

// TestPush2LateErrors checks that a crowd does not delay the errors of a weak
// service until they are ignored.
func TestPush2LateErrors(t *testing.T) {
	for name, pingsPass := range map[string]bool{"pings wait too": false, "pings pass": true} {
		run(t, name, func(t *testing.T) {
			const n = 600
			w := &world{enable: EnablePush2, capacity: 40, pingsPass: pingsPass}
			w.fault = func(phone int) fault {
				if phone >= 0 && w.tries == n-100 {
					return fault{refusal: errBusy}
				}
				return fault{}
			}
			w.start(t, n)
			began := w.Announce(n)
			time.Sleep(time.Hour)
			got := w.Tally(n, began)
			assert.Zero(t, got.Silent+got.Twice)
		})
	}
}

// TestPush2RefusalWithoutPong checks that a refusal ends its publish at once,
// even if the answer to the ping is missing.
func TestPush2RefusalWithoutPong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{enable: EnablePush2}
		w.fault = func(phone int) fault {
			if w.tries == 2 {
				return fault{refusal: errBusy, lost: phone < 0}
			}
			return fault{}
		}
		w.start(t, 2)
		w.Write(0, "chat", romeo, hello)
		time.Sleep(time.Minute)
		sent := w.Write(1, "chat", romeo, hello)
		time.Sleep(time.Hour)
		assert.Less(t, w.Wait(1, sent), 10*time.Second)
	})
}

// TestPush2WeakService checks how long a call waits in a service that does 100
// stanzas a second.
func TestPush2WeakService(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	const n = 2500
	for name, pingsPass := range map[string]bool{"pings wait too": false, "pings pass": true} {
		run(t, name, func(t *testing.T) {
			w := &world{enable: EnablePush2, capacity: 100, pingsPass: pingsPass}
			w.start(t, n+probes)
			began := w.Announce(n)
			assert.Less(t, w.longestWait(n, call), 2*time.Second)
			got := w.Tally(n, began)
			assert.Zero(t, got.Silent+got.Twice)
		})
	}
}

// TestPush2Quota checks that a service which refuses publishes above a rate has
// to refuse few of them, and is spared most pings.
func TestPush2Quota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 800
		w := &world{enable: EnablePush2, quota: 50}
		w.start(t, n)
		began := w.Announce(n)
		time.Sleep(time.Hour)
		got := w.Tally(n, began)
		assert.Zero(t, got.Silent+got.Twice)
		assert.Less(t, w.counted().refused, n/4)
		assert.Less(t, w.counted().pings, n/4)
	})
}

// TestRouterLimit checks that a crowd does not use up a Router.Limit that is
// enough for 64 slots.
func TestRouterLimit(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	const n = 1500
	for name, enable := range map[string]func(int) string{
		"XEP-0357": Enable, "Push 2.0": EnablePush2,
	} {
		run(t, name, func(t *testing.T) {
			w := &world{enable: enable}
			w.router.Limit = 256
			w.config.Observer = &push.Observer{
				Replied: func(_ time.Time, _ *push.Notification, r push.Reply, _ push.Result,
					_ time.Duration) {
					assert.Zero(t, r)
				},
			}
			w.start(t, n+probes)
			w.Announce(n)
			assert.Equal(t, trip/2, w.longestWait(n, call))
		})
	}
}
