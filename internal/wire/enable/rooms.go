package enable

import (
	"slices"

	"github.com/xmpp-push/push/wishes"
)

// This file translates the lists of an app that omits new rooms.
//
// Such an app also omits the rooms that the user has muted or left. So an
// unlisted room must notify only if it is new. For example, the app is in the
// rooms family and choir, and lists only family. The translated list has family
// as the app has sent it, and choir with RoomNever. Wishes.Groupchat is
// cleared, so a room that the app joins later notifies.
//
// Limit: A muted or left room notifies if the server has never seen the app
// omit it, as after an import or a new registration. The app also sends no list
// that equals its previous one, so it can join and mute a room unseen. If the
// left rooms no longer fit into a list, they are forgotten, and notify too. A
// room that the user has left and joins again is silent until the next list.

// AllowNewRooms returns the translation of the options w, which an app has sent
// for a push service. known contains the rooms that are not new to the app.
// AllowNewRooms returns w if the options need no translation, or if the result
// would be too large.
func AllowNewRooms(service string, w *wishes.Wishes, known []string) *wishes.Wishes {
	if !OmitsNewRooms(service) || w == nil || !w.Groupchat {
		return w
	}
	return muteUnlisted(w, known)
}

// MuteOmittedRooms returns the translated options w, with RoomNever for the
// rooms that only the device's previous options list. It returns w if w has no
// translated list, or if the result would be too large.
func MuteOmittedRooms(service string, w, previous *wishes.Wishes) *wishes.Wishes {
	if !OmitsNewRooms(service) || w == nil || w.Groupchat || previous == nil {
		return w
	}
	// The app has sent no list, because even an empty one comes with
	// <priority/> (SiskinPushNotificationsModule.swift, prepareExtensions).
	if !w.Priority && len(w.Rooms) == 0 {
		return w
	}
	var known []string
	for _, r := range previous.Rooms {
		known = append(known, r.Room)
	}
	return muteUnlisted(w, known)
}

// muteUnlisted returns a copy of w without Groupchat, and with RoomNever for
// each known room that w does not list. It returns w if the copy is too large.
func muteUnlisted(w *wishes.Wishes, known []string) *wishes.Wishes {
	c := *w
	c.Groupchat = false
	c.Muted = slices.Clone(w.Muted) // Sort writes to it
	c.Rooms = nil
	for _, room := range known {
		c.Rooms = append(c.Rooms, wishes.Room{Room: room, Allow: wishes.RoomNever})
	}
	c.Rooms = append(c.Rooms, w.Rooms...)
	c.Sort() // keeps the last entry of each room
	if c.Validate() != nil {
		return w
	}
	if c.Empty() {
		return nil
	}
	return &c
}
