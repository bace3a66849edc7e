package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushtest"
)

// TestIntegration runs in virtual time. Package pushhost must log no hint
// meanwhile. TestMelliumExample in package pushlink runs the command itself,
// with -s2s and with -via.
func TestIntegration(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) { integration(t, true, net.Pipe) })
	assert.NotContains(t, logged.String(), "pushhost:")
}

func integration(t *testing.T, virtualTime bool, pipe func() (near, far net.Conn)) {
	pushtest.Integration(t, func(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
		link, far := pipe()
		go otherServer(t, far, service)
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		require.NoError(t, s.startComponent(link, push.Policy{}, "secret"))
		t.Cleanup(func() {
			s.close(t.Context())
			link.Close()
		})
		return pushtest.Clients(t, pushtest.ClientConfig{
			Dial: func() (net.Conn, error) {
				near, far := pipe()
				go s.serve(far)
				return near, nil
			},
			AddAccount: func(name, password string) error {
				s.addAccount(name, password)
				return nil
			},
			Route:       func(stanza []byte) { far.Write(stanza) },
			VirtualTime: virtualTime,
			FailOnHints: true,
		})
	})
}

// TestIntegrationOverTCP runs in real time.
func TestIntegrationOverTCP(t *testing.T) {
	if os.Getenv("PUSH_TEST_FULL") != "1" {
		t.Skip("set PUSH_TEST_FULL=1")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	integration(t, false, func() (near, far net.Conn) {
		near, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		far, err = l.Accept()
		require.NoError(t, err)
		return near, far
	})
}

func TestMissingFlags(t *testing.T) {
	assert.ErrorContains(t, run(t.Context(), options{via: "localhost:5347"}), "-secret-file")
	assert.ErrorContains(t, run(t.Context(), options{domain: "example.com"}), "-user-file")
}

// A stop can take a minute, so the program says that it has begun.
func TestStopIsAnnounced(t *testing.T) {
	c := issue(t, nil, time.Hour)
	assert.Contains(t, logOfStart(t, c.cert, c.key), "stopping")
}

// If this request fails, Fluux sends no presence, and so gets no messages.
func TestRosterIsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		query := element.New("jabber:iq:roster", "query")
		reply, err := logInPhone(t, s).Request(t.Context(), "get", "", query)
		require.NoError(t, err)
		assert.NotNil(t, reply.Child("jabber:iq:roster", "query"))
		assert.Nil(t, reply.Find("item"))
	})
}

// The other server accepts the connection of -via, and then says nothing.
func TestSignalEndsLogin(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer other.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		conn, err := other.Accept()
		if assert.NoError(t, err) {
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			conn.Read(make([]byte, 1))
			cancel()
			_, err = io.Copy(io.Discard, conn)
			assert.NotErrorIs(t, err, os.ErrDeadlineExceeded)
		}
	}()
	s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
	err = connect(ctx, s, options{via: other.Addr().String(), secretFile: written(t, "secret")})
	assert.ErrorIs(t, err, context.Canceled)
}

// startServer returns a server with Juliet's account, and its Publisher.
func startServer(t *testing.T) (*server, *double.Publisher) {
	s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
	s.addAccount("juliet", "secret")
	publisher := new(double.Publisher)
	require.NoError(t, s.startPush(publisher, push.Policy{}))
	t.Cleanup(func() { assert.NoError(t, s.close(context.Background())) })
	return s, publisher
}

// logInPhone returns Juliet's phone, which has enabled push.
func logInPhone(t *testing.T, s *server) *peer.Client {
	near, far := net.Pipe()
	t.Cleanup(func() { near.Close() })
	go s.serve(far)
	phone, err := peer.Connect(near, peer.Login{
		Domain: pushtest.Host, User: "juliet", Password: "secret", Resource: "phone",
		TLS: &tls.Config{InsecureSkipVerify: true}, Answers: true,
	})
	require.NoError(t, err)
	require.NoError(t, phone.EnablePush(t.Context(), pushtest.Service, "n", ""))
	require.NoError(t, phone.Available())
	synctest.Wait()
	return phone
}

// romeoWrites passes a message to the handler of the component's stream.
func romeoWrites(t *testing.T, s *server, payload string) {
	d := xml.NewDecoder(strings.NewReader(`<message xmlns="jabber:client" type="chat"
		from="romeo@example.net" to="juliet@example.com">` + payload + `</message>`))
	token, _ := d.Token()
	start := token.(xml.StartElement)
	rest := struct {
		xml.TokenReader
		xmlstream.Encoder
	}{TokenReader: d}
	require.NoError(t, s.handleRemote(rest, &start))
}

func TestHangingPhoneRings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, publisher := startServer(t)
		phone := logInPhone(t, s)
		romeoWrites(t, s, `<body>Hi</body>`)
		time.Sleep(time.Hour)
		synctest.Wait() // a ping is due now, and its answer would confirm the next message
		assert.Empty(t, publisher.Published(), "while the phone answers")
		phone.Abandon()
		romeoWrites(t, s, `<body>Hi</body>`)
		time.Sleep(2 * time.Minute)
		assert.Len(t, publisher.Published(), 1)
	})
}

// The phone has not come to the pings yet, but sends other stanzas.
func TestSlowPhoneStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		phone := logInPhone(t, s)
		phone.Deaf()
		for range 30 {
			time.Sleep(20 * time.Second)
			require.NoError(t, phone.Available())
		}
	})
}

// A Sender would double the memory of a connection. It shows as a goroutine.
func TestPingsNeedNoSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		logInPhone(t, s)
		before := runtime.NumGoroutine()
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.Len(t, s.sessions, 1)
		assert.LessOrEqual(t, runtime.NumGoroutine(), before)
	})
}

// For an error without content, mellium's mux would end the stream.
func TestRefusedPingIsAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		require.NoError(t, logInPhone(t, s).Send(element.New("", "iq", "type", "error", "id", "1")))
		synctest.Wait()
		assert.Len(t, s.sessions, 1)
	})
}

const typingNotice = `<composing xmlns="http://jabber.org/protocol/chatstates"/>`

func TestTypingDisplacesNoText(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		romeoWrites(t, s, `<body>Hi</body>`)
		for range maxOffline {
			romeoWrites(t, s, typingNotice+`<thread>1</thread><no-store xmlns="urn:xmpp:hints"/>`)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.NoError(t, logInPhone(t, s).Body(ctx, "Hi"))
	})
}

// Even a full storage takes each message that is more than a chat state.
func TestOtherMessagesAreStored(t *testing.T) {
	for name, payload := range map[string]string{
		"received":  `<received xmlns="urn:xmpp:receipts" id="1"/>`,
		"displayed": `<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>`,
		"encrypted": `<encrypted xmlns="urn:xmpp:omemo:2"><header sid="1"/></encrypted>`,
		"propose":   `<propose xmlns="urn:xmpp:jingle-message:0" id="c"/>`,
		"move":      typingNotice + `<move xmlns="urn:example:chess"/>`,
		"no-store":  typingNotice + `<body>Hi</body><no-store xmlns="urn:xmpp:hints"/>`,
	} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := startServer(t)
			for range maxOffline {
				romeoWrites(t, s, `<body>Hi</body>`)
			}
			romeoWrites(t, s, payload)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			hasPayload := func(e *element.Element) bool { return e.Find(name) != nil }
			_, err := logInPhone(t, s).Receive(ctx, hasPayload)
			assert.NoError(t, err, name)
		})
	}
}

// Only the phone is in a group, and loses its connection. The server must
// report the room's copies. After an error, the room would remove the phone.
func TestGroupRingsAfterSessionEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link, far := net.Pipe()
		defer link.Close()
		var publishes atomic.Int32
		go otherServer(t, far, func(text []byte) [][]byte {
			st, _ := push.ParseStanza("", text)
			assert.Equal(t, pushtest.Service, st.To)
			publishes.Add(1)
			const result = `<iq type="result" from=%q to="example.com" id=%q/>`
			return [][]byte{fmt.Appendf(nil, result, st.To, st.MessageID)}
		})
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		s.addAccount("juliet", "secret")
		require.NoError(t, s.startComponent(link, push.Policy{}, "secret"))
		defer s.close(t.Context())

		phone := logInPhone(t, s)
		fmt.Fprintf(far, `<presence from="room@example.net/juliet" to=%q>
			<x xmlns="http://jabber.org/protocol/muc#user">
			<item affiliation="member"/><status code="110"/></x></presence>`, phone.JID)
		synctest.Wait()
		phone.Drop()
		const line = `<message type="groupchat" from="room@example.net/nurse" to=%q>%s</message>`
		for _, payload := range []string{`<body>Dinner</body>`, typingNotice, `<body>Now</body>`} {
			time.Sleep(time.Hour)
			fmt.Fprintf(far, line, phone.JID, payload)
		}
		time.Sleep(time.Minute)
		assert.EqualValues(t, 2, publishes.Load())
	})
}

func TestBadStanzaKeepsTheComponent(t *testing.T) {
	s, _ := startServer(t)
	romeoWrites(t, s, `<body a="" a=""/>`)
	romeoWrites(t, s, strings.Repeat("x", push.MaxStanzaBytes))
}

// The request has 20 kB, and would have 580 kB on the component's stream.
func TestGrownStanzaKeepsTheComponent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link, far := net.Pipe()
		defer link.Close()
		go otherServer(t, far, func(stanza []byte) [][]byte {
			assert.Less(t, len(stanza), 512<<10)
			return nil
		})
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		s.addAccount("juliet", "secret")
		require.NoError(t, s.startComponent(link, push.Policy{}, "secret"))
		defer s.close(t.Context())

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		payload := `<x xmlns="` + strings.Repeat("n", 100) + `">` +
			strings.Repeat("<a/>", 5000) + `</x>`
		request := `<iq type="get" id="1" to="example.net">` + payload + `</iq>`
		reply, err := logInPhone(t, s).Ask(ctx, request)
		require.NoError(t, err)
		assert.NotNil(t, reply.Find("policy-violation"))
	})
}

// The request has 300 kB, and hardly grows.
func TestLargeStanzaReachesTheComponent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link, far := net.Pipe()
		defer link.Close()
		arrived := make(chan bool, 1)
		go otherServer(t, far, func([]byte) [][]byte {
			arrived <- true
			return nil
		})
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		s.addAccount("juliet", "secret")
		require.NoError(t, s.startComponent(link, push.Policy{}, "secret"))
		defer s.close(t.Context())

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		entries := strings.Repeat(`<entry xmlns="http://www.w3.org/2005/Atom"></entry>`, 6000)
		request := `<iq type="set" id="1" to="example.net"><x xmlns="x">` + entries + `</x></iq>`
		logInPhone(t, s).Ask(ctx, request) // the other server does not reply
		assert.Len(t, arrived, 1)
	})
}

// TestSlixmpp runs a client that answers pings, and one that refuses them.
func TestSlixmpp(t *testing.T) {
	testenv.Long(t)
	hasSlixmpp := func(python string) bool {
		return exec.Command(python, "-c", "import slixmpp").Run() == nil
	}
	pythons := []string{"/usr/bin/python3", "python3"}
	i := slices.IndexFunc(pythons, hasSlixmpp)
	if i < 0 {
		testenv.Missing(t, "no slixmpp; install python3-slixmpp")
	}
	s, _ := startServer(t)
	s.pingEvery = 20 * time.Millisecond
	clients, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer clients.Close()
	go s.accept(clients)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	port := strconv.Itoa(clients.Addr().(*net.TCPAddr).Port)
	cmd := exec.CommandContext(ctx, pythons[i], "testdata/replace.py", port)
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	require.NoError(t, err)
	assert.Equal(t, strings.Repeat("3 pings, then conflict\n", 10), string(output))
}

func TestSilentClientIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(jid.MustParse(pushtest.Host), double.Certificate())
		_, conn := net.Pipe()
		start := time.Now()
		assert.ErrorIs(t, s.serve(conn), os.ErrDeadlineExceeded)
		assert.Equal(t, time.Minute, time.Since(start))
	})
}

// otherServer accepts the component, and passes its stanzas to service. Like
// Prosody, it refuses stanzas in the namespace of clients.
func otherServer(t testing.TB, conn net.Conn, service func([]byte) [][]byte) {
	defer conn.Close()
	var text bytes.Buffer
	d := xml.NewDecoder(io.TeeReader(conn, &text))
	d.Token()
	fmt.Fprint(conn,
		`<s:stream xmlns:s="http://etherx.jabber.org/streams" xmlns="jabber:component:accept" id="1">`)
	d.Decode(new(struct{}))
	fmt.Fprint(conn, `<handshake/>`)
	var stanza struct{ XMLName xml.Name }
	for start := d.InputOffset(); d.Decode(&stanza) == nil; start = d.InputOffset() {
		assert.Equal(t, component.NSAccept, stanza.XMLName.Space)
		for _, reply := range service(text.Bytes()[start:d.InputOffset()]) {
			conn.Write(reply)
		}
	}
}
