// Package shortcut gives package pushhost access to unexported parts of package
// push.
package shortcut

import "errors"

// Funcs is set by package push. Its methods are in engine_shortcut.go. They use
// the types of that package, so pushhost declares the interface.
var Funcs any

// ErrWouldWait is returned for an event that cannot be decided without waiting.
// The event had no effect.
var ErrWouldWait = errors.New("push: the event needs a hook or the Store")

// IDPrefix begins each stanza ID that package pushhost has chosen.
const IDPrefix = "~#"
