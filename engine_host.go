package push

import (
	"context"
	"errors"
	"time"
)

// This file contains the interfaces that a host implements, except for Store.

// Publisher sends a notification to its push service and waits for the reply.
//
// The Engine calls Publish from several goroutines, but makes only one call for
// a registration at a time. Publish returns nil if the service accepted the
// notification. It returns an error reply as a *ReplyError, or as a
// stanza.Error of mellium.im/xmpp or a pointer to one, possibly wrapped. A nil
// pointer of these types counts as nil. Any other error means that there was no
// reply. If Publish knows why, its error should wrap a [Failure]. Operators see
// the text of the error. Until Publish returns, it may modify n.
//
// Publish should return when ctx is done. ctx is done after
// Policy.ReplyTimeout. It is done earlier if an incoming call must be announced
// to the same device. A notification without a reply is sent again.
//
// Until Publish returns, nothing else is sent to the same registration. If
// Publish returns late, the Engine still uses the result, so that the
// notification is not sent twice. The result is ignored if the notification has
// expired meanwhile (Policy.Expire, Policy.ExpireImportant,
// Policy.ExpireUrgent).
type Publisher interface {
	Publish(ctx context.Context, n *Notification) error
}

// PublisherFunc is an adapter that makes a function a Publisher.
type PublisherFunc func(ctx context.Context, n *Notification) error

// Publish calls f.
func (f PublisherFunc) Publish(ctx context.Context, n *Notification) error {
	if f == nil {
		return errors.New("push: the PublisherFunc is nil; " +
			"it must be a function that sends n to its push service")
	}
	return f(ctx, n)
}

// Resumption is an optional hook that tells the host how long to keep a
// hibernated session. If push can wake the device, the session should be kept
// for longer than usual.
type Resumption interface {
	// ResumeTimeout is called with the time for which the session should stay
	// resumable from now on. Zero stands for the host's normal time. That time
	// also applies to a session for which ResumeTimeout was never called.
	//
	// Calls for one session are made in order. Calls for different sessions can
	// be concurrent. ResumeTimeout must not call the Engine, and must not wait
	// for a lock that the host holds while it calls Handle.
	ResumeTimeout(session SessionID, timeout time.Duration, reason Reason)
}

// UnreadCounter is an optional hook that counts unread messages. Notifications
// contain the result as message-count. Without the hook, message-count is the
// number of messages that notified the device since it was last connected.
type UnreadCounter interface {
	// Unread returns the number of unread messages of an account. The Engine
	// calls Unread before each publish, possibly from several goroutines. If
	// Unread returns an error, the Engine uses its own count.
	Unread(ctx context.Context, account string) (int, error)
}

// SubscriptionCounter is an optional hook that counts unanswered subscription
// requests. Without it, notifications do not include their number.
type SubscriptionCounter interface {
	// PendingSubscriptions returns the value of pending-subscription-count. The
	// Engine calls PendingSubscriptions before each publish, possibly from
	// several goroutines. If PendingSubscriptions returns an error,
	// notifications omit the field.
	PendingSubscriptions(ctx context.Context, account string) (int, error)
}

// Liveness is an optional hook for clusters. It knows the sessions on other
// nodes.
type Liveness interface {
	// Elsewhere returns the registrations of an account that are bound to a
	// session on another node. The Engine calls it during Handle, possibly from
	// several goroutines. Elsewhere must not call the Engine. If Elsewhere
	// returns an error, the Engine decides the event as if no other node had a
	// session.
	Elsewhere(ctx context.Context, account string) ([]Key, error)
}

// Vetoer is an optional hook that can suppress notifications, for example from
// muted contacts. Its methods return the reason for a veto, or "" to let the
// notification pass.
type Vetoer interface {
	// VetoStanza is called during Handle for each stanza and registration that
	// the rules would notify, possibly from several goroutines. It must not
	// call the Engine, and must not wait for a lock that the host holds while
	// it calls Handle.
	VetoStanza(r *Registration, st Stanza) string
	// VetoPublish is called before each publish, possibly from several
	// goroutines. It can modify n, for example Body or Unread, or set NotBefore
	// to delay the notification.
	VetoPublish(ctx context.Context, n *Notification) string
}

// Contacts is an optional hook that knows the contacts of an account. Without
// it, the client option tigase:push:filter:ignore-unknown:0 has no effect and
// should not be announced.
type Contacts interface {
	// Contact reports whether the user knows the person with the bare JID jid.
	// This is the case if the account is subscribed to the person's presence
	// (RFC 6121 §3), or if the user has ever written to the person. All others
	// are strangers.
	//
	// The Engine calls Contact during Handle, possibly from several goroutines.
	// It does so only for requests for attention (XEP-0224), for headlines with
	// a text, and if a client does not want to be notified of strangers. It
	// does not call Contact for the account's own server, or for people to whom
	// the user has written recently.
	//
	// Contact must not call the Engine. If it returns an error or exceeds
	// Config.HookTimeout, the person does not count as a stranger.
	Contact(ctx context.Context, account, jid string) (bool, error)
}

// Chats is an optional hook that knows what an account has stored about a chat.
// Without it, chat settings (XEP-0492) have no effect, and the Engine cannot
// recognise the user's own messages in rooms.
type Chats interface {
	// Chat returns what the host knows about a chat. The argument chat is the
	// bare JID of the contact or room. Fields that are not known stay zero.
	//
	// The Engine calls Chat during Handle, possibly from several goroutines,
	// for stanzas that would otherwise notify a device. It reuses the result
	// for the same chat until the host raises ChatChanged, but not longer than
	// Policy.AskAgain. Chat must not call the Engine, and the returned value
	// must not be modified afterwards.
	//
	// For the user's nickname in a room, see [ChatInfo].
	Chat(ctx context.Context, account, chat string) (ChatInfo, error)
}
