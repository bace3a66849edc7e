package push

import (
	"context"
	"time"
)

// This file contains the ability of a Store to report changes.
// engine_feed.go says how the Engine uses it.

// Feed is an optional ability of a Store. It tells an Engine which accounts have
// changed, whoever has changed them. A device that is deleted, added, revived
// or given a new secret then counts within three seconds, and notifications
// cause no calls of List while nothing changes. Package sqlstore implements it.
// This page shows how to add the ability:
// https://github.com/xmpp-push/push/blob/main/docs/stores.md#changes-by-other-programs
//
// An Engine that has work calls Changes about once a second, and an idle one
// makes no calls. After an idle time, a message waits up to a second for the
// call, and a phone call a fifth of a second. If Changes fails for three
// minutes, the Engine treats the Store like one without the ability.
type Feed interface {
	// Changes returns an entry for each change of a registration that was
	// committed since the call that returned the cursor. It also returns the
	// cursor for the next call, which must not be empty. Afterwards, neither
	// List nor Cached may return data from before these changes.
	//
	// If cursor is empty, or the Store does not know all changes since then,
	// Changes returns a zero FeedEntry. It may leave out a change that concerns
	// only the time Enabled, or other fields of Health than Disabled.
	//
	// The entries can have any order. Calls with different cursors must not
	// affect each other, because several Engines can use the Store.
	Changes(ctx context.Context, cursor string) (entries []FeedEntry, next string, err error)
}

// FeedEntry is only for implementations of [Feed]. It says that a registration
// was added, removed or changed. The zero FeedEntry says that any account may
// have changed.
type FeedEntry struct {
	// Tag is the result of [FeedTag] for the account.
	Tag uint32
	// Enabled is the registration's time Enabled, if the change has set that
	// time. The Engine recognises its own calls of Store.Enable by it. If it is
	// always zero, each such call costs a later call of List.
	Enabled time.Time
}

// FeedTag is only for implementations of [Feed]. It returns the number that
// stands for an account in a FeedEntry, so that no record of a change has to
// keep the name of an erased account. Several accounts can have the same tag.
//
// The tag is never zero, and has at most 24 bits. It is the same in all
// releases, so a Store can store it, or compute it in a trigger.
func FeedTag(account string) uint32 {
	var hash uint64
	for _, character := range account {
		hash = (hash*1000003 + uint64(character)) % 16777213
	}
	return uint32(hash) + 1
}
