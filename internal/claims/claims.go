// Package claims lets package trace record and restore which of the sessions
// that claim a registration is the newest, without adding to the API of
// push.Account.
package claims

// Package push sets these functions. The argument account is a *push.Account.
// The argument session is the ID of one of its sessions.
var (
	// Seq returns a number that is higher for a newer claim.
	Seq func(account any, session string) uint32
	// SetSeq sets that number. Later claims get higher ones.
	SetSeq func(account any, session string, seq uint32)
)
