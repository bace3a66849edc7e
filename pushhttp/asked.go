package pushhttp

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/xmpp-push/push/wishes"
)

const maxAsked = 12

// describeWishes returns a line of text for each option that a device's client
// has sent. The lines contain no encryption keys.
func (p *Handler) describeWishes(w *wishes.Wishes) (lines []string) {
	if w == nil {
		return nil
	}
	if w.IgnoreUnknown {
		lines = append(lines, "only messages from contacts and rooms")
	}
	if len(w.Muted) > 0 {
		lines = append(lines, "no messages from "+firstOf(w.Muted, p.shownJID))
	}
	if w.Groupchat {
		rooms := firstOf(w.Rooms, p.describeRoom)
		lines = append(lines, "only messages from these rooms: "+cmp.Or(rooms, "none"))
	}
	if w.Away {
		lines = append(lines,
			"also messages that arrive while the user is away from all connected devices")
	}
	if w.Priority {
		lines = append(lines, "whether a notification is urgent")
	}
	if w.Jingle {
		lines = append(lines, "calls")
	}
	if e := w.Encryption; e != nil {
		lines = append(lines, "the sender and the text, encrypted ("+cut(e.Algorithm)+")")
	}
	if w.Identity != "" {
		lines = append(lines, "the user’s chat settings for "+cut(w.Identity))
	}
	if w.Push2 != nil {
		for i, m := range w.Push2.Matches {
			lines = append(lines, "match "+strconv.Itoa(i+1)+": "+p.describeMatch(m))
		}
	}
	return lines
}

// describeRoom names a room, and says which of its messages the client wants.
func (p *Handler) describeRoom(r wishes.Room) string {
	room := p.shownJID(r.Room)
	switch r.Allow {
	case wishes.RoomMentioned:
		nick := cut(r.Nick)
		if p.cfg.Pseudonyms {
			nick = "the user"
		}
		return room + " (only if " + nick + " is mentioned)"
	case wishes.RoomNever:
		return room + " (never)"
	}
	return room
}

// describeMatch describes a match of Push 2.0.
func (p *Handler) describeMatch(m wishes.Match) string {
	text := m.Profile.String()
	if len(m.Filters) > 0 {
		chats := firstOf(m.Filters, func(f wishes.ChatFilter) string { return p.shownJID(f.JID) })
		text += "; fewer from " + chats
	}
	if m.Grace > 0 {
		text += "; " + m.Grace.String() + " later if the user is active on another device"
	}
	if m.Send != nil {
		text += "; with the encrypted message"
	}
	return text
}

// firstOf returns the names of the first maxAsked items, separated by commas.
func firstOf[T any](all []T, name func(T) string) string {
	var names []string
	for _, v := range all[:min(len(all), maxAsked)] {
		names = append(names, name(v))
	}
	if n := len(all) - maxAsked; n > 0 {
		names = append(names, strconv.Itoa(n)+" more")
	}
	return strings.Join(names, ", ")
}
