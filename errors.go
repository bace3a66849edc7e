package push

import "errors"

// This file contains the errors that several parts of the package return.

// Errors that callers can test for with errors.Is. [Engine.Handle] says for
// each of its errors whether the event has taken effect, and whether to raise
// it again.
var (
	// ErrClosed is returned after Close.
	ErrClosed = errors.New("push: engine is closed")
	// ErrStore is wrapped by all errors caused by the Store. Registrations may
	// have changed nevertheless; see [Engine.Handle].
	ErrStore = errors.New("push: store failed")
	// ErrUnstorable is wrapped by errors of the Store about a value that it can
	// never accept, for example because the value is too long. The client then
	// receives an error that tells it not to try again.
	ErrUnstorable = errors.New("push: the store can never accept this value")
	// ErrNotRegistered is returned if the registration does not exist.
	ErrNotRegistered = errors.New("push: not registered")
	// ErrEvent is wrapped by errors about an event without an account or
	// another required field.
	ErrEvent = errors.New("push: unusable event")
)

// ErrNotPush means that a stanza is not of the kind that the called function
// reads. The host then handles the stanza as usual.
var ErrNotPush = errors.New("push: not a stanza of XEP-0357")
