package mellium_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/ping"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// This file tests a small server that follows the package comment, and compares
// its costs with those of a server without push.

// A relayServer passes stanzas from one client to another.
type relayServer struct {
	// way is "bare" for mellium alone, or the method of Session that writes:
	// "Send" or "Sender".
	way       string
	host      *pushhost.Host
	publisher double.Publisher
	clients   sync.Map // of *relayed, by full JID
	serving   sync.WaitGroup
}

var relayWays = []string{"bare", "Send", "Sender"}

// relayed is a client of a relay.
type relayed struct {
	*mellium.Session
	heard atomic.Int64
	phone net.Conn // the client's end of the connection
	ended chan struct{}
}

func newRelay(t testing.TB, way string) *relayServer {
	r := &relayServer{way: way}
	cfg := push.Config{Host: pushtest.Host, Store: push.NewMemoryStore(), Publisher: &r.publisher}
	var err error
	r.host, _, err = pushhost.New(cfg, push.New)
	require.NoError(t, err)
	return r
}

func (r *relayServer) close(t testing.TB) {
	for _, c := range r.clients.Range {
		c.(*relayed).phone.Close()
	}
	r.serving.Wait()
	require.NoError(t, r.host.Close(context.Background()))
}

// logIn returns a new client. Unless the relay is bare, it has enabled push.
func (r *relayServer) logIn(t testing.TB, name string) *relayed {
	conn, phone := net.Pipe()
	c := &relayed{phone: phone, ended: make(chan struct{})}
	r.serving.Go(func() { r.serve(t, c, conn) })

	const header = `<stream:stream xmlns="jabber:client" version="1.0"
		xmlns:stream="http://etherx.jabber.org/streams" to="example.com">`
	login := base64.StdEncoding.EncodeToString([]byte("\x00" + name + "\x00secret"))
	go io.WriteString(phone, header+
		`<auth xmlns="urn:ietf:params:xml:ns:xmpp-sasl" mechanism="PLAIN">`+login+`</auth>`)
	c.readUntil(t, "</success>")
	go io.WriteString(phone, header+`<iq type="set" id="1">
		<bind xmlns="urn:ietf:params:xml:ns:xmpp-bind"><resource>a</resource></bind></iq>`)
	c.readUntil(t, "</iq>")
	c.write(t, `<iq type="set" id="2">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="`+name+`"/></iq>`)
	c.readUntil(t, "</iq>")
	return c
}

func (r *relayServer) serve(t testing.TB, c *relayed, conn net.Conn) {
	defer close(c.ended)
	defer conn.Close()
	stream, addr, _, err := new(server).negotiate(conn)
	if !assert.NoError(t, err) {
		return
	}
	c.Session = &mellium.Session{Stream: stream, JID: addr}
	r.clients.Store(addr.String(), c)
	if r.way == "bare" {
		stream.Serve(r)
		return
	}
	c.Push = r.host.Open(pushhost.Client{JID: addr.String()})
	defer c.Push.Close()
	c.Received = func(pushhost.Tokens) { c.heard.Add(1) }
	if r.way == "Sender" {
		c.Sender()
	}
	c.Serve(r)
}

// HandleXMPP routes a stanza. It drops one for the server, such as an answer.
func (r *relayServer) HandleXMPP(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
	found, ok := r.clients.Load(attr(*start, "to"))
	if !ok {
		return nil
	}
	to := found.(*relayed)
	if r.way == "bare" {
		return to.Stream.Send(context.Background(), xmlstream.Wrap(xmlstream.Inner(t), *start))
	}
	e, err := mellium.Read(t, start)
	if err != nil {
		return err
	}
	if start.Name.Local == "message" {
		r.host.Message(jid.MustParse(attr(*start, "from")).Bare().String(), "", e)
		e = mellium.AddStanzaID(e, to.JID, "")
		r.host.Message(to.JID.Bare().String(), "", e)
	}
	if r.way == "Sender" {
		return to.Sender().Send(context.Background(), e.TokenReader())
	}
	return to.Send(e.TokenReader())
}

// ping is the code of "Ping the clients".
func (c *relayed) ping() {
	before := c.heard.Load()
	iq := stanza.IQ{Type: stanza.GetIQ, ID: rand.Text(), To: c.JID}
	c.Send(ping.IQ{IQ: iq}.TokenReader())
	time.AfterFunc(30*time.Second, func() {
		if c.heard.Load() == before {
			c.Stream.Conn().SetDeadline(time.Now())
		}
	})
}

func (c *relayed) hasEnded() bool {
	synctest.Wait()
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

// write sends text as the client.
func (c *relayed) write(t testing.TB, text string) {
	if _, err := io.WriteString(c.phone, text); err != nil {
		t.Fatal(err)
	}
}

// readUntil reads as the client, until the text ends with end.
func (c *relayed) readUntil(t testing.TB, end string) {
	text := make([]byte, 0, 2048)
	for !bytes.HasSuffix(text, []byte(end)) {
		n, err := c.phone.Read(text[len(text):cap(text)])
		if err != nil || n == 0 {
			t.Fatalf("%v after %s", err, text)
		}
		text = text[:len(text)+n]
	}
}

const pingAnswer = `<iq type="result" id="p"/>`

func chatTo(c *relayed, id int) string {
	return fmt.Sprintf(`<message to="%s" id="m%d" type="chat"><body>Hi</body></message>`, c.JID, id)
}

// Juliet's phone stops reading, so that even the first write to it hangs.
func TestHangingClientBlocksNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t, "Send")
		defer r.close(t)
		juliet := r.logIn(t, "juliet")
		romeo := r.logIn(t, "romeo")
		nurse := r.logIn(t, "nurse")

		began := time.Now()
		for i := range 100 {
			romeo.write(t, chatTo(juliet, i))
		}
		juliet.ping()
		romeo.write(t, chatTo(nurse, 100))
		nurse.readUntil(t, "</message>")
		nurse.write(t, pingAnswer)
		assert.Zero(t, time.Since(began))

		time.Sleep(29 * time.Second)
		assert.False(t, juliet.hasEnded())
		time.Sleep(time.Second + 5*time.Second) // Serve can wait for its last write
		assert.True(t, juliet.hasEnded())
		time.Sleep(time.Minute)
		assert.Len(t, r.publisher.Published(), 1)
	})
}

// The second ping is still unanswered when the time of the first one is over.
func TestPingsCanOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelay(t, "Send")
		defer r.close(t)
		juliet := r.logIn(t, "juliet")
		for range 5 {
			juliet.ping()
			juliet.readUntil(t, "</iq>")
			time.Sleep(20 * time.Second)
			juliet.write(t, pingAnswer)
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		assert.False(t, juliet.hasEnded())
	})
}

// BenchmarkConnection reports the heap and the stacks of an idle connection
// without TLS. Its client has sent a message to itself, and answered a ping.
//
// The way Send needs less in all than mellium alone. Its goroutine waits in
// Session.Serve, where the runtime shrinks its stack to 8 kB. In mellium's own
// Serve, the stack stays at 16 kB.
func BenchmarkConnection(b *testing.B) {
	const clients = 1000
	inUse := func() (m runtime.MemStats) {
		for range 4 { // each run can halve a stack, and the second empties the pools
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return m
	}
	for _, way := range relayWays {
		b.Run(way, func(b *testing.B) {
			for b.Loop() {
				r := newRelay(b, way)
				before := inUse()
				for i := range clients {
					c := r.logIn(b, fmt.Sprint("user", i))
					c.write(b, chatTo(c, i))
					c.readUntil(b, "</message>")
					c.write(b, pingAnswer)
				}
				after := inUse()
				b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/clients/1000, "heap-kB")
				b.ReportMetric(float64(after.StackInuse-before.StackInuse)/clients/1000, "stack-kB")
				r.close(b)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// BenchmarkRelay passes one stanza at a time from Romeo to Juliet. It includes
// the time of both clients, which parse nothing.
func BenchmarkRelay(b *testing.B) {
	for _, s := range []struct{ name, text string }{
		{"message", `<message to="%s" id="%d" type="chat"><body>Wherefore art thou?</body>` +
			`<active xmlns="http://jabber.org/protocol/chatstates"/></message>`},
		{"presence", `<presence to="%s" id="%d"><show>away</show></presence>`},
		// mellium alone would answer a request itself.
		{"iq", `<iq to="%s" id="%d" type="result"><query xmlns="jabber:iq:version">` +
			`<name>app</name></query></iq>`},
	} {
		for _, way := range relayWays {
			b.Run(s.name+"/"+way, func(b *testing.B) {
				r := newRelay(b, way)
				defer r.close(b)
				juliet := r.logIn(b, "juliet")
				romeo := r.logIn(b, "romeo")
				b.ReportAllocs()
				for i := 0; b.Loop(); i++ {
					romeo.write(b, fmt.Sprintf(s.text, juliet.JID, i))
					juliet.readUntil(b, "</"+s.name+">")
					if i%100 == 0 {
						juliet.write(b, pingAnswer)
					}
				}
			})
		}
	}
}
