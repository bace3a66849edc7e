package main

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushtest"
)

func TestLongHeaderEndsLogin(t *testing.T) {
	s, _ := startServer(t)
	near, far := net.Pipe()
	defer near.Close()
	go s.serve(far)
	go io.Copy(io.Discard, near)
	_, err := io.WriteString(near, `<stream:stream to="`+strings.Repeat("a", 2*maxLogin))
	assert.ErrorIs(t, err, io.ErrClosedPipe)
}

// fullListener fails until a time, as in a process without free files. It then
// accepts the connections of conns, and is closed with that channel.
type fullListener struct {
	net.Listener
	until time.Time
	conns chan net.Conn
}

func (l fullListener) Accept() (net.Conn, error) {
	if time.Now().Before(l.until) {
		return nil, errors.New("too many open files")
	}
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// Anybody can open connections until the process has no file left. A stop would
// lose all registrations and offline messages.
func TestServerOutlastsLackOfFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		near, far := net.Pipe()
		defer near.Close()
		l := fullListener{until: time.Now().Add(3 * time.Second), conns: make(chan net.Conn, 1)}
		l.conns <- far
		close(l.conns)
		s.accept(l)
		require.Empty(t, s.failed)
		assert.NoError(t, logInAs(near, "juliet", "secret", "phone"))
	})
}

func logInAs(conn net.Conn, name, password, resource string) error {
	_, err := peer.Connect(conn, peer.Login{
		Domain: pushtest.Host, User: name, Password: password, Resource: resource,
		TLS: &tls.Config{InsecureSkipVerify: true},
	})
	return err
}

// The parts of a JID can have 1,023 bytes each (RFC 7622 §3.1).
func TestLongestNamesFitIntoLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		long := strings.Repeat("a", 1023)
		s.addAccount(long, long)
		near, far := net.Pipe()
		defer near.Close()
		go s.serve(far)
		assert.NoError(t, logInAs(near, long, long, long))
	})
}

// Nested tags take the most memory. The lengths lie on both sides of the limit.
func TestStrangerHoldsLittleMemory(t *testing.T) {
	for _, tags := range []int{0, 1000, 1900, 3000, 19000} {
		synctest.Test(t, func(t *testing.T) {
			const strangers = 10
			s, _ := startServer(t)
			before := testenv.Heap()
			for range strangers {
				go io.WriteString(connectStranger(t, s), streamHeader+
					`<auth xmlns="urn:ietf:params:xml:ns:xmpp-sasl" mechanism="PLAIN">`+
					strings.Repeat("<a>", tags))
			}
			synctest.Wait()
			each := (testenv.Heap() - before) / strangers >> 10
			t.Logf("%d tags: %d kB for each connection", tags, each)
			assert.Less(t, int(each), 500)
		})
	}
}

const streamHeader = `<stream:stream xmlns="jabber:client" ` +
	`xmlns:stream="http://etherx.jabber.org/streams" to="example.com" version="1.0">`

// connectStranger returns a connection with TLS, whose input is discarded.
func connectStranger(t *testing.T, s *server) net.Conn {
	near, far := net.Pipe()
	t.Cleanup(func() { near.Close() })
	go s.serve(far)
	go io.WriteString(near, streamHeader+`<starttls xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>`)
	for r := bufio.NewReader(near); ; {
		tag, err := r.ReadString('>')
		require.NoError(t, err)
		if strings.HasPrefix(tag, "<proceed") {
			break
		}
	}
	secure := tls.Client(near, &tls.Config{InsecureSkipVerify: true})
	require.NoError(t, secure.Handshake())
	go io.Copy(io.Discard, secure)
	return secure
}

// A mellium.Session alone would let an error of any size pass.
func TestEachElementIsLimited(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		phone := logInPhone(t, s)
		returnError := func(size int) error {
			e := element.New("", "message", "type", "error")
			return phone.Send(e.Add(strings.Repeat("a", size)))
		}
		require.NoError(t, returnError(16<<20))
		require.NoError(t, returnError(16<<20))
		assert.Error(t, returnError(21<<20))
	})
}

// mellium.Read accepts this text, which has 2.5 MB when it is escaped.
func TestLargeMessageIsStored(t *testing.T) {
	s, _ := startServer(t)
	romeoWrites(t, s, "<body>"+strings.Repeat("'", 500_000)+"</body>")
	assert.NotEmpty(t, s.offline)
}
