package test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// accountLock is a lock of the host that its hooks take. It is a channel,
// because the time of testing/synctest does not pass while a mutex blocks.
type accountLock chan struct{}

func (l accountLock) lock()   { l <- struct{}{} }
func (l accountLock) unlock() { <-l }
func (l accountLock) touch()  { l.lock(); l.unlock() }

func (l accountLock) Chat(context.Context, string, string) (ChatInfo, error) {
	l.touch()
	return ChatInfo{}, nil
}

// TestStrictHookTimeout holds a lock during Handle, for which a hook waits.
func TestStrictHookTimeout(t *testing.T) {
	for _, c := range []struct {
		name, hook string
		config     func(accountLock) Config
	}{
		{"Chats", "Chats.Chat", func(l accountLock) Config { return Config{Chats: l} }},
		{"Chats with a context", "Chats.Chat", func(accountLock) Config {
			return Config{Chats: new(obedient)}
		}},
		// Handle stops waiting before the hook's own time is over.
		{"Chats after the Store", "Chats.Chat", func(l accountLock) Config {
			return Config{Chats: l, Store: slowList{NewMemoryStore()}}
		}},
		{"Liveness", "Liveness.Elsewhere", func(l accountLock) Config {
			return Config{Liveness: liveness(func(string) ([]Key, error) {
				l.touch()
				return nil, nil
			})}
		}},
		{"Vetoer", "Vetoer.VetoStanza", func(accountLock) Config {
			return Config{Veto: lateVeto(6 * time.Second)}
		}},
		{"Observer", "Observer", func(l accountLock) Config {
			return Config{
				Observer: &Observer{
					Decided: func(uint64, time.Time, Event, *Decision, time.Duration) { l.touch() },
				},
			}
		}},
		{"a slow hook in time", "", func(accountLock) Config {
			return Config{Veto: lateVeto(4 * time.Second)}
		}},
		{"a hook for publishes", "", func(l accountLock) Config {
			return Config{Unread: unread(func(string) (int, error) {
				time.Sleep(6 * time.Second)
				return 0, nil
			})}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := make(accountLock, 1)
				cfg := c.config(l)
				cfg.Publisher, cfg.Strict = &service{}, true
				if cfg.Store == nil {
					cfg.Store = NewMemoryStore()
				}
				_, err := cfg.Store.Enable(t.Context(),
					Registration{Account: juliet, Key: phone}, 0)
				require.NoError(t, err)
				e := newEngine(t, cfg)
				l.lock()
				_, err = e.Handle(t.Context(), ArchiveAdded{Account: juliet, Stanza: message("m1")})
				l.unlock()
				pass(time.Minute)
				handle(t, e, SessionOpen{Session: phoneSession}) // the mistake is reported once
				if c.hook == "" {
					assert.NoError(t, err)
					assert.Empty(t, e.Misuses())
				} else {
					assert.ErrorIs(t, err, ErrMisuse)
					assert.ErrorContains(t, err, "for the hook "+c.hook+";")
					assert.ErrorContains(t, err, "a lock that the host holds")
					require.Len(t, e.Misuses(), 1)
					assert.Equal(t, "hook-timeout", e.Misuses()[0].Kind)
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// slowList is a Store without a cache.
type slowList struct{ Store }

func (s slowList) List(ctx context.Context, account string) ([]Registration, error) {
	time.Sleep(time.Second)
	return s.Store.List(ctx, account)
}
