package partition

import (
	"maps"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// This file remembers the answers of the hooks Chats and Contacts.
//
// A new owner must reach the same Decisions as the previous one. So the node
// that accepts an event calls the hooks, and their answer goes into the log as
// Stanza.Info. The node reuses an answer for as long as an Engine would.

// Answers contains the recent answers of a node's hooks, for the accounts of
// one partition. It is safe for simultaneous use.
type Answers struct {
	hangsAfter time.Duration // a hook that fails after this time counts as hanging

	// mu guards the field below, and the fields of its values.
	mu       sync.Mutex
	accounts map[string]*accountAnswers
}

// accountAnswers contains the answers for one account.
type accountAnswers struct {
	chats   map[string]knownChat // by bare JID
	changes int                  // the number of calls of Answers.Forget
	hungAt  time.Time            // when a hook last counted as hanging
}

// maxKnownChats limits accountAnswers.chats, as in an Engine.
const maxKnownChats = 64

// knownChat is an answer of the hooks.
type knownChat struct {
	info    *push.ChatInfo
	until   time.Time // when info is no longer valid
	askedAt time.Time // when the hooks were last called, even if they have failed
}

// An Inquiry is a call of the hooks whose result Answers.Store expects.
type Inquiry struct {
	question push.ChatQuestion
	account  *accountAnswers
	changes  int // accountAnswers.changes when the call began
	began    time.Time
}

// NewAnswers returns empty Answers. hookTimeout is push.Config.HookTimeout.
func NewAnswers(hookTimeout time.Duration) *Answers {
	c := &Answers{hangsAfter: timing.HookHangs, accounts: make(map[string]*accountAnswers)}
	if hookTimeout > 0 {
		c.hangsAfter = min(hookTimeout, timing.HookHangs)
	}
	return c
}

// Find returns the answer to q for the stanza st, which the server has reported
// at the given time. The answer is nil if nothing is known. If the Inquiry is
// not nil, the caller must call the hooks, and use the result of Store instead.
func (c *Answers) Find(account string, q push.ChatQuestion, st *push.Stanza,
	reported, now time.Time) (*push.ChatInfo, *Inquiry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := c.accounts[account]
	if a == nil {
		a = new(accountAnswers)
		c.accounts[account] = a
	}
	known, ok := a.valid(q.Chat, now)
	if ok && known.suffices(q, st, now) {
		return known.info, nil
	}
	if a.hungAt.After(reported) { // the timeouts of waiting events must not add up
		return known.info, nil
	}
	return nil, &Inquiry{question: q, account: a, changes: a.changes, began: now}
}

// valid returns the answer about a chat, unless there is none or it is too old.
func (a *accountAnswers) valid(chat string, now time.Time) (knownChat, bool) {
	if known := a.chats[chat]; now.Before(known.until) {
		return known, true
	}
	return knownChat{}, false
}

// suffices reports whether k can stand for a new answer to q. Outside rooms, an
// answer that silences st is soon renewed, because a mute can end and a
// stranger can become a contact without an event.
func (k *knownChat) suffices(q push.ChatQuestion, st *push.Stanza, now time.Time) bool {
	if q.Contact && k.info.Contact == push.FactUnknown {
		return false
	}
	silences := hasMute(k.info) || q.Contact && k.info.Contact == push.FactNo
	isRecent := now.Sub(k.askedAt) < timing.Silencing
	return !silences || isRecent || st.Type == push.MessageGroupchat
}

// Store records the result of an Inquiry, and returns the answer to use, or
// nil. If a hook has failed, a valid earlier answer counts, so that a muted
// chat does not ring. askAgain is the value of Policy.AskAgain.
func (c *Answers) Store(i *Inquiry, answer push.ChatAnswer, now time.Time,
	askAgain time.Duration) *push.ChatInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := i.account
	chat := i.question.Chat
	info := &answer.ChatInfo
	info.Mentioned = push.FactUnknown // it differs between stanzas
	if answer.Failed || i.question.Contact && info.Contact == push.FactUnknown {
		if now.Sub(i.began) >= c.hangsAfter {
			a.hungAt = now
		}
		if known, ok := a.valid(chat, now); ok {
			known.askedAt = now
			a.chats[chat] = known
			return known.info
		}
	}
	if answer.Failed {
		if info.Contact == push.FactUnknown {
			return nil
		}
		return &push.ChatInfo{Contact: info.Contact}
	}
	if a.changes == i.changes { // otherwise the answer may be outdated
		if a.chats == nil || len(a.chats) >= maxKnownChats {
			a.chats = make(map[string]knownChat)
		}
		until := deadline.Earlier(now.Add(askAgain), info.Expires)
		a.chats[chat] = knownChat{info: info, until: until, askedAt: now}
	}
	return info
}

// Forget removes the answer about a chat of an account. If chat is empty, it
// removes the answers about all its chats.
func (c *Answers) Forget(account, chat string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := c.accounts[account]
	if a == nil {
		return
	}
	a.changes++
	if chat == "" {
		a.chats = nil
	} else {
		delete(a.chats, chat)
	}
}

// ForgetAll removes all answers. It is called if the node may have missed a
// ChatChanged.
func (c *Answers) ForgetAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.accounts = make(map[string]*accountAnswers)
}

// Prune frees the memory of the answers that are no longer valid.
func (c *Answers) Prune(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.accounts, func(_ string, a *accountAnswers) bool {
		maps.DeleteFunc(a.chats, func(_ string, k knownChat) bool { return !now.Before(k.until) })
		return len(a.chats) == 0
	})
}

// NeedsAnswer reports whether the answer of the hooks can matter for st.
func NeedsAnswer(account string, st *push.Stanza) bool {
	isSent := addr.Bare(st.From) == account && st.Chat(account) != account
	return usesInfo(st) && !hasOwnInfo(st) && !st.History && !isSent
}

// AddAnswer gives st an answer of the hooks, unless that is nil. It keeps what
// package pushhost has said about the user in a room.
func AddAnswer(st *push.Stanza, answer *push.ChatInfo) {
	switch own := st.Info; {
	case answer == nil:
	case own == nil:
		st.Info = answer
	default:
		st.Info = withNicksOf(*answer, own)
		st.Info.Guest = answer.Guest || own.Guest
	}
}
