package trace

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/words"
)

// This file reads the stanzas in the lines of a trace.

// queue reads an array of stanzas. It accepts an empty object for an empty
// array, because some recorders cannot distinguish them.
func (r *Reader) queue(account string, data json.RawMessage) ([]push.Stanza, error) {
	text := bytes.TrimSpace(data)
	if len(text) == 0 || string(text) == "null" {
		return nil, nil
	}
	if text[0] == '{' && len(bytes.TrimSpace(text[1:len(text)-1])) == 0 {
		return nil, nil
	}
	var raw []json.RawMessage
	if err := json.Unmarshal(data, &raw); err != nil {
		return nil, err
	}
	sts := make([]push.Stanza, 0, len(raw))
	for i, d := range raw {
		st, err := r.stanza(account, d)
		if err != nil {
			return nil, fmt.Errorf("stanza %d: %w", i+1, err)
		}
		sts = append(sts, st)
	}
	return sts, nil
}

// stanza reads a stanza, or the reference to one of an earlier line.
func (r *Reader) stanza(account string, data json.RawMessage) (push.Stanza, error) {
	if len(data) == 0 {
		return push.Stanza{}, errors.New("missing")
	}
	var s stanza
	if err := json.Unmarshal(data, &s); err != nil {
		return push.Stanza{}, err
	}
	if s.XML == nil {
		st, ok := r.seen.find(account, s.ID)
		if !ok {
			const format = "no xml, and the ID %q was not seen before"
			return push.Stanza{}, fmt.Errorf(format, shorten(s.ID))
		}
		st.Held = s.Held
		st.Archived = st.Archived || s.Archived
		return st, nil
	}
	st, err := push.ParseStanza(s.ID, []byte(*s.XML))
	if err != nil {
		return push.Stanza{}, err
	}
	if st.Content == push.ContentReactionRemoval && olderReaction(*s.XML) {
		st.Content = push.ContentReaction
	}
	s.correct(&st)
	// A Writer marks history with this element, whoever the sender is.
	st.History = st.History || strings.Contains(*s.XML, `<result xmlns="urn:xmpp:mam:2"/>`)
	st.Archived = st.Archived || s.Archived
	if s.ID != "" {
		r.seen.add(seenID{account, s.ID}, st)
	}
	st.Held = s.Held
	return st, nil
}

// olderReaction reports whether xml, which looks like the removal of a
// reaction, can be a reaction recorded by an earlier version. Earlier versions
// omitted the emoji, so they wrote the same XML for a reaction and its removal.
func olderReaction(xml string) bool {
	_, rest, _ := strings.Cut(xml, `<reactions xmlns="urn:xmpp:reactions:0" id="`)
	_, end, _ := strings.Cut(rest, `"`)
	return strings.HasPrefix(end, "/>") && !strings.Contains(xml, "<store ")
}

// maxSeenStanzas is how many stanzas a Reader remembers. Later lines can refer
// to them by ID.
const maxSeenStanzas = 1 << 18

// maxSeenBodyBytes is how many bytes of a body a Reader remembers.
const maxSeenBodyBytes = 256

// seenStanzas contains the stanzas to which later lines can refer by ID.
type seenStanzas struct {
	byID map[seenID]push.Stanza
	// latestAccount maps each stanza ID to the account that used it last.
	latestAccount map[string]string
	// order is a ring buffer of the keys of byID. The oldest key has the index
	// oldest.
	order  []seenID
	oldest int
}

// seenID identifies a stanza. Stanza IDs are only unique within an account.
type seenID struct{ account, id string }

// find returns the stanza with an ID. If the account has no such stanza, find
// looks in the account that used the ID last.
func (s *seenStanzas) find(account, id string) (push.Stanza, bool) {
	st, ok := s.byID[seenID{account, id}]
	if !ok {
		st, ok = s.byID[seenID{s.latestAccount[id], id}]
	}
	return st, ok
}

// add remembers a stanza, unless one with the same key is known.
func (s *seenStanzas) add(k seenID, st push.Stanza) {
	if _, ok := s.byID[k]; ok {
		return
	}
	if s.byID == nil {
		s.byID = make(map[seenID]push.Stanza)
		s.latestAccount = make(map[string]string)
	}
	// A mention of the user is usually near the beginning.
	if len(st.Body) > maxSeenBodyBytes {
		st.Body = strings.Clone(words.Prefix(st.Body, maxSeenBodyBytes))
	}
	if len(s.order) < maxSeenStanzas {
		s.order = append(s.order, k)
	} else {
		s.remove(s.order[s.oldest])
		s.order[s.oldest] = k
		s.oldest = (s.oldest + 1) % maxSeenStanzas
	}
	s.byID[k] = st
	s.latestAccount[k.id] = k.account
}

func (s *seenStanzas) remove(k seenID) {
	delete(s.byID, k)
	if s.latestAccount[k.id] == k.account {
		delete(s.latestAccount, k.id)
	}
}
