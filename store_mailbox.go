package push

import "context"

// This file contains the ability of a Store to carry replies between processes.
// Package internal/shell/handover says how the Engine uses it.

// Mailbox is an optional ability of a [Store]. A push service replies to the
// server's domain, and so to any of its processes. A Mailbox brings such a reply
// to the process that waits for it. Otherwise that process repeats the publish,
// and the phone rings twice. Package sqlstore implements it.
//
// All processes that share the database share its Mailbox, whatever their
// Config.Host. The argument process is a short text of letters and digits. The
// rules of [Store] for calls, errors and copies apply. This page shows how to
// add the ability:
// https://github.com/xmpp-push/push/blob/main/docs/stores.md#rolling-updates
type Mailbox interface {
	// PostReplies adds a batch of replies for a process. It has at most 32 KiB
	// of any bytes, which can include a device's token. It need not be durable.
	//
	// Anybody can send stanzas that cause up to 20 calls a second, for processes
	// that do not exist. So delete the batches that are older than 30 seconds.
	// If the server passes replies to its Publisher after [Engine.Close],
	// PostReplies is called then too, and its errors are ignored.
	PostReplies(ctx context.Context, process string, replies []byte) error
	// TakeReplies deletes and returns the batches for a process, in any order.
	// It does no harm to return a batch twice. While publishes wait for their
	// replies, the Engine makes at least four calls a second. So a call that
	// finds nothing should only read.
	TakeReplies(ctx context.Context, process string) ([][]byte, error)
}
