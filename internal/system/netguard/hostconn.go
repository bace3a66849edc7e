package netguard

import (
	"net"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// HostConn wraps a connection that the host has made, for use on goroutines
// where a panic would end the program. If a method of conn that returns an
// error panics, the wrapper reports that to f, and returns an error.
func HostConn(conn net.Conn, f *hostcall.Func) net.Conn { return hostConn{conn, f} }

type hostConn struct {
	net.Conn
	f *hostcall.Func
}

func (c hostConn) Read(b []byte) (n int, err error) {
	err = c.f.Guard(func() (err error) {
		n, err = c.Conn.Read(b)
		return err
	})
	return n, err
}

func (c hostConn) Write(b []byte) (n int, err error) {
	err = c.f.Guard(func() (err error) {
		n, err = c.Conn.Write(b)
		return err
	})
	return n, err
}

func (c hostConn) Close() error { return c.f.Guard(c.Conn.Close) }

func (c hostConn) SetDeadline(t time.Time) error {
	return c.f.Guard(func() error { return c.Conn.SetDeadline(t) })
}

func (c hostConn) SetReadDeadline(t time.Time) error {
	return c.f.Guard(func() error { return c.Conn.SetReadDeadline(t) })
}

func (c hostConn) SetWriteDeadline(t time.Time) error {
	return c.f.Guard(func() error { return c.Conn.SetWriteDeadline(t) })
}
