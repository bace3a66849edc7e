// Package probe lets tests in other packages look into an Engine, and into a
// Host of package pushhost, without adding to the API of these types.
package probe

// Port is embedded in push.Engine. Its only method is not exported, so only
// this package can reach it.
type Port struct {
	sizes func() map[string]int
}

// NewPort returns a Port for which Sizes calls the given function.
func NewPort(sizes func() map[string]int) Port { return Port{sizes} }

func (p *Port) port() *Port { return p }

// Sizes returns the number of elements in each data structure of a
// *push.Engine, by name. It omits empty data structures.
func Sizes(engine interface{ port() *Port }) map[string]int { return engine.port().sizes() }
