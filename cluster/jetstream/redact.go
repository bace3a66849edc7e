package jetstream

import (
	"slices"

	"github.com/xmpp-push/push"
)

// redact removes from ev the data that must not be in the log. If the policy
// does not include texts in notifications, these are the texts and the XML of
// all stanzas. l.mu must be held.
func (l *localPartition) redact(ev push.Event) push.Event {
	if l.n.policy.IncludeBody {
		return ev
	}
	return l.removeTexts(ev)
}

// removeTexts returns ev without the texts and the XML of its stanzas. It keeps
// the facts that a decision needs. l.mu must be held.
func (l *localPartition) removeTexts(ev push.Event) push.Event {
	account := ev.Subject().Account
	list := func(of []push.Stanza) []push.Stanza {
		of = slices.Clone(of)
		for i := range of {
			of[i] = l.removeText(account, of[i])
		}
		return of
	}
	switch ev := ev.(type) {
	case push.ArchiveAdded:
		ev.Stanza = l.removeText(account, ev.Stanza)
		return ev
	case push.Offline:
		ev.Stanza = l.removeText(account, ev.Stanza)
		return ev
	case push.RoomMessage:
		ev.Stanza = l.removeText(account, ev.Stanza)
		return ev
	case push.Groupchat:
		ev.Stanza = l.removeText(account, ev.Stanza)
		return ev
	case push.StanzaQueued:
		ev.Stanza = l.removeText(account, ev.Stanza)
		return ev
	case push.AckDelayed:
		ev.Stanzas = list(ev.Stanzas)
		return ev
	case push.HibernationStart:
		ev.Stanzas = list(ev.Stanzas)
		return ev
	}
	return ev
}

// removedText replaces the text of a headline, and of a message that the user
// has sent. A decision on these depends on whether there was a text.
const removedText = "…"

// removeText is removeTexts for a single stanza.
func (l *localPartition) removeText(account string, st push.Stanza) push.Stanza {
	text := st.Body
	if text != "" {
		st.Info = l.chatInfo(account, &st)
	}
	st.Body, st.XML = "", ""
	if text != "" && (st.Content == push.ContentSent || st.Content == push.ContentHeadline) {
		st.Body = removedText
	}
	return st
}

// chatInfo returns st.Info. If this node knows a nickname of the user, chatInfo
// adds whether the text of the stanza mentions the user.
func (l *localPartition) chatInfo(account string, st *push.Stanza) *push.ChatInfo {
	info := st.Info
	// The text of a reaction does not matter here.
	if l.n.policy.NoTextMentions || st.Content == push.ContentEncrypted ||
		st.Content == push.ContentReaction || info != nil && info.Mentioned != push.FactUnknown {
		return info
	}
	var facts push.ChatInfo
	if info != nil {
		facts = *info
	}
	names := push.ChatInfo{Nick: facts.Nick, Nicks: slices.Clip(facts.Nicks)}
	if st.Type == push.MessageGroupchat {
		names.Nicks = l.local.Nicks(names.Nicks, account, st.Chat(account))
	}
	if names.Nick == "" && len(names.Nicks) == 0 {
		return info
	}
	u := push.Self{Account: account, Info: &names, OccupantID: facts.OccupantID}
	withText := st.Mentions(&u)
	u.NoText = true
	withoutText := st.Mentions(&u)
	u.Active = true
	switch {
	case withText && !withoutText:
		facts.Mentioned = push.FactYes
	case st.Mentions(&u) || st.RepliesTo(&u): // the owner needs no text to see that
		return info
	default:
		facts.Mentioned = push.FactNo
	}
	return new(facts)
}
