package natstest

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// A test can log in to its server although the machine stalls.
func TestLoginOutlastsStall(t *testing.T) {
	testenv.Long(t)
	conn, err := nats.Connect(Start(t, nil).ClientURL(),
		nats.SetCustomDialer(stallingDialer{}), nats.Timeout(time.Minute))
	require.NoError(t, err)
	conn.Close()
}

type stallingDialer struct{}

func (stallingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return stallingConn{conn}, err
}

// stallingConn stalls for three seconds after CONNECT, before the client's PING.
type stallingConn struct{ net.Conn }

func (c stallingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if bytes.HasPrefix(b, []byte("CONNECT")) {
		time.Sleep(3 * time.Second)
	}
	return n, err
}
