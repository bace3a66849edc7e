// Package inside gives the other packages of this repository the parts of
// package push that its reference does not show. A cluster and a replay use
// them to run the rules without an Engine.
//
// Package push declares and documents all that is named here. Its file
// engine_door.go has the methods of [Push].
package inside

import (
	"context"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/dispatch/sendqueue"
	"github.com/xmpp-push/push/internal/inside/door"
)

// Push reaches the unexported parts of an Engine, a Decision and a
// Notification.
var Push = push.Internal(door.Key{})

// An Account is the state of one account, to which the rules apply. It has no
// clock, goroutines, locks or I/O. See accountState in package push.
//
// The compiler cannot see what a method does with a pointer, so a local
// Decision or Effects moves to the heap. Frequent callers reuse theirs.
type Account interface {
	// These methods apply events, and raise those that the host has left out.
	Asks(ev push.Event, f push.Facts) []push.ChatQuestion
	Handle(ev push.Event, f push.Facts, d *push.Decision)
	Overdue(now time.Time) (ev push.Event, next time.Time)
	Over(now time.Time) (session string, next time.Time)

	// These methods lead a notification to its push service.
	Next() time.Time
	Due(now time.Time, keys []push.Key, e *push.Effects) []push.Key
	Ticket(k push.Key, now time.Time) sendqueue.Ticket
	Begin(k push.Key, now time.Time, e *push.Effects) (push.Notification, bool)
	End(k push.Key, reply push.Reply, now time.Time, e *push.Effects) push.Result
	Flush(now time.Time)

	// These methods change the account without an event.
	Load(rs []push.Registration, now time.Time, e *push.Effects)
	Interrupted(now time.Time, e *push.Effects)
	Remove(k push.Key, reason push.Reason, e *push.Effects) bool
	Notified(k push.Key, now time.Time, ids ...string) bool
	SetClaimNumber(session string, n uint32)
	SetPolicy(p *push.Policy)

	// These methods let the account forget.
	NextPrune(now time.Time) time.Time
	Prune(now time.Time) bool
	Idle(now time.Time) bool

	// These methods describe the account.
	Loaded() bool
	Registrations() []push.Registration
	Waiting() []push.RegistrationStatus
	AppendInUse(keys []push.Key) []push.Key
	ClaimNumber(session string) uint32
	InRoom(session string) bool
	Status(now time.Time) push.AccountStatus
	AppendBinary(b []byte) ([]byte, error)
	MarshalBinary() ([]byte, error)
}

// NewAccount returns an account with the stored registrations rs. If p is nil,
// the default policy is used.
func NewAccount(name string, p *push.Policy, rs []push.Registration) Account {
	return Push.NewAccount(name, p, rs)
}

// OpenAccount returns an account whose registrations have not been read yet.
func OpenAccount(name string, p *push.Policy) Account { return Push.OpenAccount(name, p) }

// RestoreAccount returns the account that a snapshot describes.
func RestoreAccount(name string, p *push.Policy, data []byte) (Account, error) {
	a, err := Push.RestoreAccount(name, p, data)
	if err != nil {
		return nil, err
	}
	return a, nil
}

// A Dispatcher publishes the notifications of a cluster's node, and makes all
// calls of the host's code for them. Push.NewDispatcher returns one. See
// dispatcher in package push.
type Dispatcher interface {
	Update(a door.Account, k push.Key, now time.Time)
	SetShare(share float64)
	Stop(ctx context.Context)

	// These methods call the host's code.
	VetoStanza(ctx context.Context, r push.Registration, st push.Stanza) string
	ChatQuestion(account string, st push.Stanza, filtersStrangers bool) (push.ChatQuestion, bool)
	AskChat(ctx context.Context, account string, q push.ChatQuestion, st push.Stanza) push.ChatAnswer
	Advise(a push.Advice)
	Observer() *push.Observer
	NoteSlip(ev push.Event, account string) string
	Wait(ctx context.Context, account string)

	// These methods describe the Dispatcher.
	Policy() push.Policy
	Services() []push.ServiceStatus
	Hooks() []push.HookStatus
}
