// Package probe gives other packages of this repository access to unexported
// parts of the packages push and pushhost. An exported method would become API
// that has to stay, and a file export_test.go serves only the tests of its own
// folder. These are the users:
//
//   - Package pushhost calls OvertakesReads.
//   - Package cluster/jetstream and its partitions call NoteSlip.
//   - Package trace calls Lane for a replay, and so do the rules' scenarios.
//   - Package trace calls SetPolicy for a replay.
//   - Package webpush calls StandIn.
//   - pushtest.Integration and the tests of pushhost call Watch.
//   - The tests in internal/test call Sizes.
//
// Package push imports probe, so probe cannot import push. That is why some
// functions are variables, with arguments of type any.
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

// SetPolicy gives a *push.Account another *push.Policy, as Engine.SetPolicy
// does. Package push sets this variable.
var SetPolicy func(account, policy any)

// StandIn returns the Policy.StandIn with which a *push.Notification was made.
// Package push sets this variable.
var StandIn func(notification any) string
