package test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// holdingService passes one push to a device in 20 seconds, as fpush does. It
// holds a second publish and its reply back, and drops further ones.
type holdingService struct {
	mu     sync.Mutex
	pushes map[string][]time.Time // by account; the last one can be in the future
	held   int
}

func (s *holdingService) Publish(ctx context.Context, n *Notification) error {
	s.mu.Lock()
	at, earlier := time.Now(), s.pushes[n.Account]
	if len(earlier) > 0 {
		last := earlier[len(earlier)-1]
		if last.After(at) {
			s.mu.Unlock()
			return nil
		}
		if free := last.Add(20 * time.Second); free.After(at) {
			at = free
			s.held++
		}
	}
	s.pushes[n.Account] = append(earlier, at)
	s.mu.Unlock()
	select {
	case <-time.After(time.Until(at) + 10*time.Millisecond):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// A busy group does not delay the first notification of another user, whether
// or not the library knows that the service holds replies back.
func TestHeldRepliesDelayNobodyElse(t *testing.T) {
	const monal, unknown, members = "eu.prod.push.monal-im.org", "push.example.net", 300
	for name, c := range map[string]struct {
		service string
		options []Field
		cfg     Config
		known   bool
	}{
		"by address": {service: monal, known: true},
		"by option":  {service: unknown, options: []Field{{Var: "pushModule"}}, known: true},
		"unknown":    {service: unknown},
		"overridden": {service: monal, cfg: Config{Policy: Policy{Services: &ServiceTable{monal: {}}}}},
		"with a hook": {service: unknown, cfg: Config{Unread: unread(func(string) (int, error) {
			time.Sleep(time.Millisecond)
			return 1, nil
		})}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &holdingService{pushes: map[string][]time.Time{}}
				c.cfg.Host, c.cfg.Publisher = "example.com", svc
				e, err := New(c.cfg)
				require.NoError(t, err)
				send := func(account, id string) {
					handle(t, e, PushEnable{Session: SessionID{Account: account},
						Key: Key{Service: c.service, Node: "n"}, Options: c.options},
						Offline{Account: account, Stanza: Stanza{ID: id, Class: ClassImportant}})
				}
				for _, id := range []string{"m1", "m2"} {
					for i := range members {
						send(fmt.Sprintf("member%d@example.com", i), id)
					}
					pass(1500 * time.Millisecond)
				}
				sent := time.Now()
				send(juliet, "m3")
				pass(20 * time.Second)
				require.NoError(t, e.Close(t.Context()))

				require.Len(t, svc.pushes[juliet], 1)
				assert.LessOrEqual(t, svc.pushes[juliet][0].Sub(sent), time.Millisecond)
				for i := range members {
					pushes := svc.pushes[fmt.Sprintf("member%d@example.com", i)]
					require.Len(t, pushes, 2)
					assert.Less(t, pushes[1].Sub(pushes[0]), 21*time.Second)
				}
				assert.Equal(t, c.known, svc.held == 0, "%d publishes were held back", svc.held)
			})
		})
	}
}
