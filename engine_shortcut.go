package push

import (
	"context"
	"time"

	"github.com/xmpp-push/push/internal/names"
	"github.com/xmpp-push/push/internal/shortcut"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file contains the functions that package pushhost calls to save time.

func init() { shortcut.Funcs = shortcuts{} }

type shortcuts struct{}

// Parse is like ParseStanza, but sets Stanza.ID to the result of ArchiveID, and
// Stanza.XML to the text of a message. The account must be in prepared form.
func (shortcuts) Parse(account string, data []byte) (Stanza, error) {
	return readStanza("", account, stanzaxml.Parse(data))
}

// Handle is like Engine.Handle, for an event that happened at the time since.
func (shortcuts) Handle(e *Engine, ev Event, since time.Time) error {
	return e.handleTo(context.Background(), ev, nil, patience{since: since})
}

// TryHandle is like Engine.Handle, but waits for no hook, Store or slow
// Observer. If it would have to, it returns shortcut.ErrWouldWait.
func (shortcuts) TryHandle(e *Engine, ev Event) error {
	if _, n := subjectAndNeeds(ev); n&changesStore != 0 {
		return shortcut.ErrWouldWait
	}
	for _, o := range e.observers {
		if o.Decided != nil && (o.hook != &e.hooks.quick || o.hook.Hanging() > 0) {
			return shortcut.ErrWouldWait
		}
	}
	return e.handleTo(context.Background(), ev, nil, patience{none: true})
}

// Ignores reports whether the account's stanzas have no effect, because it has
// no registration and no Observer receives Decisions. It does not wait for the
// Store, and returns false if it would have to.
func (shortcuts) Ignores(e *Engine, account string) bool {
	if e.reportsDecisions || e.strict != nil || !e.ensureStarted() {
		return false
	}
	hash := names.Hash(account)
	s := &e.shards[hash%shardCount]
	if !s.accounts.Lacks(hash) {
		s.mu.Lock()
		en := s.accounts.Get(account)
		loaded, none := en != nil && en.Loaded(), en == nil || len(en.regs) == 0 && en.storeQueue == nil
		s.mu.Unlock()
		if loaded || !none {
			return none
		}
	}
	cached := e.readCache(s, account)
	return cached.ok && len(cached.registrations) == 0
}
