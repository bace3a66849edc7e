package peer

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/wire/element"
)

// TestWritersWaitInVirtualTime lets a client write twice to a server that
// sleeps. The test hangs if that stops the virtual time.
func TestWritersWaitInVirtualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, server := net.Pipe()
		c := newClient(conn, Login{})
		go c.Nonza(element.New("", "r"))
		go c.Nonza(element.New("", "r"))
		time.Sleep(time.Second)

		got := make([]byte, len("<r/><r/>"))
		_, err := io.ReadFull(server, got)
		require.NoError(t, err)
		require.Equal(t, "<r/><r/>", string(got))
	})
}
