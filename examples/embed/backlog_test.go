package main

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/examples/embed/site"
	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// BenchmarkAcknowledge confirms 100 messages with the size of those of OMEMO,
// while others still wait. The server does that under its only lock. On an AMD
// EPYC, it takes 4 to 5 ms with either backlog.
func BenchmarkAcknowledge(b *testing.B) {
	message := fmt.Appendf(nil, `<message from="romeo@example.net" to=%q><body>%s</body></message>`,
		juliet, strings.Repeat("a", 1900))
	for _, waiting := range []int{500, 5000} {
		b.Run(fmt.Sprint("waiting=", waiting), func(b *testing.B) {
			db, err := site.OpenDatabase(b.TempDir())
			require.NoError(b, err)
			defer db.Close()
			archived := 0
			archive := func(n int) (queue xmpp.Queue) {
				for range n {
					archived++
					id := fmt.Sprintf("%026d", archived)
					withID := pushhost.AddStanzaID(message, juliet, id)
					require.NoError(b, db.Archive(juliet, id, withID))
					queue.Add(withID)
				}
				return queue
			}
			archive(waiting - 100)
			for b.Loop() {
				b.StopTimer()
				queue := archive(100)
				b.StartTimer()
				db.Confirm(juliet, queue.Remove(100))
			}
		})
	}
}

func TestOnlyReceivedMessagesStopWaiting(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.connect("juliet", "phone").Close()
		s.romeoCounts(3)
		phone := s.connect("juliet", "phone")
		require.Equal(t, []string{"0"}, s.fetch(phone, juliet, paging(`<max>1</max>`)).texts)
		phone.Deaf()
		id := s.fetch(phone, juliet, paging(`<max>1</max><before/>`)).last
		phone.Drop()

		forged := `<result xmlns="urn:xmpp:mam:2" id="` + id + `"/>` +
			`<stanza-id xmlns="urn:xmpp:sid:0" by="example.net" id="` + id + `"/>`
		s.write(s.connect("nurse", "laptop"), `<message to="nurse@`+domain+`">`+
			`<no-store xmlns="urn:xmpp:hints"/>`+forged+`</message>`)
		laptop := s.connect("juliet", "laptop")
		s.fromRemote([]byte(`<message from="romeo@example.net" to="` + juliet + `">` +
			`<body>3</body>` + forged + `</message>`))
		require.True(t, s.receives(laptop, "3"))
		require.NoError(t, laptop.Settle(t.Context()))

		s.write(laptop, `<presence/>`)
		assert.Equal(t, []string{"1", "2"}, s.texts(laptop, has("body")))
	})
}

// A gatedConn reads nothing while its gate is shut.
type gatedConn struct {
	net.Conn
	gate chan struct{} // holds a value while the gate is shut
}

func (c gatedConn) Read(p []byte) (int, error) {
	c.gate <- struct{}{}
	<-c.gate
	return c.Conn.Read(p)
}

// Romeo's messages are together larger than a queue. The phone's session ends,
// and her later logins and queries bring them all.
func TestLargeBacklog(t *testing.T) {
	testenv.Long(t)
	padding := strings.Repeat("a", 900<<10)
	count := maxQueueBytes/len(padding) + 3
	var sent []string
	for i := range count {
		sent = append(sent, fmt.Sprint(i))
	}
	write := func(s *story, text string) {
		const format = `<message from="romeo@example.net" to=%q><body>%s</body><x>%s</x></message>`
		s.fromRemote(fmt.Appendf(nil, format, juliet, text, padding))
	}
	logIns := func(s *story) (got []string) {
		for range count {
			phone := s.phone()
			s.write(phone, `<presence/>`)
			texts := s.texts(phone, has("body"))
			phone.Close()
			if len(texts) == 0 {
				break
			}
			assert.Less(s, (len(texts)-1)*len(padding), xmpp.MaxPageBytes)
			got = append(got, texts...)
		}
		return got
	}

	t.Run("the phone sleeps", func(t *testing.T) {
		play(t, func(t *testing.T, s *story) {
			phone := s.phone()
			phone.Drop()
			for _, text := range sent {
				write(s, text)
			}
			assert.False(t, s.hasSession(phone.JID))
			assert.NotZero(t, s.rings())
			assert.Equal(t, sent, logIns(s))

			phone = s.phone()
			var fetched []string
			for p := (page{}); !p.isComplete; {
				p = s.fetch(phone, juliet, paging(`<before>`+p.first+`</before>`))
				assert.Less(t, (len(p.texts)-1)*len(padding), xmpp.MaxPageBytes)
				fetched = append(p.texts, fetched...)
			}
			assert.Equal(t, sent, fetched)
		})
	})
	t.Run("a client without stream management writes, but does not read", func(t *testing.T) {
		play(t, func(t *testing.T, s *story) {
			conn := gatedConn{s.dial(), make(chan struct{}, 1)}
			login := peer.Login{Domain: domain, User: "juliet", Password: "secret"}
			script, err := peer.Connect(conn, login)
			require.NoError(t, err)
			synctest.Wait()
			conn.gate <- struct{}{}
			defer func() { <-conn.gate }()
			for _, text := range sent {
				write(s, text)
				if s.hasSession(script.JID) {
					s.write(script, `<active xmlns="urn:xmpp:csi:0"/>`)
				}
			}
			assert.False(t, s.hasSession(script.JID))
			assert.Equal(t, sent[1:], logIns(s), "only the writing of the first has begun")
		})
	})
}

// Together, the requests would end each session at its first presence.
func TestLargeRequestsComeInParts(t *testing.T) {
	requests := make(xmpp.Requests)
	for i := range 20 {
		requests[fmt.Sprint(i, "@example.net")] = make([]byte, 1<<20)
	}
	part := xmpp.Queue{Stanzas: requests.Stanzas()}
	assert.NotEmpty(t, part.Stanzas)
	assert.Less(t, part.Size(), maxQueueBytes/4)
}
