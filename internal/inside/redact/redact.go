// Package redact removes the texts of messages from events, for recordings, the
// inspector's history and the log of a cluster. It decides nothing. For that
// log, it keeps the parts of a text that the rules of package push read, so
// that the rules give the same verdicts.
package redact

import (
	"slices"
	"strconv"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// removed stands for a text that was removed.
const removed = "…"

// Nicks appends to list the nicknames that an account's clients have named for
// a room when they enabled push.
type Nicks func(list []string, account, room string) []string

// Event returns ev without the texts and the XML of its stanzas. It does not
// modify the stanzas of ev.
func Event(ev push.Event, nicks Nicks) push.Event {
	account := ev.Subject().Account
	return Stanzas(ev, func(st *push.Stanza) { stanza(st, account, nicks) })
}

// Stanzas calls edit for a copy of each stanza of ev, and returns ev with these
// copies.
func Stanzas(ev push.Event, edit func(*push.Stanza)) push.Event {
	all := func(list []push.Stanza) []push.Stanza {
		list = slices.Clone(list)
		for i := range list {
			edit(&list[i])
		}
		return list
	}
	switch ev := ev.(type) {
	case push.ArchiveAdded:
		edit(&ev.Stanza)
		return ev
	case push.Offline:
		edit(&ev.Stanza)
		return ev
	case push.RoomMessage:
		edit(&ev.Stanza)
		return ev
	case push.StanzaQueued:
		edit(&ev.Stanza)
		return ev
	case push.AckDelayed:
		ev.Stanzas = all(ev.Stanzas)
		return ev
	case push.HibernationStart:
		ev.Stanzas = all(ev.Stanzas)
		return ev
	default:
		return ev
	}
}

// Texts removes the XML of st, and replaces each text that is not empty with
// the result of standIn. Only this function knows which fields have texts.
func Texts(st *push.Stanza, standIn func(text string) string) {
	st.XML = ""
	if st.Body != "" {
		st.Body = standIn(st.Body)
	}
	if hidden := Hidden(st); hidden != "" {
		SetHidden(st, standIn(hidden))
	}
}

// Hidden returns Details.Hidden of st, or "" if st has no Details.
func Hidden(st *push.Stanza) string {
	if st.Details == nil {
		return ""
	}
	return st.Details.Hidden
}

// SetHidden sets Details.Hidden of st. It changes a copy of the Details,
// because stanzas can share them.
func SetHidden(st *push.Stanza, text string) {
	if text == Hidden(st) {
		return
	}
	var d push.Details
	if st.Details != nil {
		d = *st.Details
	}
	d.Hidden = text
	st.Details = &d
}

// stanza removes the texts and the XML of st. Details.Hidden then shows that
// there was a text, and contains a nickname of the user if the text did.
func stanza(st *push.Stanza, account string, nicks Nicks) {
	kept := hiddenInLog(st, account, nicks)
	// For sent messages and headlines, the rules check whether there is a body.
	body := ""
	if st.Body != "" && (st.Content == push.ContentSent || st.Content == push.ContentHeadline) {
		body = removed
	}
	Texts(st, func(string) string { return kept })
	st.Body = body
	SetHidden(st, kept) // even if only the body had a text
}

// hiddenInLog returns what Details.Hidden keeps of the texts of st.
func hiddenInLog(st *push.Stanza, account string, nicks Nicks) string {
	text := st.Body
	hidden := Hidden(st)
	// A snapshot redacts the stanzas of the log once more.
	if isChecksum(hidden) && (text == "" || text == removed) {
		return hidden
	}
	if hidden != "" {
		text += "\n" + hidden
	}
	switch {
	case text == "":
		return ""
	case MayBeGreeting(st):
		return checksum(text)
	}
	return keptOf(text, st, knownNicks(st, account, nicks))
}

// MayBeGreeting reports whether st is a headline or a server's own message. The
// rules compare the texts of these, to find one that each login provokes.
func MayBeGreeting(st *push.Stanza) bool {
	if st.Type == push.MessageGroupchat {
		return false
	}
	return st.Content == push.ContentHeadline || addr.IsServer(st.From)
}

// checksum returns what stands for the text of a greeting.
func checksum(text string) string { return removed + strconv.Itoa(int(words.Checksum(text))) }

// isChecksum reports whether s is a result of checksum.
func isChecksum(s string) bool {
	number, ok := strings.CutPrefix(s, removed)
	if !ok {
		return false
	}
	_, err := strconv.ParseUint(number, 10, 8)
	return err == nil
}

// knownNicks returns the user's nicknames in the chat of st. Some can be empty.
func knownNicks(st *push.Stanza, account string, nicks Nicks) []string {
	var known []string
	if st.Info != nil {
		known = append(slices.Clone(st.Info.Nicks), st.Info.Nick)
	}
	if st.Type == push.MessageGroupchat {
		known = nicks(known, account, st.Chat(account))
	}
	return known
}

// keptOf returns what Details.Hidden keeps of the text of st, which must not
// be redacted yet.
func keptOf(text string, st *push.Stanza, nicks []string) string {
	for _, nick := range nicks {
		// The second search knows if the nickname is only a part of another.
		if words.Has(text, nick) && st.Mentions(&push.Self{Nicks: [2]string{nick}}) {
			return removed + nick
		}
	}
	hasNick := slices.ContainsFunc(nicks, func(nick string) bool { return nick != "" })
	isText := st.Content == push.ContentText ||
		st.Content == push.ContentNone && st.Class > push.ClassPlain
	if isText && !hasNick {
		// The node that decides may know a nickname already. Without a text,
		// the rules assume a mention.
		return ""
	}
	return removed
}
