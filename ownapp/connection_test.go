package ownapp

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

// A network connects a transport to a server in memory. It is the server's
// net.Listener.
type network struct {
	incoming chan net.Conn
	closing  sync.Once
	refuses  atomic.Bool
	dials    atomic.Int32
	dead     atomic.Int32 // connections up to this number lose their data
}

func (n *network) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }

func (n *network) Close() error {
	n.closing.Do(func() { close(n.incoming) })
	return nil
}

func (n *network) Accept() (net.Conn, error) {
	conn, ok := <-n.incoming
	if !ok {
		return nil, net.ErrClosed
	}
	return conn, nil
}

func (n *network) dial(context.Context, string, string) (net.Conn, error) {
	if n.refuses.Load() {
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	n.incoming <- server
	return lossyConn{Conn: client, network: n, number: n.dials.Add(1)}, nil
}

type lossyConn struct {
	net.Conn
	network *network
	number  int32
}

func (c lossyConn) Write(data []byte) (int, error) {
	if c.number <= c.network.dead.Load() {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

// overHTTP2 puts a network between the publisher and the stand-in for APNs. It
// runs a test with a plain client, and with one that has its own transport.
func overHTTP2(t *testing.T, test func(*testing.T, *world, *network)) {
	usual := http.DefaultTransport.(*http.Transport)
	defer func() { http.DefaultTransport = usual }()
	for _, isPlain := range []bool{true, false} {
		with(t, iPhone, func(t *testing.T, w *world) {
			n := &network{incoming: make(chan net.Conn)}
			serve := func(out http.ResponseWriter, r *http.Request) {
				response, err := w.vendors.RoundTrip(r)
				if err != nil {
					panic(http.ErrAbortHandler)
				}
				out.WriteHeader(response.StatusCode)
			}
			vendor := &httptest.Server{Listener: n, EnableHTTP2: true}
			vendor.Config = &http.Server{Handler: http.HandlerFunc(serve)}
			vendor.StartTLS()
			defer vendor.Close()
			defer n.refuses.Store(true)

			transport := usual.Clone()
			transport.DialContext = n.dial
			transport.TLSClientConfig = vendor.Client().Transport.(*http.Transport).TLSClientConfig
			client := &http.Client{}
			if isPlain {
				http.DefaultTransport = transport
			} else {
				transport.IdleConnTimeout = time.Hour
				client.Transport = transport
			}
			before := *client
			timeout := transport.IdleConnTimeout
			w.publisher.client = client
			w.publisher.apps[serviceAPNs].URL = vendor.URL
			w.publisher.addPings()
			assert.Equal(t, before, *client, "the program may use its client elsewhere")
			assert.Equal(t, timeout, transport.IdleConnTimeout, "and its transport too")
			test(t, w, n)
		})
	}
}

func TestDeadConnectionIsReplaced(t *testing.T) {
	for _, content := range []string{textHi, callPropose} {
		overHTTP2(t, func(t *testing.T, w *world, n *network) {
			w.receive(nurse, textHi)
			w.one(time.Second)
			n.dead.Store(n.dials.Load())
			w.receive(romeo, content)
			w.one(45 * time.Second)
		})
	}
}

func TestIdleConnectionIsKept(t *testing.T) {
	overHTTP2(t, func(t *testing.T, w *world, n *network) {
		for range 12 {
			w.receive(romeo, textHi)
			w.one(5 * time.Minute)
		}
		assert.EqualValues(t, 1, n.dials.Load())
	})
}

func TestIdleTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		client *http.Client
		want   time.Duration
	}{
		"no client":    {nil, 6 * time.Minute},
		"plain client": {&http.Client{}, 6 * time.Minute},
		"no timeout":   {&http.Client{Transport: &http.Transport{}}, 6 * time.Minute},
		"own timeout": {
			&http.Client{Transport: &http.Transport{IdleConnTimeout: time.Minute}}, time.Minute,
		},
	} {
		p := newPublisher(Config{Client: c.client}, nil)
		assert.Equal(t, c.want, p.client.Transport.(*http.Transport).IdleConnTimeout, name)
	}
}

func TestOnlyUnsentRequestIsNotReached(t *testing.T) {
	overHTTP2(t, func(t *testing.T, w *world, n *network) {
		wake := &push.Notification{Key: iPhone}
		n.refuses.Store(true)
		err := w.publisher.Publish(t.Context(), wake)
		assert.ErrorIs(t, err, push.ErrNotReached)
		assert.EqualError(t, err, "not reached: connection refused")

		n.refuses.Store(false)
		w.failAll(io.EOF)
		err = w.publisher.Publish(t.Context(), wake)
		assert.Error(t, err)
		assert.NotErrorIs(t, err, push.ErrNotReached)
	})
}
