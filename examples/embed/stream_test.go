package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
)

// unmanagedPhone returns Juliet's phone, which has enabled push, but not stream
// management. It answers pings.
func (s *story) unmanagedPhone() (*peer.Client, *recorder) {
	conn := &recorder{Conn: s.dial()}
	c, err := peer.Connect(conn, peer.Login{
		Domain: domain, User: "juliet", Password: "secret", Resource: "phone", Answers: true,
	})
	require.NoError(s, err)
	require.NoError(s, c.EnablePush(s.Context(), "push.example.net", "token", ""))
	return c, conn
}

func (s *story) hasSession(jid string) (found bool) {
	synctest.Wait()
	withSession(s.server, jid, func(*session) { found = true })
	return found
}

// Fluux, Siskin and Snikket log in like this, as XEP-0198 §3 allows.
func TestStanzasBeforeStreamManagement(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone, conn := s.unmanagedPhone()
		s.write(phone, `<iq type="get" id="r"><query xmlns="jabber:iq:roster"/></iq>`+
			`<presence/><enable xmlns="urn:xmpp:sm:3" resume="true"/>`)
		assert.Regexp(t, `id="r" type="result"><query xmlns="jabber:iq:roster"`, conn.read.String())
		s.write(phone, `<presence/>`)
		s.romeoWrites("one")
		assert.Zero(t, s.rings(), "the app is open")
		assert.NotContains(t, conn.read.String(), "<ping ")

		phone.Drop()
		s.romeoWrites("two")
		assert.Equal(t, 1, s.rings())
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)
		assert.EqualValues(t, 1, phone.ResumedAt, "only stanzas after <enable/> count")
		assert.Equal(t, []string{"one", "two"}, s.texts(phone, has("body")))
	})
}

func TestWithoutStreamManagement(t *testing.T) {
	for name, c := range map[string]struct {
		play  func(*story, *peer.Client)
		rings int // also the number of messages that the next login gets
	}{
		"it answers a ping": {func(s *story, phone *peer.Client) {
			s.romeoWrites("one")
			time.Sleep(2 * time.Second)
			phone.Drop()
		}, 0},
		"it logs out": {func(s *story, phone *peer.Client) {
			s.romeoWrites("one")
			require.True(s, s.receives(phone, "one"))
			s.write(phone, `</stream:stream>`)
		}, 0},
		"it loses its connection": {func(s *story, phone *peer.Client) {
			s.romeoWrites("one")
			phone.Drop()
		}, 1},
		"it hangs at a message": {func(s *story, phone *peer.Client) {
			phone.Abandon()
			s.romeoWrites("one")
			time.Sleep(pingTime + 2*time.Second)
		}, 1},
		"it hangs while idle": {func(s *story, phone *peer.Client) {
			phone.Abandon()
			time.Sleep(time.Minute + pingTime)
		}, 0},
		"the server restarts": {func(s *story, _ *peer.Client) {
			s.romeoWrites("one")
			s.restart()
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(t *testing.T, s *story) {
				phone, conn := s.unmanagedPhone()
				require.Zero(t, s.rings())
				require.True(t, s.hasSession(phone.JID), "it has answered the pings")
				c.play(s, phone)
				assert.False(t, s.hasSession(phone.JID))
				assert.Equal(t, c.rings, s.rings())
				assert.NotContains(t, conn.read.String(), "<r ")
				phone = s.phone()
				s.write(phone, `<presence/>`)
				assert.Len(t, s.texts(phone, has("body")), c.rings)
			})
		})
	}
}

// After a resumption, the client would send the same text again.
func TestMalformedXMLEndsSession(t *testing.T) {
	for _, text := range []string{`<message><body></message>`, `<a h="x"/>`, "<a>\xff</a>", `&x;`} {
		play(t, func(t *testing.T, s *story) {
			conn := &recorder{Conn: s.dial()}
			phone, err := logIn(conn, "juliet", "secret", "phone")
			require.NoError(t, err)
			s.write(phone, text)
			assert.Contains(t, conn.read.String(), "<stream:error><not-well-formed ", text)
			assert.False(t, s.hasSession(phone.JID))
		})
	}
}

func TestLossWithinStanzaKeepsSession(t *testing.T) {
	const stanza = `<message to="a@b"><body>é &lt;</body></message>`
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		for n := 1; n < len(stanza); n++ {
			synctest.Wait() // for its acknowledgements
			s.write(phone, stanza[:n])
			phone.Drop()
			synctest.Wait()
			var err error
			phone, err = phone.Resume(s.dial())
			require.NoError(t, err, "%q", stanza[:n])
		}
	})
}

// Borogove and Conversations show a message without a <delay/> with the time of
// its arrival. slixmpp 1.8 cannot read a stamp with nanoseconds.
func TestResentMessagesHaveTheirTimes(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		want := make(map[string]string) // the stamps, by text
		after := func(text string) {
			synctest.Wait()
			want[text] = time.Now().UTC().Format("2006-01-02T15:04:05.999Z")
			time.Sleep(10*time.Second + 1_234_567*time.Nanosecond)
		}
		s.phone().Close()
		s.romeoWrites("waiting")
		after("waiting")
		phone, nurse := s.phone(), s.connect("nurse", "laptop")
		s.write(phone, join)
		s.romeoWrites("live")
		assert.Nil(t, s.next(phone, has("body")).Find("delay"))
		synctest.Wait() // for its acknowledgement

		phone.Abandon()
		s.write(phone, `<presence/><iq type="set" id="q">`+query+`</iq>`)
		s.romeoWrites("unnoticed")
		after("unnoticed")
		phone.Drop()
		s.write(nurse, `<message to="`+juliet+`"><body>unarchived</body>`+
			`<no-store xmlns="urn:xmpp:hints"/></message>`)
		after("unarchived")
		s.write(nurse, join+line+`<iq type="set" id="3" to="`+phone.JID+`">`+command+`</iq>`)
		after("Hi all")
		s.rings()
		s.restart()
		s.restart()
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)

		assert.Nil(t, s.next(phone, has("command")).Find("delay"), "an IQ has only one child")
		for range 2 {
			result := s.next(phone, has("forwarded"))
			assert.Equal(t, 1, strings.Count(result.String(), "<delay"), "%v", result)
		}
		got := make(map[string]string)
		for e := s.next(phone, has("body")); e != nil; e = s.next(phone, has("body")) {
			require.Equal(t, 1, strings.Count(e.String(), "<delay"), "%v", e)
			assert.Equal(t, domain, e.Find("delay").Get("from"), "the room would mark history")
			got[peer.BodyOf(e)] = e.Find("delay").Get("stamp")
		}
		assert.Equal(t, want, got)
		assert.Zero(t, s.rings())
	})
}
