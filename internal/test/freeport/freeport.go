// Package freeport finds ports for servers that listen later, such as programs
// that a test starts.
package freeport

import (
	"math/rand/v2"
	"net"
	"sync"
)

// reserved keeps the sockets that reserve ports open.
var reserved sync.Map

// Addr returns an address of the loopback interface with a free TCP port. The
// port is below those that operating systems give to outgoing connections. No
// other call returns it while this process runs, not even in another process:
// Addr keeps the UDP port with the same number. It panics if no port is free.
func Addr() *net.TCPAddr {
	for range 1000 {
		addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 10000 + rand.IntN(20000)}
		udp, err := net.ListenPacket("udp", addr.String())
		if err != nil {
			continue
		}
		reserved.Store(udp, nil)
		if l, err := net.ListenTCP("tcp", addr); err == nil {
			l.Close()
			return addr
		}
	}
	panic("freeport: no port is free between 10000 and 30000")
}
