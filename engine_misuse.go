package push

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// This file counts the mistakes that a host makes in using the Engine.

// ErrMisuse is wrapped by the errors that Handle returns with Config.Strict.
// The event was handled, and the Decision is the same as without Strict.
var ErrMisuse = errors.New("push: the event was handled, but the host made a mistake")

// MisuseStatus counts one kind of mistake in how a host uses an Engine.
type MisuseStatus struct {
	// Kind is a short name, such as "jid" or "stanza-without-id".
	Kind  string
	Times uint64
	// Last is the text of the last error, which says what to do.
	Last string
}

// misuses counts the mistakes of the host.
type misuses struct {
	mu     sync.Mutex // guards byKind
	byKind map[string]*MisuseStatus
}

// add counts a mistake. text says what to do about it.
func (ms *misuses) add(kind, text string) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := ms.byKind[kind]
	if m == nil {
		m = &MisuseStatus{Kind: kind}
		if ms.byKind == nil {
			ms.byKind = make(map[string]*MisuseStatus)
		}
		ms.byKind[kind] = m
	}
	m.Times++
	m.Last = text
}

// Misuses returns the mistakes that the embedding server has made so far in
// using the Engine, ordered by kind. Missing events ("missing-event") and a
// Store that does not fit Config.Keep ("store") are always counted, other
// mistakes only with Config.Strict.
func (e *Engine) Misuses() []MisuseStatus {
	e.misuses.mu.Lock()
	defer e.misuses.mu.Unlock()
	var list []MisuseStatus
	for _, m := range e.misuses.byKind {
		list = append(list, *m)
	}
	slices.SortFunc(list, func(a, b MisuseStatus) int { return cmp.Compare(a.Kind, b.Kind) })
	return list
}

// reportMissingEvent is called when the Engine has raised ev in place of the
// host. It counts this as a mistake of the host.
func (e *Engine) reportMissingEvent(ev Event) {
	const text = "a message was archived, or sent by a room, for a hibernated session, " +
		"and neither StanzaQueued nor Offline was raised for it within two seconds; " +
		"raise StanzaQueued as soon as a stanza is queued for a hibernated session, " +
		"and HibernationEnd when a session is resumed; " +
		"otherwise its device is notified two seconds late"
	e.misuses.add("missing-event", ofAccount(ev.Subject().Account, text))
	if s := e.strict; s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if a := s.accounts[accountJID(ev)]; a != nil {
			a.missingEvent = text
		}
	}
}

// ofAccount returns the text of a mistake together with its account.
func ofAccount(account, text string) string {
	return fmt.Sprintf("account %q: %s", cutJID(account), text)
}
