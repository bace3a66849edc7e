package pushhost

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	parts "github.com/xmpp-push/push/internal/message"
)

// This file lets a session continue in another process.

// state is the result of Session.State, as JSON. Servers store it, so fields
// can be added, but not changed.
type state struct {
	ID        string              `json:"id"`
	Connected bool                `json:"connected,omitempty"`
	Moved     bool                `json:"moved,omitempty"`
	Away      bool                `json:"away,omitempty"`
	DND       bool                `json:"dnd,omitempty"`
	Rooms     map[string]occupant `json:"rooms,omitempty"`
	// IDs contains the IDs that the package has chosen for messages in the
	// queue, by their numbers.
	IDs map[uint32]string `json:"ids,omitempty"`
}

// maxSavedIDs limits state.IDs to the newest entries. By default, the Engine
// remembers no more stanzas.
const maxSavedIDs = 1024

// savedEntry is a stanza of Client.Queue.
type savedEntry struct {
	Element
	kind   push.Kind
	stanza *push.Stanza // nil unless it is a message
}

// State returns what the package needs to continue the session after a restart;
// see [Client]. It contains the client's rooms and nicknames, but no stanzas.
//
// The state changes with the client's presence, with a room's presence about
// the client, and with Disconnected and Resumed. Store it after these. With an
// older state, the client may count as being in a room that it has left.
//
// If messages are not archived, also store the state when the server stops.
// Otherwise a message that waits for several devices can notify one of them
// again after the restart.
//
// Once State has been called, [Host.Close] does not end the session, and State
// can be called after that. State returns nil if the session has ended.
func (s *Session) State() []byte {
	if s.isOff() {
		return nil
	}
	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	if s.ended && !s.stored {
		return nil
	}
	s.stored = true
	s.check.released(false)
	return s.encode(false)
}

// Move returns the state of the session for another node, on which the client
// wants to resume it; see [Client]. The session ends on this node, and its
// device is not notified of that. Move waits until the Engine has received the
// session's events. It returns nil if the session has already ended.
func (s *Session) Move() []byte {
	if s.isOff() || !s.lock() {
		return nil
	}
	s.check.released(false)
	data := s.encode(true)
	s.reportMissed(s.takeMissed())
	s.end(false)
	s.account.mu.Unlock()
	_ = s.account.wait(context.Background()) // each event has a time limit
	return data
}

// encode returns the session's state. account.mu must be held.
func (s *Session) encode(moved bool) []byte {
	ids := make(map[uint32]string)
	for i := max(0, len(s.entries)-maxSavedIDs); i < len(s.entries); i++ {
		if e := &s.entries[i]; s.counting && e.message != nil && strings.HasPrefix(s.name(e), parts.ChosenIDPrefix) {
			ids[s.acked+s.forgotten+uint32(i)+1] = e.message.id
		}
	}
	data, _ := json.Marshal(state{
		ID: s.id.ID, Connected: !s.disconnected, Moved: moved, Away: s.away, DND: s.dnd, Rooms: s.rooms, IDs: ids,
	})
	return data
}

// decode returns the state and the queue of a session that continues, and sets
// the session's ID. If the state is unusable, decode returns the zero state.
func (s *Session) decode(h *Host, c *Client) (saved state, entries []savedEntry) {
	if len(c.State) > 0 && (json.Unmarshal(c.State, &saved) != nil || saved.ID == "" || len(saved.ID) > 64) {
		s.check.unusableState()
		saved = state{}
	}
	if saved.ID != "" {
		s.id.ID = saved.ID
	}
	for _, e := range c.Queue {
		n := savedEntry{Element: e}
		if n.kind, _ = kindOf(e); n.kind == push.KindMessage {
			st, _ := h.queuedStanza(s.id.Account, e, n.kind)
			n.stanza = &st
		}
		if n.kind != push.KindNonza {
			entries = append(entries, n)
		}
	}
	return saved, entries
}

// restoredEvent returns the event that tells the Engine about the session.
// account.mu must be held.
func (s *Session) restoredEvent() push.Event {
	// The server may have been advised to keep the session for longer. If not,
	// the Engine only advises the normal time once more.
	return push.SessionRestored{
		Session: s.id, JID: s.jid, Client: s.client, Hibernated: s.disconnected, Extended: s.disconnected,
		InRoom: push.FactOf(len(s.rooms) > 0),
	}
}

// restore raises the events for a session that continues. account.mu must be
// held.
func (s *Session) restore(c *Client, saved *state, entries []savedEntry) {
	s.counting, s.acked, s.numbered = true, c.Acked, c.Acked
	s.disconnected, s.restored = !saved.Connected, true
	for _, room := range slices.Sorted(maps.Keys(saved.Rooms)) {
		s.setRoom(room, saved.Rooms[room])
	}
	s.account.raise(s.restoredEvent())
	s.setPresence(saved.Away, saved.DND)
	for _, e := range entries {
		n := entry{Element: e.Element, kind: e.kind}
		if n.message = s.restoredCopy(e.stanza, saved.IDs[s.numbered+1]); n.message == nil {
			n = s.entryOf(e.Element, e.kind, e.stanza, true)
		}
		s.push(n)
		// After a restart, the Engine may have lost the notification. It knows
		// the stanza if it has not.
		if s.disconnected && !saved.Moved {
			s.report(len(s.entries)-1, nil, s.stanzaQueued)
		}
	}
	s.sentBeforeLoss = s.numbered
	if saved.Moved { // the client is about to resume the session
		s.reported = len(s.entries)
		s.expectAck()
		return
	}
	if c.Queue != nil { // a server that was killed may not have stored the last stanzas
		s.mayHaveReceived = len(entries)
	}
	s.hibernate()
}
