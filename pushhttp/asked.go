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
	say := func(asked bool, text string) {
		if asked {
			lines = append(lines, text)
		}
	}
	say(w.IgnoreUnknown, "only messages from contacts and rooms")
	say(len(w.Muted) > 0, "no messages from "+firstOf(w.Muted, p.shownJID))
	say(w.Groupchat, "only messages from these rooms: "+cmp.Or(firstOf(w.Rooms, func(r wishes.Room) string {
		nick := cut(r.Nick)
		if p.cfg.Pseudonyms {
			nick = "the user"
		}
		return p.shownJID(r.Room) + map[wishes.RoomAllow]string{wishes.RoomMentioned: " (only if " + nick +
			" is mentioned)", wishes.RoomNever: " (never)"}[r.Allow]
	}), "none"))
	say(w.Away, "also messages that arrive while the user is away from all connected devices")
	say(w.Priority, "whether a notification is urgent")
	say(w.Jingle, "calls")
	if w.Encryption != nil {
		say(true, "the sender and the text, encrypted ("+cut(w.Encryption.Algorithm)+")")
	}
	say(w.Identity != "", "the user’s chat settings for "+cut(w.Identity))
	if w.Push2 == nil {
		return lines
	}
	for i, m := range w.Push2.Matches {
		text := "match " + strconv.Itoa(i+1) + ": " + m.Profile.String()
		if len(m.Filters) > 0 {
			text += "; fewer from " + firstOf(m.Filters, func(f wishes.ChatFilter) string { return p.shownJID(f.JID) })
		}
		if m.Grace > 0 {
			text += "; " + m.Grace.String() + " later if the user is active on another device"
		}
		if m.Send != nil {
			text += "; with the encrypted message"
		}
		lines = append(lines, text)
	}
	return lines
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
