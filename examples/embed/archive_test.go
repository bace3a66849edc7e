package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/internal/test/peer"
	tree "github.com/xmpp-push/push/internal/wire/element"
)

// A page is the answer to a query of an archive.
type page struct {
	texts       []string
	first, last string // IDs
	count       string
	isComplete  bool
}

func (s *story) fetch(c *peer.Client, owner, conditions string) page {
	const format = `<iq type="set" id="q" to=%q><query xmlns="urn:xmpp:mam:2">%s</query></iq>`
	reply, err := c.Ask(s.Context(), fmt.Sprintf(format, owner, conditions))
	require.NoError(s, err)
	require.Equal(s, "result", reply.Get("type"))
	return page{
		texts:      s.texts(c, has("forwarded")),
		first:      reply.Find("first").Text(),
		last:       reply.Find("last").Text(),
		count:      reply.Find("count").Text(),
		isComplete: reply.Find("fin").Get("complete") == "true",
	}
}

// texts returns the texts of all received stanzas that match.
func (s *story) texts(c *peer.Client, matches func(*tree.Element) bool) (texts []string) {
	for e := s.next(c, matches); e != nil; e = s.next(c, matches) {
		texts = append(texts, peer.BodyOf(e))
	}
	return texts
}

func filter(name, value string) string {
	return `<x xmlns="jabber:x:data" type="submit">` +
		`<field var="` + name + `"><value>` + value + `</value></field></x>`
}

func paging(inner string) string {
	return `<set xmlns="http://jabber.org/protocol/rsm">` + inner + `</set>`
}

// romeoCounts lets Romeo write n messages, and returns their texts.
func (s *story) romeoCounts(n int) (texts []string) {
	for i := range n {
		texts = append(texts, fmt.Sprint(i))
		s.romeoWrites(texts[i])
	}
	return texts
}

// Monal fetches only the messages after an ID that it knows. It learns one from
// a message, if the account announces XEP-0359, or from the end of a query.
func TestArchiveHasPages(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.phone().Close()
		sent := s.romeoCounts(150)
		phone := s.phone()
		info, err := phone.Request(t.Context(), "get", juliet, tree.New(xmpp.NSInfo, "query"))
		require.NoError(t, err)
		assert.Contains(t, info.String(), "urn:xmpp:sid:0")

		first := s.fetch(phone, juliet, paging(`<max>500</max>`))
		assert.False(t, first.isComplete)
		second := s.fetch(phone, juliet, paging(`<after>`+first.last+`</after>`))
		assert.True(t, second.isComplete)
		assert.Equal(t, sent, append(first.texts, second.texts...))

		newest := s.fetch(phone, juliet, paging(`<max>2</max><before/>`))
		assert.Equal(t, sent[148:], newest.texts)
		assert.Equal(t, second.last, newest.last)
		older := s.fetch(phone, juliet, paging(`<max>2</max><before>`+newest.first+`</before>`))
		assert.Equal(t, sent[146:148], older.texts)
	})
}

func TestArchiveHasFilters(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone, nurse := s.phone(), s.connect("nurse", "laptop")
		s.romeoWrites("one")
		time.Sleep(time.Second)
		between := time.Now().In(time.FixedZone("", 3600)).Format(time.RFC3339)
		time.Sleep(time.Second)
		s.write(phone, `<message type="chat" to="nurse@`+domain+`"><body>two</body></message>`)
		s.write(nurse, `<message type="chat" to="`+juliet+`"><body>three</body></message>`)
		for conditions, want := range map[string][]string{
			filter("end", between):           {"one"},
			filter("start", between):         {"two", "three"},
			filter("with", "nurse@"+domain):  {"two", "three"},
			filter("with", "' OR 1 --"):      nil,
			paging(`<after>deleted</after>`): {"one", "two", "three"},
		} {
			assert.Equal(t, want, s.fetch(phone, juliet, conditions).texts, conditions)
		}

		assert.Equal(t, "error", s.set(nurse, juliet, query), "the archive of another account")
		assert.Equal(t, "error", s.set(phone, juliet, `<prefs xmlns="urn:xmpp:mam:2"/>`))
		assert.Equal(t, "error", s.set(phone, juliet,
			`<query xmlns="urn:xmpp:mam:2">`+paging(`<max>-1</max>`)+`</query>`))
		assert.Equal(t, "error", s.set(phone, juliet,
			`<query xmlns="urn:xmpp:mam:2" queryid="`+strings.Repeat("a", 5000)+`"/>`))
	})
}

// Monal discards an archived line that is neither to nor from its account, but
// needs the recipient of her own message.
func TestOnlyOwnArchiveNamesRecipients(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		s.write(phone, join+line+`<message to="romeo@example.net"><body>Hi</body></message>`)
		assert.Equal(t, phone.JID, s.next(phone, has("body")).Get("to"), "the live line")
		for owner, to := range map[string]string{room: "", juliet: "romeo@example.net"} {
			require.Equal(t, "result", s.set(phone, owner, query))
			message := s.next(phone, has("forwarded")).Find("forwarded").Find("message")
			assert.Equal(t, owner, xmpp.Bare(message.Get("from")))
			assert.Equal(t, to, message.Get("to"))
		}
	})
}

// Snikket for iOS names the room in the filter, asks for 150 lines, and stops
// at a page without a count.
func TestSnikketFetchesAllLines(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone, nurse := s.phone(), s.connect("nurse", "laptop")
		s.write(phone, join+leave)
		s.write(nurse, join+strings.Repeat(line, 120))
		s.romeoWrites("in another archive")
		with := filter("with", room)
		first := s.fetch(phone, room, with+paging(`<max>150</max>`))
		require.Equal(t, "120", first.count)
		second := s.fetch(phone, room, with+paging(`<max>150</max><after>`+first.last+`</after>`))
		assert.True(t, second.isComplete)
		assert.Len(t, append(first.texts, second.texts...), 120)

		newest := s.fetch(phone, room, paging(`<max>1</max><before/>`))
		assert.False(t, newest.isComplete)
		assert.Empty(t, newest.count, "opening a chat must not read the whole archive")
	})
}

// Siskin and Conversations query the archive only once they have a message.
func TestMessageWaitsForClient(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.phone().Close()
		s.romeoWrites("one")
		require.Equal(t, 1, s.rings())
		phone := s.phone()
		phone.Stall()
		s.write(phone, `<presence/>`)
		phone.Drop()
		assert.Equal(t, 1, s.rings(), "it still lacks the message")
		s.crash()

		phone = s.phone()
		phone.Deaf()
		s.romeoWrites("two")
		s.write(phone, `<presence/>`)
		assert.Equal(t, []string{"one"}, s.texts(phone, has("delay")))
		assert.Equal(t, []string{"two"}, s.texts(phone, has("body")), "it comes only once")
		phone.Hear()
		s.write(phone, `<message type="chat" to="romeo@example.net"><body>three</body></message>`)
		require.NoError(t, phone.Ack())
		assert.Zero(t, s.rings(), "the app is open")

		phone.Close()
		phone = s.phone()
		s.write(phone, `<presence/>`)
		assert.Empty(t, s.texts(phone, has("body")), "she has them all")
	})
}

func TestCallWaitsForClient(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.phone().Close()
		s.write(s.connect("romeo", "orchard"), `<message type="chat" to="`+juliet+`">`+
			`<propose xmlns="urn:xmpp:jingle-message:0" id="1">`+
			`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose></message>`)
		phone := s.phone()
		s.write(phone, `<presence/>`)
		assert.NotNil(t, s.next(phone, has("propose")))
	})
}

// More messages wait than a session's queue can hold.
func TestBacklogComesInOrder(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.connect("juliet", "phone").Close()
		sent := s.romeoCounts(maxQueue + 1)
		var got []string
		for range 3 {
			phone := s.phone()
			s.write(phone, `<presence/>`)
			got = append(got, s.texts(phone, has("body"))...)
			require.False(t, phone.IsGone())
			phone.Close()
		}
		assert.Equal(t, sent, got)
	})
}
