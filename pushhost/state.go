package pushhost

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/xmpp-push/push"
)

// state is the result of Session.State, as JSON. Servers store it, so fields
// can be added, but not changed.
type state struct {
	ID        string              `json:"id"`
	Connected bool                `json:"connected,omitempty"`
	Moved     bool                `json:"moved,omitempty"`
	Away      bool                `json:"away,omitempty"`
	DND       bool                `json:"dnd,omitempty"`
	Rooms     map[string]occupant `json:"rooms,omitempty"`
}

// State returns what the package needs to continue the session after a restart;
// see [Client]. It contains the client's rooms and nicknames, but no stanzas.
//
// The state changes with the client's presence, with a room's presence about
// the client, and with Disconnected and Resumed. Store it after these. With an
// older state, the client may count as being in a room that it has left.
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
	s.end(false)
	s.account.mu.Unlock()
	_ = s.account.wait(context.Background()) // each event has a time limit
	return data
}

// encode returns the session's state. account.mu must be held.
func (s *Session) encode(moved bool) []byte {
	data, _ := json.Marshal(state{
		ID: s.id.ID, Connected: !s.disconnected, Moved: moved, Away: s.away, DND: s.dnd, Rooms: s.rooms,
	})
	return data
}

// decode returns the state and the queue of a session that continues, and sets
// the session's ID. If the state is unusable, decode returns the zero state.
func (s *Session) decode(c *Client) (saved state, entries []entry) {
	if len(c.State) > 0 && (json.Unmarshal(c.State, &saved) != nil || saved.ID == "" || len(saved.ID) > 64) {
		s.check.unusableState()
		saved = state{}
	}
	if saved.ID != "" {
		s.id.ID = saved.ID
	}
	for _, e := range c.Queue {
		if kind, _ := kindOf(e); kind != push.KindNonza {
			entries = append(entries, entry{Element: e, kind: kind})
		}
	}
	return saved, entries
}

// restore raises the events for a session that continues. account.mu must be
// held.
func (s *Session) restore(c *Client, saved *state, entries []entry) {
	s.counting, s.acked, s.numbered = true, c.Acked, c.Acked
	s.disconnected, s.restored = !saved.Connected, true
	// The server may have been advised to keep the session for longer. If not,
	// the Engine only advises the normal time once more.
	s.account.raise(push.SessionRestored{
		Session: s.id, JID: s.jid, Client: c.ID, Hibernated: s.disconnected, Extended: s.disconnected,
	})
	s.setPresence(saved.Away, saved.DND)
	for _, room := range slices.Sorted(maps.Keys(saved.Rooms)) {
		s.setRoom(room, saved.Rooms[room])
	}
	for _, e := range entries {
		s.numbered++
		e.number = s.numbered
		s.entries = append(s.entries, e)
		// After a restart, the Engine may have lost the notification. It knows
		// the stanza if it has not.
		if s.disconnected && !saved.Moved {
			s.report(len(s.entries)-1, s.stanzaQueued)
		}
	}
	s.sentBeforeLoss = s.numbered
	if saved.Moved { // the client is about to resume the session
		s.report(0, func([]push.Stanza) push.Event { return nil })
		s.expectAck()
		return
	}
	if c.Queue != nil { // a server that was killed may not have stored the last stanzas
		s.mayHaveReceived = len(entries)
	}
	s.hibernate()
}
