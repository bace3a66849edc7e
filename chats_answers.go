package push

import (
	"time"
)

// This file remembers the answers of the host's hooks about chats.

// knownChat is the information that the host has returned about a chat.
type knownChat struct {
	info ChatInfo
	at   instant // when the host returned info
}

// maxKnownChats limits the length of chats.answers.
const maxKnownChats = 64

// storeAnswers stores the information that the host has returned about chats,
// so that the host need not be asked again for later events.
func (a *Account) storeAnswers(f *Facts) {
	for i := range f.Chats {
		c := &f.Chats[i]
		isOutdated := c.version != 0 && c.version != uint32(a.chatChanges)+1
		if c.Failed || isOutdated || a.policy.AskAgain <= 0 {
			continue
		}
		if a.chats == nil {
			a.chats = new(chats)
		}
		if a.chats.answers == nil || len(a.chats.answers) >= maxKnownChats {
			a.chats.answers = make(map[string]*knownChat)
		}
		info := c.ChatInfo
		info.Mentioned = FactUnknown
		a.chats.answers[c.Chat] = &knownChat{info, toInstant(f.Now)}
		a.lastRemembered = toInstant(f.Now) // keep the account in memory
	}
}

// knownInfo returns the stored information about a chat. It returns nil if
// there is none, or if it is older than Policy.AskAgain.
func (a *Account) knownInfo(chat string, now time.Time) *ChatInfo {
	if a.chats == nil {
		return nil
	}
	k, ok := a.chats.answers[chat]
	if !ok || toInstant(now)-k.at >= instant(a.policy.AskAgain) {
		return nil
	}
	return &k.info
}

// forgetAnswers removes the stored information about a chat. If chat is empty,
// it removes the information about all chats.
func (a *Account) forgetAnswers(chat string) {
	switch {
	case a.chats == nil:
	case chat == "":
		a.chats.answers = nil
	default:
		delete(a.chats.answers, chat)
	}
}

// pruneAnswers removes the information that is older than Policy.AskAgain.
func (a *Account) pruneAnswers(now time.Time) {
	for chat := range a.chats.answers {
		if a.knownInfo(chat, now) == nil {
			delete(a.chats.answers, chat)
		}
	}
}
