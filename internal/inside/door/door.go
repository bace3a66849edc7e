// Package door has the two types that package push needs to serve package
// inside. They cannot stand in inside, because that imports push.
package door

// Key is the argument of push.Internal. Only the packages of this repository
// can name it.
type Key struct{}

// Account stands for an inside.Account in the signatures of package push. It
// must be a value that package inside has returned, not one that embeds it.
// Only the function stateOf of package push converts it back.
type Account interface {
	// Loaded reports whether the account's registrations have been read.
	Loaded() bool
}
