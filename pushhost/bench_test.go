package pushhost_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

var benchMessage = []byte(
	`<message type="chat" from="romeo@example.net/orchard" to="juliet@example.com" id="m1">` +
		`<body>Wherefore art thou?</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`)

// connected returns a connected session with stream management and push.
func connected(tb testing.TB) (*pushhost.Host, *pushhost.Session) {
	accept := push.PublisherFunc(func(context.Context, *push.Notification) error { return nil })
	host, _, err := pushhost.New(push.Config{
		Host:      "example.com",
		Store:     push.NewMemoryStore(),
		Publisher: accept,
	}, push.New)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, host.Close(context.Background())) })
	s := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
	s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	require.NotNil(tb, s.FromClient(pushhost.XML(
		`<iq type="set" id="1">`+
			`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`)))
	return host, s
}

// BenchmarkToClient measures a message to a connected client, which
// acknowledges after some number of messages.
func BenchmarkToClient(b *testing.B) {
	for _, batch := range []int{30, 1} {
		b.Run(fmt.Sprint("acknowledged=", batch), func(b *testing.B) {
			_, s := connected(b)
			b.ReportAllocs()
			var ack []byte
			for h := 1; b.Loop(); h++ {
				s.ToClient(pushhost.XML(benchMessage))
				if h%batch == 0 {
					ack = fmt.Appendf(ack[:0], `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, uint32(h))
					s.FromClient(pushhost.XML(ack))
				}
			}
		})
	}
}

// BenchmarkMessage measures an archived message for a connected client until
// the Engine has decided it. Each message has a new ID.
func BenchmarkMessage(b *testing.B) {
	host, _ := connected(b)
	ids, messages := archived(1 << 16)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		host.Message("juliet@example.com", ids[i%len(ids)], messages[i%len(ids)])
		_ = host.Wait(context.Background(), "juliet@example.com")
	}
}

// archived returns n different messages and their IDs.
func archived(n int) (ids []string, messages []pushhost.XML) {
	for i := range n {
		ids = append(ids, fmt.Sprint("a", i))
		messages = append(messages, bytes.Replace(benchMessage, []byte("a1"), []byte(ids[i]), 1))
	}
	return ids, messages
}

// BenchmarkDelivery adds ToClient and the client's acknowledgement.
func BenchmarkDelivery(b *testing.B) {
	host, s := connected(b)
	ids, messages := archived(1 << 16)
	b.ReportAllocs()
	var ack []byte
	for i := 0; b.Loop(); i++ {
		host.Message("juliet@example.com", ids[i%len(ids)], messages[i%len(ids)])
		s.ToClient(messages[i%len(ids)])
		ack = fmt.Appendf(ack[:0], `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, uint32(i+1))
		s.FromClient(pushhost.XML(ack))
	}
}

// roomContents are the contents of the messages in the benchmarks of rooms.
var roomContents = []struct{ name, xml string }{
	{"text", `<body>But soft, what light through yonder window breaks?</body>`},
	{"5kB", omemoContent(5_000)},
	{"50kB", omemoContent(50_000)},
}

// omemoContent returns encrypted content of about the given size. As in a real
// room, most of it consists of the keys for the members' devices.
func omemoContent(size int) string {
	random := rand.NewChaCha8([32]byte{})
	noise := func(n int) string {
		data := make([]byte, n)
		_, _ = random.Read(data) // never fails
		return base64.StdEncoding.EncodeToString(data)
	}
	var b strings.Builder
	b.WriteString(`<encrypted xmlns="eu.siacs.conversations.axolotl"><header sid="27183">`)
	for b.Len() < size-500 {
		fmt.Fprintf(&b, `<key rid="%d">%s</key>`, uint32(random.Uint64()), noise(99))
	}
	fmt.Fprintf(&b, `<iv>%s</iv></header><payload>%s</payload></encrypted>`, noise(12), noise(60))
	b.WriteString(`<body>This message is encrypted.</body><store xmlns="urn:xmpp:hints"/>`)
	return b.String()
}

// numberedLine returns the room's message number n, with the room's ID.
func numberedLine(n int, to, content string) pushhost.XML {
	return el(`<message type="groupchat" from="%[1]s/romeo" to="%[2]s" id="m%[3]d">%[4]s`+
		`<origin-id xmlns="urn:xmpp:sid:0" id="m%[3]d"/>`+
		`<stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="r%[3]d"/></message>`,
		room, to, n, content)
}

// An occupantClient is a connected client in the room.
type occupantClient struct {
	*pushhost.Session
	handled uint32
}

func newOccupantClient(s *pushhost.Session, nick string) *occupantClient {
	c := &occupantClient{Session: s}
	c.FromClient(el(`<presence to="%s/%s"><x xmlns="http://jabber.org/protocol/muc"/></presence>`,
		room, nick))
	c.receive(el(`<presence from="%s/%s"><x xmlns="http://jabber.org/protocol/muc#user">`+
		`<status code="110"/></x></presence>`, room, nick))
	c.receive(el(`<message type="groupchat" from="%s"><subject/></message>`, room))
	return c
}

// receive sends a stanza to the client, which acknowledges it.
func (c *occupantClient) receive(e pushhost.Element) {
	c.ToClient(e)
	c.handled++
	c.FromClient(ack(c.handled))
}

// decodingTime returns how long encoding/xml takes to read a stanza's tokens.
func decodingTime(stanza []byte) time.Duration {
	began := time.Now()
	d := xml.NewDecoder(bytes.NewReader(stanza))
	for {
		if _, err := d.Token(); err != nil {
			return time.Since(began)
		}
	}
}

// BenchmarkRemoteRoom measures a message of another server's room, from
// AddStanzaID to the acknowledgement. The metric xml-passes is that time
// divided by the time that encoding/xml takes for the same message. Run it with
// -cpu 1, so that the work of all goroutines counts.
func BenchmarkRemoteRoom(b *testing.B) {
	for _, content := range roomContents {
		b.Run(content.name, func(b *testing.B) {
			host, s := connected(b)
			phone := newOccupantClient(s, "juliet")
			var delivering, decoding time.Duration
			// The two measurements alternate, so that other load slows both.
			batch := make([]pushhost.XML, 50)
			n := 0
			for b.Loop() {
				for i := range batch {
					n++
					batch[i] = numberedLine(n, juliet+"/phone", content.xml)
					decoding += decodingTime(batch[i])
				}
				began := time.Now()
				for _, message := range batch {
					message = pushhost.AddStanzaID(message, juliet, "")
					host.Message(juliet, "", message)
					phone.receive(message)
				}
				require.NoError(b, host.Wait(b.Context(), juliet))
				delivering += time.Since(began)
			}
			b.ReportMetric(0, "ns/op") // hides the time of a whole batch
			b.ReportMetric(float64(delivering)/float64(n), "ns/message")
			b.ReportMetric(float64(delivering)/float64(decoding), "xml-passes")
		})
	}
}

// A roomMember is an account that gets a copy of each message of the room.
type roomMember struct {
	account string
	client  *occupantClient // nil if no client is in the room
}

// addRoomMembers returns n members. A quarter of them have a client in the
// room. A tenth have enabled push, and half of those have then logged out.
func addRoomMembers(host *pushhost.Host, n int) []roomMember {
	members := make([]roomMember, n)
	for i := range members {
		m := &members[i]
		nick := fmt.Sprint("u", i)
		m.account = nick + "@example.com"
		s := host.Open(pushhost.Client{JID: m.account + "/app"})
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		if i%10 == 0 {
			s.FromClient(enable(nick))
		}
		if i%4 == 0 {
			m.client = newOccupantClient(s, nick)
		} else {
			s.Close()
		}
	}
	return members
}

// A memberCopy is a copy of a message that was read once for all members.
type memberCopy struct {
	pushhost.XML
	stanza push.Stanza
}

func (c *memberCopy) Stanza(string) push.Stanza { return c.stanza }

// BenchmarkLargeRoom measures a message of a local room for each of its 1,000
// members. The server passes each copy as XML, or it calls Read once and passes
// Parsed copies. Both times include writing the text of each copy. Run it with
// -cpu 1, so that the work of all goroutines counts.
func BenchmarkLargeRoom(b *testing.B) {
	for _, content := range roomContents {
		b.Run(content.name+"/XML", func(b *testing.B) { benchLargeRoom(b, content.xml, false) })
		b.Run(content.name+"/Parsed", func(b *testing.B) { benchLargeRoom(b, content.xml, true) })
	}
}

func benchLargeRoom(b *testing.B, content string, readsOnce bool) {
	host, _ := connected(b)
	members := addRoomMembers(host, 1000)
	for n := 0; b.Loop(); n++ {
		var st push.Stanza
		if readsOnce {
			st = pushhost.Read(juliet, numberedLine(n, juliet, content))
		}
		copyFor := func(to string) pushhost.Element {
			text := numberedLine(n, to, content)
			if !readsOnce {
				return text
			}
			st.To = to
			return &memberCopy{XML: text, stanza: st}
		}
		for _, m := range members {
			if m.client != nil {
				e := copyFor(m.account + "/app")
				host.Message(m.account, "", e)
				m.client.receive(e)
			}
			host.Message(m.account, "", copyFor(m.account))
		}
		for _, m := range members {
			require.NoError(b, host.Wait(b.Context(), m.account))
		}
	}
	b.ReportMetric(float64(b.Elapsed())/float64(b.N*len(members)), "ns/member")
}

func TestMessageAllocations(t *testing.T) {
	host, _ := connected(t)
	ids, messages := archived(1001)
	i := 0
	require.LessOrEqual(t, testing.AllocsPerRun(1000, func() {
		host.Message("juliet@example.com", ids[i], messages[i])
		i++
	}), 10.0)
}

func TestToClientAllocatesOnce(t *testing.T) {
	_, s := connected(t)
	require.LessOrEqual(t, testing.AllocsPerRun(5000, func() {
		s.ToClient(pushhost.XML(benchMessage))
	}), 1.0)
}

func TestSleepingSessionIsSmall(t *testing.T) {
	require.LessOrEqual(t, int(reflect.TypeFor[pushhost.Session]().Size()), 144)
	synctest.Test(t, func(t *testing.T) {
		host, s := connected(t)
		s.Disconnected()
		require.False(t, s.HasExtras())
		host.Message("juliet@example.com", "a1", pushhost.XML(benchMessage))
		s.ToClient(pushhost.XML(benchMessage))
		time.Sleep(time.Minute)
		require.False(t, s.HasExtras())
	})
}
