package ownapp

import (
	"net/http"
	"sync"
	"time"
)

// This file manages the connections to the vendors.

// idleTimeout is how long an unused connection stays open, unless the server's
// transport sets a time. HTTP/1.1 needs a limit, because it has no pings.
const idleTimeout = 6 * time.Minute

// addPings replaces p.client with a copy that keeps its connections open, and
// notices a dead one within 25 seconds. Otherwise requests would get lost until
// the operating system gives up, which takes a quarter of an hour on Linux.
func (p *publisher) addPings() {
	if p.client == nil {
		p.client = &http.Client{}
	}
	original := p.client.Transport
	if original == nil {
		original = http.DefaultTransport
	}
	transport, ok := original.(*http.Transport)
	if !ok {
		return
	}
	var http2 http.HTTP2Config
	if transport.HTTP2 != nil {
		http2 = *transport.HTTP2
	}
	if http2.SendPingTimeout > 0 {
		return
	}
	http2.SendPingTimeout = 15 * time.Second
	http2.PingTimeout = 10 * time.Second

	transport = cloneTransport(transport)
	transport.HTTP2 = &http2
	if original == http.DefaultTransport || transport.IdleConnTimeout == 0 {
		transport.IdleConnTimeout = idleTimeout
	}
	p.client = new(*p.client)
	p.client.Transport = transport
}

// cloneTransport returns a copy of t that shares no connections with t.
func cloneTransport(t *http.Transport) *http.Transport {
	t = t.Clone()
	t.ForceAttemptHTTP2 = true // APNs needs HTTP/2, and so do pings
	// If golang.org/x/net/http2 has configured the original, this function uses
	// the original's connections. Without it, net/http installs a new one.
	if t.TLSNextProto["h2"] != nil {
		t.TLSNextProto = nil
	}
	return t
}

// A pool holds the connections of one app. Apps cannot share a connection,
// because Apple ties it to the key of its first request. See
// needsNewConnection.
type pool struct {
	mu       sync.Mutex   // guards the fields below
	current  *http.Client // nil until a request needs it
	retiring bool         // an earlier client may still have open connections
}

// client returns the client for the app's next request. It is a copy of model.
func (p *pool) client(model *http.Client) *http.Client {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current != nil {
		return p.current
	}
	p.current = new(*model)
	if transport, ok := model.Transport.(*http.Transport); ok {
		p.current.Transport = cloneTransport(transport)
	}
	return p.current
}

// retire lets further requests use other connections than those of old. It does
// so at most once a minute, because a wrong key fails on each new connection.
// The requests in flight have that minute to end.
func (p *pool) retire(old *http.Client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.retiring || p.current != old {
		return
	}
	p.current = nil
	p.retiring = true
	time.AfterFunc(time.Minute, func() {
		old.CloseIdleConnections()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.retiring = false
	})
}
