package push

import (
	"time"
)

// This file contains what an account remembers about its chats. The files named
// like it, and calls.go, each keep one part of that.

// chats contains what an account remembers about its chats and calls, apart
// from Account.recent. Most accounts need none of it.
type chats struct {
	// answers contains the information that the host has returned about chats.
	// The key is the bare JID of the chat.
	answers map[string]*knownChat
	// calls contains the latest audio and video calls, oldest first.
	calls []callStart
	// written contains hashes of the chats in which the user has recently
	// written. In rooms, the hashes identify the user's messages instead. The
	// oldest hash is first.
	written []uint32
}

// pruneChats removes what the account need no longer remember about its chats.
func (a *Account) pruneChats(now time.Time) {
	a.pruneRecent()
	c := a.chats
	if c == nil {
		return
	}
	a.pruneAnswers(now)
	if len(c.answers) == 0 && len(c.calls) == 0 && len(c.written) == 0 {
		a.chats = nil
	}
}
