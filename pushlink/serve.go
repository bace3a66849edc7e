package pushlink

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"
)

// This file accepts the connections of other servers, and limits their number.

const (
	// maxIncoming limits the incoming connections.
	maxIncoming = 512
	// maxAuthenticated limits the authenticated connections, so that there is
	// always room to log in. It exceeds maxPeers, so that each peer can keep
	// its stream.
	maxAuthenticated = 384
	// acceptPause is the pause after an error of the listener.
	acceptPause = 100 * time.Millisecond
)

var errEvicted = &streamError{"resource-constraint", "there are too many connections"}

// A portListener is a listener with its port.
type portListener struct {
	net.Listener
	port uint16
}

// Serve accepts the streams of other servers, with STARTTLS or direct TLS. The
// listener must not do TLS itself. Serve blocks, and closes the listener when
// it returns. It returns nil after Close, and an error if something else closes
// the listener. Serve can be called for several listeners.
func (l *Link) Serve(listener net.Listener) error {
	defer listener.Close()
	entry := &portListener{listener, addrPortOf(listener.Addr()).Port()}
	l.mu.Lock()
	l.listeners = append(l.listeners, entry)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.listeners = without(l.listeners, entry)
	}()

	for l.ctx.Err() == nil {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			l.accept(conn)
		case l.ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("pushlink: %w", err)
		default: // for example, too many files are open
			l.log.Debug("pushlink: the listener has failed", "cause", err)
			sleep(l.ctx, acceptPause)
		}
	}
	return nil
}

// addrPortOf returns the zero AddrPort if a is not an address of TCP.
func addrPortOf(a net.Addr) netip.AddrPort {
	result, _ := netip.ParseAddrPort(fmt.Sprint(a))
	return result
}

// without removes an element from list.
func without[T comparable](list []T, element T) []T {
	return slices.DeleteFunc(list, func(e T) bool { return e == element })
}

// accept serves a connection in a new goroutine.
func (l *Link) accept(conn net.Conn) {
	address := conn.RemoteAddr()
	in := &incoming{stream: newStream(l.ctx, conn), origin: networkOf(address)}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return // the stream has ended with l.ctx
	}
	if len(l.incoming) == maxIncoming {
		l.evict(l.incomingStreams(false))
	}
	l.incoming = append(l.incoming, in)
	l.running.Go(func() {
		err := l.serve(in)
		l.mu.Lock()
		l.incoming = without(l.incoming, in)
		l.mu.Unlock()
		in.close(err)
		l.log.Debug("pushlink: an incoming stream has ended",
			"address", address, "domain", in.claimed, "cause", err)
	})
}

// networkOf returns the IP address in a. For IPv6 it returns the network of 48
// bits, which is what one customer of a provider gets.
func networkOf(a net.Addr) string {
	ip := addrPortOf(a).Addr()
	network, _ := ip.Prefix(min(ip.BitLen(), 48))
	return network.String()
}

// incomingStreams returns the incoming streams that are authenticated, or those
// that are not. l.mu must be held.
func (l *Link) incomingStreams(authenticated bool) []*incoming {
	var list []*incoming
	for _, in := range l.incoming {
		if in.isAuthenticated() == authenticated {
			list = append(list, in)
		}
	}
	return list
}

// evict ends the oldest stream of the owner with the most candidates. The
// oldest candidate must come first. If owners have equally many, evict spares
// those that are peers. So a stranger displaces only its own streams, even
// behind a proxy, where it has the same address as the push services. l.mu must
// be held.
func (l *Link) evict(candidates []*incoming) {
	owners := make([]owner, len(candidates))
	count := make(map[owner]int)
	for i, in := range candidates {
		owners[i] = l.ownerOf(in)
		count[owners[i]]++
	}
	worst := 0
	for i, o := range owners {
		more := count[o] - count[owners[worst]]
		sparesPeer := owners[worst].isPeer && !o.isPeer
		if more > 0 || more == 0 && sparesPeer {
			worst = i
		}
	}
	candidates[worst].end(errEvicted)
	l.incoming = without(l.incoming, candidates[worst])
}

// An owner is the best guess at who has opened an incoming stream.
type owner struct {
	isPeer bool
	name   string // the peer's domain, or else incoming.origin
}

// ownerOf returns the owner of a stream. l.mu must be held.
func (l *Link) ownerOf(in *incoming) owner {
	for _, domain := range in.domains {
		if l.peers[domain] != nil {
			return owner{isPeer: true, name: domain}
		}
	}
	return owner{name: in.origin}
}
