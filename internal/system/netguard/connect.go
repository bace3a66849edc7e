package netguard

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// This file connects to a host that has several addresses.

const (
	// fallbackDelay is the time after which the next address is tried in
	// parallel. net.Dialer and RFC 8305 §5 use the same time.
	fallbackDelay = 300 * time.Millisecond
	// maxAddresses limits how many addresses of a name are tried.
	maxAddresses = 8
)

// keepAlive contains TCP settings that detect a dead idle connection within
// half a minute. Protocols without pings need them, such as HTTP/1.1.
var keepAlive = net.KeepAliveConfig{
	Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3,
}

// Dial connects to an address with TCP. It does not check the address.
func Dial(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: keepAlive}
	return d.DialContext(ctx, "tcp", a.String())
}

// Select returns the addresses to try, in order. It omits addresses for which
// allow returns false.
func Select(addrs []netip.Addr, port uint16, allow func(netip.Addr) bool) []netip.AddrPort {
	var allowed []netip.AddrPort
	for _, a := range interleave(addrs) {
		if len(allowed) < maxAddresses && allow(a) {
			allowed = append(allowed, netip.AddrPortFrom(a, port))
		}
	}
	return allowed
}

// interleave returns the addresses in an order in which IPv6 and IPv4 addresses
// alternate. If only IPv6 or only IPv4 works, this costs only one failed
// attempt (RFC 8305 §4).
func interleave(addrs []netip.Addr) []netip.Addr {
	var families [2][]netip.Addr
	for _, a := range addrs {
		a = a.Unmap()
		family := 0
		if a.Is4() != addrs[0].Unmap().Is4() {
			family = 1
		}
		families[family] = append(families[family], a)
	}
	mixed := make([]netip.Addr, 0, len(addrs))
	for i := range addrs {
		for _, f := range families {
			if i < len(f) {
				mixed = append(mixed, f[i])
			}
		}
	}
	return mixed
}

// ConnectFirst tries to connect to several addresses and returns the first
// connection that succeeds. It starts the next attempt when an attempt has
// failed, or after fallbackDelay. addrs must not be empty.
func ConnectFirst(
	ctx context.Context, addrs []netip.AddrPort,
	connect func(context.Context, netip.AddrPort) (net.Conn, error),
) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type attempt struct {
		conn net.Conn
		err  error
	}
	done := make(chan attempt, len(addrs))
	var failed error
	for started, running := 0, 0; started < len(addrs) || running > 0; {
		var fallback <-chan time.Time
		if started < len(addrs) {
			to := addrs[started]
			go func() {
				conn, err := connect(ctx, to)
				done <- attempt{conn, err}
			}()
			started++
			running++
			fallback = time.After(fallbackDelay)
		}
		select {
		case <-fallback:
		case a := <-done:
			running--
			if a.err == nil {
				go func() { // close connections that are no longer needed
					for range running {
						if late := <-done; late.err == nil {
							_ = late.conn.Close()
						}
					}
				}()
				return a.conn, nil
			}
			if failed == nil {
				failed = a.err
			}
		}
	}
	return nil, failed
}
