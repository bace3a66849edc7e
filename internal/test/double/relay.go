package double

import (
	"sync/atomic"
	"testing"

	"github.com/xmpp-push/push/internal/shell/relay"
)

// JoinRelay lets the publishers of this process pass replies to each other
// until the test ends, as the nodes of a cluster do.
func JoinRelay(t testing.TB) {
	c := new(carrier)
	relay.Process.AddCarrier(c)
	t.Cleanup(func() { c.closed.Store(true) })
}

// carrier is a relay.Carrier that leads back to this process.
type carrier struct{ closed atomic.Bool }

func (c *carrier) Carry(_ string, r relay.Reply) {
	if !c.IsClosed() {
		relay.Process.Receive(r)
	}
}

func (c *carrier) IsClosed() bool { return c.closed.Load() }
