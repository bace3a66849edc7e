package partition

import (
	"slices"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside/redact"
	"github.com/xmpp-push/push/wishes"
)

// This file decides which texts of a stanza the log and the snapshots contain.

// Redact returns ev as the log may contain it. The XML of a stanza can have
// more than its text, such as the password of a room. So even with
// Policy.IncludeBody, the XML stays only if a device has asked for it.
func (l *Local) Redact(ev push.Event, policy *push.Policy) push.Event {
	if !policy.IncludeBody {
		return redact.Event(ev, l.Nicks)
	}
	account := ev.Subject().Account
	wantsXML := l.wantsXML[Hash(account)]
	return redact.Stanzas(ev, func(st *push.Stanza) {
		redactHidden(st, account, l.Nicks)
		if !wantsXML {
			st.XML = ""
		}
	})
}

// storedRecent returns a.recent as a snapshot may contain it. The messages can
// be from a log or a snapshot that was written with another policy.
func (a *account) storedRecent() []recentMessage {
	list := slices.Clone(a.recent)
	for i := range list {
		a.redactStored(&list[i].Event)
	}
	return list
}

// storedWaits is like storedRecent for a.waits.
func (a *account) storedWaits() []wait {
	list := slices.Clone(a.waits)
	for i := range list {
		a.redactStored(&list[i].Message.Event)
	}
	return list
}

// redactStored removes from ev what a snapshot must not contain.
func (a *account) redactStored(ev *push.ArchiveAdded) {
	if a.policy != nil && a.policy.IncludeBody {
		redactHidden(&ev.Stanza, a.name, a.nicks)
		ev.Stanza.XML = ""
	} else {
		*ev = redact.Event(*ev, a.nicks).(push.ArchiveAdded)
	}
}

// redactHidden reduces Details.Hidden to the part that the rules read.
func redactHidden(st *push.Stanza, account string, nicks redact.Nicks) {
	if st.Details == nil || st.Details.Hidden == "" {
		return
	}
	ev := push.ArchiveAdded{Account: account, Stanza: *st}
	ev.Stanza.Body = "" // the rules still find the nicknames in the body
	st.Details = redact.Event(ev, nicks).(push.ArchiveAdded).Stanza.Details
}

// nicks is a redact.Nicks for this account.
func (a *account) nicks(list []string, _, room string) []string {
	return appendNicks(list, roomsWithNicks(a.Registrations()), room)
}

// appendNicks appends to list the nicknames that rooms has for one room.
func appendNicks(list []string, rooms []wishes.Room, room string) []string {
	for _, r := range rooms {
		if r.Room == room {
			list = append(list, r.Nick)
		}
	}
	return list
}

// roomsWithNicks returns the rooms for which clients have named a nickname.
func roomsWithNicks(registrations []push.Registration) (rooms []wishes.Room) {
	for _, r := range registrations {
		if r.Wishes == nil {
			continue
		}
		for _, room := range r.Wishes.Rooms {
			if room.Nick != "" {
				rooms = append(rooms, room)
			}
		}
	}
	return rooms
}

// asksForXML reports whether a device receives whole stanzas (Push 2.0).
func asksForXML(r push.Registration) bool {
	if r.Wishes == nil || r.Wishes.Push2 == nil {
		return false
	}
	hasContent := func(m wishes.Match) bool { return m.Send != nil }
	return slices.ContainsFunc(r.Wishes.Push2.Matches, hasContent)
}
