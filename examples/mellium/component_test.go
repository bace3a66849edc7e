package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushtest"
)

// TestMelliumExample in package pushlink restarts a real Prosody.

// A neighbour is the server at which the component logs in.
type neighbour struct {
	isDown  atomic.Bool
	stanzas atomic.Int32  // it answers none of them
	conns   chan net.Conn // receives its end of each connection
}

// withNeighbour runs a test of a component, and returns the log.
func withNeighbour(t *testing.T, test func(*testing.T, *server, *neighbour)) string {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) {
		n := &neighbour{conns: make(chan net.Conn, 1)}
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		s.addAccount("juliet", "secret")
		s.dialVia = func(context.Context) (net.Conn, error) {
			if n.isDown.Load() {
				return nil, errors.New("connection refused")
			}
			near, far := net.Pipe()
			go otherServer(t, far, func([]byte) [][]byte {
				n.stanzas.Add(1)
				return nil
			})
			n.conns <- far
			return near, nil
		}
		conn, _ := s.dialVia(t.Context())
		require.NoError(t, s.startComponent(conn, push.Policy{}, "secret"))
		defer time.Sleep(time.Second) // an abandoned publish lingers briefly
		defer s.close(t.Context())
		test(t, s, n)
	})
	return logged.String()
}

func TestLongOutageLogsLittle(t *testing.T) {
	logged := withNeighbour(t, func(t *testing.T, _ *server, n *neighbour) {
		for range 2 {
			n.isDown.Store(true)
			(<-n.conns).Close()
			time.Sleep(time.Hour)
			n.isDown.Store(false)
			time.Sleep(2 * loginPause)
			require.Len(t, n.conns, 1)
			time.Sleep(stableAfter)
		}
	})
	assert.Equal(t, 2*12, strings.Count(logged, "has no stream"))
	assert.Equal(t, 2, strings.Count(logged, "connected again"))
}

func TestForgedStreamErrorsStopNothing(t *testing.T) {
	const forged = `<message from="tybalt@example.net" to="juliet@example.com">` +
		`<s:error><conflict xmlns="` + stream.NSError + `"/></s:error></message>`
	logged := withNeighbour(t, func(t *testing.T, s *server, n *neighbour) {
		for range 100 {
			io.WriteString(<-n.conns, forged)
			time.Sleep(2 * loginPause)
			require.Len(t, n.conns, 1)
		}
		assert.Empty(t, s.failed)
	})
	assert.Equal(t, 7, strings.Count(logged, "conflict"))
}

func TestPublishDoesNotWaitOnEndedStream(t *testing.T) {
	withNeighbour(t, func(t *testing.T, s *server, n *neighbour) {
		logInPhone(t, s).Close()
		synctest.Wait()
		romeoWrites(t, s, `<body>Hi</body>`)
		time.Sleep(time.Second)
		require.EqualValues(t, 1, n.stanzas.Load())
		(<-n.conns).Close()
		time.Sleep(10 * time.Second)
		assert.EqualValues(t, 2, n.stanzas.Load())
	})
}

func TestNewSecretIsLoggedAtOnce(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	var outage outageLog
	for range 600 {
		outage.failed(io.EOF)
	}
	for range 10 {
		outage.failed(stream.NotAuthorized)
	}
	assert.Equal(t, 1, strings.Count(logged.String(), "not-authorized"))
}
