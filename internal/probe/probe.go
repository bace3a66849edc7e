// Package probe gives the tests in internal/test access to unexported parts of
// package push. Package push sets the variables.
package probe

import "time"

// Held returns the sizes of an Engine's data structures by name. It omits empty
// data structures.
var Held func(engine any) map[string]int

// Largest returns the largest sizes among the registrations of an Account.
var Largest func(account any) Sizes

// Sizes contains numbers of entries for a registration.
type Sizes struct {
	Marks  int // remembered stanzas
	Memory int // capacity for remembered stanzas
	Parts  int // parts of the pending notification
	Hashes int // stanzas in the pending notification
}

// CountEvery is the minimum time between two errors that count against a
// registration.
var CountEvery *time.Duration

// Calls counts the calls that a server has made of package pushhost for one
// account.
type Calls struct {
	Open     int
	Close    int // sessions for which Close, Move or State was called
	Message  int
	Archived int // calls of Message with an archive's ID
	Offline  int
}

// CallsFor returns the calls that a Host of package pushhost has checked for an
// account. That package sets the variable.
var CallsFor func(host any, account string) Calls

// Checked reports whether an Engine has checked events of an account for
// misuse.
var Checked func(engine any, account string) bool
