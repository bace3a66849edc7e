// Package probe lets tests in other packages look into an Engine, and into a
// Host of package pushhost, without adding to the API of these types. Package
// pushhost uses it for the same purpose.
package probe

import (
	"time"

	"github.com/xmpp-push/push/internal/sendqueue"
)

// Port is embedded in push.Engine. Its only method is not exported, so only
// this package can reach it.
type Port struct {
	sizes          func() map[string]int
	overtakesReads func(account string) bool
}

// NewPort returns a Port for which Sizes and OvertakesReads call the given
// functions.
func NewPort(sizes func() map[string]int, overtakesReads func(account string) bool) Port {
	return Port{sizes, overtakesReads}
}

func (p *Port) port() *Port { return p }

// Sizes returns the number of elements in each data structure of a
// *push.Engine, by name. It omits empty data structures.
func Sizes(engine interface{ port() *Port }) map[string]int { return engine.port().sizes() }

// OvertakesReads reports whether many events of a *push.Engine wait for the
// Store, while those of the given account need not. It is for package pushhost.
func OvertakesReads(engine interface{ port() *Port }, account string) bool {
	return engine.port().overtakesReads(account)
}

// Lane returns the lane in which the notification of a registration waits. The
// argument account is a *push.Account. Package push sets this variable.
var Lane func(account any, service, node string, now time.Time) sendqueue.Lane

// NoteSlip is for the node of a cluster. It returns the Decision.Detail for a
// push.Event whose account has no registration, and lets a *push.Dispatcher log
// it once. The dispatcher can be nil. Package push sets this variable.
var NoteSlip func(dispatcher, event any, account string) string
