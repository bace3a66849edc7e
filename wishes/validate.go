package wishes

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/xmpp-push/push/internal/webpush"
)

// This file checks the options of a registration.

// Validate returns an error that lists all problems of w, or nil if w is valid.
// An Engine refuses a PushEnable with invalid Wishes. The Wishes that
// push.ParseRequest returns are always valid. Validate also accepts the
// placeholders that recordings contain instead of keys.
func (w *Wishes) Validate() error {
	if w == nil {
		return nil
	}
	var f faults
	if n := len(w.append(nil)); n > MaxWishesBytes {
		f.add("the options have %d bytes; the maximum is %d", n, MaxWishesBytes)
	}
	if len(w.Muted) > MaxListed || len(w.Rooms) > MaxListed {
		f.add("a list has more than %d JIDs", MaxListed)
	}
	if !slices.IsSorted(w.Muted) {
		f.add("Wishes.Muted is not sorted")
	}
	if !isAscending(w.Rooms) {
		f.add("Wishes.Rooms is not sorted, or lists a room twice")
	}
	if len(w.Name) > MaxNameBytes || len(w.Identity) > MaxNameBytes {
		f.add("Wishes.Name or Wishes.Identity has more than %d bytes", MaxNameBytes)
	}
	if w.Encryption != nil {
		w.Encryption.validate(&f)
	}
	if w.Push2 != nil {
		w.Push2.validate(&f)
	}
	return errors.Join(f...)
}

// faults collects the problems of a Wishes.
type faults []error

func (f *faults) add(format string, args ...any) {
	*f = append(*f, fmt.Errorf("push: "+format, args...))
}

// isAscending reports whether rooms is sorted, and has no room twice.
func isAscending(rooms []Room) bool {
	for i := 1; i < len(rooms); i++ {
		if rooms[i-1].Room >= rooms[i].Room {
			return false
		}
	}
	return true
}

func (e *Encryption) validate(f *faults) {
	if e.Algorithm != AES128GCM {
		f.add("unknown encryption algorithm %.40q", e.Algorithm)
	} else if len(e.Key.Reveal()) != 16 && !e.Key.isPlaceholder() {
		f.add("the encryption key must have 16 bytes")
	}
	if e.MaxSize != 0 && e.MaxSize < MinPayloadBytes {
		f.add("the maximum payload size is %d bytes; it must be at least %d",
			e.MaxSize, MinPayloadBytes)
	}
}

func (p *Push2) validate(f *faults) {
	if n := len(p.Client.Reveal()); n == 0 || n > MaxClientBytes {
		f.add("Push2.Client has %d bytes; it must have 1 to %d", n, MaxClientBytes)
	}
	if n := len(p.Matches); n == 0 || n > MaxMatches {
		f.add("there are %d matches; there must be 1 to %d", n, MaxMatches)
	}
	for i := range p.Matches {
		p.Matches[i].validate(f)
	}
}

func (m *Match) validate(f *faults) {
	if len(m.Filters) > MaxListed {
		f.add("a match has more than %d filters", MaxListed)
	}
	byJID := func(a, b ChatFilter) int { return cmp.Compare(a.JID, b.JID) }
	if !slices.IsSortedFunc(m.Filters, byJID) {
		f.add("Match.Filters is not sorted")
	}
	if m.Grace < 0 || m.Grace > MaxGrace {
		f.add("the grace period is %v; it must be 0 to %v", m.Grace, MaxGrace)
	}
	if m.Send != nil {
		m.Send.validate(f)
	}
}

func (s *WebPush) validate(f *faults) {
	if !s.Auth.isPlaceholder() {
		if err := webpush.Check(s.Public, []byte(s.Auth.Reveal())); err != nil {
			f.add("unusable key of the client: %w", err)
		}
	}
	if !s.TokenKey.IsZero() && !s.TokenKey.isPlaceholder() {
		if _, err := webpush.ParseKey([]byte(s.TokenKey.Reveal())); err != nil {
			f.add("unusable key for the token: %w", err)
		}
	}
	if len(s.Claims) > MaxClaims {
		f.add("a match has more than %d claims", MaxClaims)
	}
	for _, c := range s.Claims {
		if c.Name == "" || len(c.Name)+len(c.Value) > MaxClientBytes {
			f.add("a claim has no name, or more than %d bytes", MaxClientBytes)
		}
	}
}
