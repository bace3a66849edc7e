package main

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/coder/websocket"

	"github.com/xmpp-push/push/internal/element"
)

// This file implements XMPP over WebSocket (RFC 7395) for clients in browsers.
// Each WebSocket message contains one element. <open/> and <close/> replace the
// start and end tags of the stream, and there is no STARTTLS. See stream.framed
// for the other differences.

const nsFraming = element.NSFraming

// ListenWebSocket accepts clients at ws://ADDR/xmpp-websocket. Clients on other
// machines need a proxy with TLS.
func (s *Server) ListenWebSocket(addr string) (net.Addr, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/xmpp-websocket", s.serveWebSocket)
	if s.push.web != nil {
		s.servePage(mux)
	}
	h := &http.Server{
		Handler:           mux,
		ReadHeaderTimeout: negotiateTimeout,
		IdleTimeout:       negotiateTimeout,
	}
	s.serveListener(l, func() { h.Serve(l) })
	return l.Addr(), nil
}

func (s *Server) serveWebSocket(w http.ResponseWriter, r *http.Request) {
	// Pages of any origin may connect, because clients log in with a password
	// and not with a cookie.
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{
		Subprotocols:   []string{"xmpp"},
		OriginPatterns: []string{"*"},
	})
	if err != nil {
		return // Accept has sent the error
	}
	if c.Subprotocol() != "xmpp" {
		c.Close(websocket.StatusPolicyViolation, "the subprotocol is xmpp")
		return
	}
	c.SetReadLimit(maxStanza)
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	s.ServeClient(&socket{
		Conn:   websocket.NetConn(context.Background(), c, websocket.MessageText),
		remote: net.TCPAddrFromAddrPort(remote),
	})
}

// socket implements net.Conn for a WebSocket. Each Write sends one message.
// Read returns the contents of all messages as one stream.
type socket struct {
	net.Conn
	remote net.Addr
}

func (c *socket) RemoteAddr() net.Addr { return c.remote }

// writeFrames writes each element in b as a message. ends contains the
// positions at which the elements end.
func (c *socket) writeFrames(b []byte, ends []int) error {
	from := 0
	for _, end := range ends {
		if _, err := c.Conn.Write(b[from:end]); err != nil {
			return err
		}
		from = end
	}
	return nil
}

// Close closes the WebSocket. It waits up to a second for the other side to
// confirm that.
func (c *socket) Close() error {
	c.Conn.SetDeadline(time.Now().Add(time.Second))
	return c.Conn.Close()
}
