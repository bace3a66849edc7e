package main

import (
	"cmp"
	"net"
	"net/netip"
	"sync"
	"time"
)

// A stranger is a client that has not logged in yet. It uses a connection, two
// goroutines and up to maxLoginElement bytes, for at most negotiateTimeout.
// This file limits the number of strangers from each address, so that one
// address cannot use up all file descriptors. After the login, only the limits
// of the account apply (maxSessions), because many people can share an address.
// This file also limits how fast strangers can try passwords.

// strangers counts the connections of strangers by address.
type strangers struct {
	mu     sync.Mutex
	counts map[netip.Prefix]int
	// pausedUntil contains the time before which no login is answered.
	pausedUntil map[attempt]time.Time
}

// attempt identifies the logins from one address with one name.
type attempt struct {
	from netip.Prefix
	name string
}

const (
	// wrongPasswordPause is the time that a wrong password adds to the pause.
	wrongPasswordPause = time.Second
	// maxPause is the pause at which further logins are refused.
	maxPause = 20 * time.Second
)

// pause must be called before the server tells a client whether its password is
// right. It waits until earlier tries with this name from the same address are
// answered, so that many connections cannot try more passwords than one. pause
// returns false if the caller must refuse the login, and must not say whether
// the password is right.
func (s *Server) pause(conn net.Conn, name string, wrong bool) bool {
	from, _ := countingKey(conn)
	key := attempt{from, name}
	c := &s.strangers
	c.mu.Lock()
	wait := max(0, time.Until(c.pausedUntil[key]))
	ok := wait < maxPause
	if ok && wrong {
		wait += wrongPasswordPause
		c.pausedUntil[key] = time.Now().Add(wait)
	}
	c.mu.Unlock()
	if !ok || wait == 0 {
		return ok
	}
	select {
	case <-time.After(wait):
	case <-s.closing:
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Until(c.pausedUntil[key]) <= 0 {
		delete(c.pausedUntil, key)
	}
	return true
}

// countStranger counts a new connection. ok is false if its address has too
// many strangers. Otherwise the caller must call uncount after the login or the
// end of the connection. Further calls of uncount have no effect.
//
// Connections from this machine are not limited, because they can come from a
// proxy with many clients.
func (s *Server) countStranger(conn net.Conn) (uncount func(), ok bool) {
	at, counted := countingKey(conn)
	limit := cmp.Or(s.cfg.StrangersPerAddress, 100)
	if !counted || limit < 0 {
		return func() {}, true
	}
	c := &s.strangers
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts[at] >= limit {
		return nil, false
	}
	if c.counts == nil {
		c.counts = make(map[netip.Prefix]int)
	}
	c.counts[at]++
	return sync.OnceFunc(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.counts[at]--
		if c.counts[at] == 0 {
			delete(c.counts, at)
		}
	}), true
}

// countingKey returns the key of a connection in strangers.counts. For IPv4
// this is the client's address. For IPv6 it is the client's /64 network,
// because each client has many addresses. counted is false if connections from
// this client are not counted.
func countingKey(conn net.Conn) (at netip.Prefix, counted bool) {
	tcp, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok || tcp.IP.IsLoopback() {
		return netip.Prefix{}, false
	}
	ip := tcp.AddrPort().Addr().Unmap().WithZone("")
	bits := ip.BitLen()
	if ip.Is6() {
		bits = 64
	}
	at, err := ip.Prefix(bits)
	return at, err == nil
}
