package main

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// This file accepts connections, and limits them until they have logged in.

// ListenClients accepts clients at addr, and returns the actual address. If the
// port in addr is 0, a free port is used.
func (s *Server) ListenClients(addr string) (net.Addr, error) {
	return s.listen(addr, s.ServeClient)
}

// ListenComponents is like ListenClients, for components (XEP-0114).
func (s *Server) ListenComponents(addr string) (net.Addr, error) {
	return s.listen(addr, s.ServeComponent)
}

func (s *Server) listen(addr string, serve func(net.Conn)) (net.Addr, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	s.serveListener(l, func() { s.acceptLoop(l, serve) })
	return l.Addr(), nil
}

// serveListener calls serve in a new goroutine. Close closes l, and waits for
// serve to return.
func (s *Server) serveListener(l net.Listener, serve func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listeners = append(s.listeners, l)
	s.serving.Go(serve)
}

// acceptLoop calls serve for each connection, until l is closed.
func (s *Server) acceptLoop(l net.Listener, serve func(net.Conn)) {
	var logged time.Time
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil {
			go serve(conn)
			continue
		}
		// The usual cause is a lack of file descriptors, which can last.
		if time.Since(logged) > time.Minute {
			logged = time.Now()
			s.log.Warn("accept failed", "err", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// serveStream calls serve with the stream of a new connection, unless the
// server refuses the connection. space is the namespace of the stream's
// stanzas. The limits for strangers apply until serve calls loggedIn.
func (s *Server) serveStream(conn net.Conn, space string, serve func(_ *stream, loggedIn func())) {
	uncount, ok := s.countStranger(conn)
	if !ok {
		conn.Close()
		return
	}
	defer uncount()
	stream := newStream(conn, space)
	if !s.addStream(stream) {
		conn.Close()
		return
	}
	defer s.removeStream(stream)
	defer close(stream.readEnded)

	conn.SetDeadline(time.Now().Add(negotiateTimeout))
	stream.in.Limit(maxLoginElement)
	serve(stream, func() {
		uncount()
		stream.conn.SetReadDeadline(time.Time{})
		stream.in.Limit(maxStanza)
	})
}

// addStream records a stream. It returns false if the server is closed.
func (s *Server) addStream(stream *stream) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return false
	}
	s.streams[stream] = struct{}{}
	s.serving.Add(1)
	return true
}

// removeStream must be called when a stream that addStream has recorded ends.
func (s *Server) removeStream(stream *stream) {
	s.mu.Lock()
	delete(s.streams, stream)
	s.mu.Unlock()
	s.serving.Done()
}

// A stranger is a client that has not logged in yet. It uses a connection, two
// goroutines and up to maxLoginElement bytes, for at most negotiateTimeout.
// The number of strangers from each address is limited, so that one address
// cannot use up all file descriptors. After the login, only the limits of the
// account apply (maxSessions), because many people can share an address. The
// rate at which strangers can try passwords is limited too.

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

// delayLogin must be called before the server tells a client whether its
// password is right. It waits until earlier tries with this name from the same
// address are answered, so that many connections cannot try more passwords than
// one. delayLogin returns false if the caller must refuse the login, and must
// not say whether the password is right.
func (s *Server) delayLogin(conn net.Conn, name string, wrong bool) bool {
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
	at, err := ip.Prefix(min(ip.BitLen(), 64))
	return at, err == nil
}
