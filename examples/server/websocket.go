package main

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/coder/websocket"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file implements XMPP over WebSocket (RFC 7395), for clients in browsers.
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
		ConnContext: func(ctx context.Context, tcp net.Conn) context.Context {
			return context.WithValue(ctx, tcpKey{}, tcp)
		},
	}
	s.serveListener(l, func() { h.Serve(l) })
	return l.Addr(), nil
}

// tcpKey is the key of a request's connection in its context.
type tcpKey struct{}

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
	tcp := r.Context().Value(tcpKey{}).(net.Conn)
	if c.Subprotocol() != "xmpp" {
		tcp.SetDeadline(time.Now().Add(time.Second)) // see socket.tcp
		c.Close(websocket.StatusPolicyViolation, "the subprotocol is xmpp")
		return
	}
	c.SetReadLimit(maxStanza)
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	s.ServeClient(&socket{
		Conn:   websocket.NetConn(context.Background(), c, websocket.MessageText),
		remote: net.TCPAddrFromAddrPort(remote),
		tcp:    tcp,
	})
}

// socket implements net.Conn for a WebSocket. Read returns the contents of all
// messages as one stream.
type socket struct {
	net.Conn
	remote net.Addr
	// tcp is the connection under the WebSocket. Only its deadline ends the
	// closing handshake, which waits for the rest of a frame without a limit
	// (waitCloseHandshake in package websocket). A read can start that too.
	tcp net.Conn
}

func (c *socket) RemoteAddr() net.Addr { return c.remote }

func (c *socket) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *socket) SetReadDeadline(t time.Time) error { return c.tcp.SetReadDeadline(t) }

// endOfMessage follows each element in the output for a socket. XML cannot
// contain this byte.
const endOfMessage = 0

// Write writes each element in b as a message.
func (c *socket) Write(b []byte) (int, error) {
	for e := range bytes.SplitSeq(b[:len(b)-1], []byte{endOfMessage}) {
		if _, err := c.Conn.Write(e); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// Close closes the WebSocket. It waits up to a second for the other side to
// confirm that.
func (c *socket) Close() error {
	c.tcp.SetDeadline(time.Now().Add(time.Second))
	return c.Conn.Close()
}
