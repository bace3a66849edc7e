package pushhost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// Two equal calls are one mistake if less than this time lies between them.
const separateCalls = 10 * time.Millisecond

func TestStrictFindsWrongJID(t *testing.T) {
	for _, jid := range []string{juliet, "jul iet@example.com/phone"} {
		inWorld(t, push.Config{}, func(w *world) {
			w.Open(pushhost.Client{JID: jid}).Close()
			require.Contains(w, w.mistakes(), "Open-jid", jid)
			require.Error(w, w.Close(w.Context()))
			w.start()
		})
	}
}

func TestStrictFindsWrongState(t *testing.T) {
	opens := func(state string) func(w *world) {
		return func(w *world) { w.Open(pushhost.Client{JID: juliet + "/a", State: []byte(state)}) }
	}
	playStrictly(t, []strictStory{
		{"foreign state", "Open-state", opens("x")},
		{"empty state", "", opens("")},
	})
}

func TestStrictFindsRepeatedToClient(t *testing.T) {
	iq := el(`<iq type="result" from="%s" id="1"/>`, juliet)
	sends := func(list ...pushhost.XML) func(w *world) {
		return func(w *world) {
			s := w.login("phone")
			for _, e := range list {
				s.ToClient(e)
			}
		}
	}
	twice := func(e pushhost.XML) func(w *world) { return sends(e, e) }
	playStrictly(t, []strictStory{
		{"IQ", "ToClient-twice", twice(iq)},
		{"message", "ToClient-twice", func(w *world) {
			s := w.login("phone")
			w.chat("1", s, s)
		}},
		{"two IQs", "", sends(iq, el(`<iq type="result" id="2"/>`))},
		{"a request in between", "", sends(iq, el(`<r xmlns="urn:xmpp:sm:3"/>`), iq)},
		{"IQs without an ID", "", twice(el(`<iq type="error"/>`))},
		{"equal presence", "", twice(el(`<presence id="p" from="romeo@example.net/a"/>`))},
		{"equal chat states", "", twice(fromRomeo(1, isComposing))},
		{"later", "", func(w *world) {
			s := w.login("phone")
			s.ToClient(iq)
			time.Sleep(separateCalls)
			s.ToClient(iq)
		}},
		{"without stream management", "", func(w *world) {
			s := w.openPlain("phone")
			w.chat("1", s, s)
		}},
		{"after a resumption", "", func(w *world) {
			s := w.login("phone")
			s.ToClient(iq)
			s.Disconnected()
			s.Resumed(0)
			s.ToClient(iq)
		}},
		{"queue of an expired session", "", func(w *world) {
			phone, laptop := w.login("phone"), w.login("laptop")
			m := w.chat("1", phone, laptop)
			phone.Close()
			laptop.ToClient(m)
			laptop.FromClient(ack(2))
		}},
	})
}

// The package keeps only stanzas, so inWorld must find no mistake if the server
// reuses the buffer of another element.
func TestStrictAllowsReusedBufferOfRequest(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.login("phone")
		buffer := el(`<r xmlns="urn:xmpp:sm:3"/>`)
		s.ToClient(buffer)
		clear(buffer)
		w.chat("1", s)
	})
}

func TestStrictFindsWrongFromClient(t *testing.T) {
	ping := el(`<iq type="get" id="1"><ping xmlns="urn:xmpp:ping"/></iq>`)
	receives := func(first pushhost.XML, delay time.Duration, second pushhost.XML) func(*world) {
		return func(w *world) {
			s := w.login("phone")
			s.FromClient(first)
			time.Sleep(delay)
			s.FromClient(second)
		}
	}
	playStrictly(t, []strictStory{
		{"an IQ twice", "FromClient-twice", receives(ping, separateCalls-1, ping)},
		{"later", "", receives(ping, separateCalls, ping)},
		{"two IQs", "", receives(ping, 0, el(`<iq type="result" id="1"/>`))},
		{"IQs without an ID", "", receives(el(`<iq/>`), 0, el(`<iq/>`))},
		{"equal presence", "", receives(el(`<presence id="p"/>`), 0, el(`<presence id="p"/>`))},
		{"after Close", "FromClient-late", func(w *world) {
			s := w.login("phone")
			s.Close()
			s.FromClient(ping)
		}},
		{"after State and Move", "", func(w *world) {
			s := w.login("phone")
			s.State()
			s.Move()
			s.FromClient(ping)
		}},
	})
}

func TestStrictFindsMessageNotQueued(t *testing.T) {
	const mistake = "ToClient-disconnected"
	asleep := func(w *world) *pushhost.Session {
		s := w.online("phone")
		s.Disconnected()
		return s
	}
	addressedTo := func(resource string) func(w *world) {
		return func(w *world) {
			asleep(w)
			w.Message(juliet, "1", el(`<message type="chat" from="romeo@example.net/a" `+
				`to="%s%s">%s</message>`, juliet, resource, bodyHi))
		}
	}
	endsAfter := func(delay time.Duration) func(w *world) {
		return func(w *world) {
			s := asleep(w)
			w.chat("1")
			time.Sleep(delay)
			s.Close()
		}
	}
	playStrictly(t, []strictStory{
		{"to the account", mistake, addressedTo("")},
		{"to the client", mistake, addressedTo("/phone")},
		{"to another client", "", addressedTo("/laptop")},
		{"the session ends soon", mistake, endsAfter(time.Second)},
		{"the session was just ending", "", endsAfter(time.Second - 1)},
		{"queued", "", func(w *world) { w.chat("1", asleep(w)) }},
		{"another session gets it", "", func(w *world) {
			asleep(w)
			w.chat("1", w.online("laptop"))
		}},
		{"no presence", "", func(w *world) {
			w.login("phone").Disconnected()
			w.chat("1")
		}},
		{"the client resumes its session", "", func(w *world) {
			s := asleep(w)
			w.chat("1")
			s.Resumed(0)
		}},
		{"the message was held back", "", func(w *world) {
			s := w.online("phone")
			w.chat("1")
			time.Sleep(10 * time.Second)
			s.Disconnected()
		}},
		{"the room has dropped the client", "", func(w *world) {
			join(asleep(w), "juliet")
			w.Message(juliet, "", said("romeo", "1", "Hi"))
		}},
	})
}

// If no <a/> ever reaches FromClient, three signs of that suffice in a test.
func TestStrictFindsMissingAcks(t *testing.T) {
	for _, c := range []struct {
		name   string
		rounds int // after which the mistake is found, or 0
		play   func(w *world, id string)
	}{
		{"late", 3, func(w *world, id string) {
			w.chat(id, w.online(id))
			time.Sleep(time.Minute)
		}},
		{"late but talking", 2, func(w *world, id string) {
			s := w.online(id)
			w.chat(id, s)
			time.Sleep(time.Minute)
			s.FromClient(el(`<presence/>`))
		}},
		{"late after one acknowledgement", 0, func(w *world, id string) {
			s := w.online(id)
			s.FromClient(ack(0))
			w.chat(id, s)
			time.Sleep(time.Minute)
		}},
		{"closed with a message", 3, func(w *world, id string) {
			s := w.online(id)
			w.chat(id, s)
			s.Close()
		}},
		{"closed with a presence", 0, func(w *world, id string) {
			s := w.online(id)
			join(s, "juliet")
			s.Close()
		}},
		{"closed without stream management", 0, func(w *world, id string) {
			s := w.openPlain(id)
			w.chat(id, s)
			s.Close()
		}},
		{"disconnected with a message", 3, func(w *world, id string) {
			s := w.login(id)
			w.chat(id, s)
			s.Disconnected()
		}},
		{"disconnected with a presence", 0, func(w *world, id string) {
			s := w.login(id)
			join(s, "juliet")
			s.Disconnected()
		}},
		{"disconnected by a restart", 0, func(w *world, id string) {
			s := w.Open(pushhost.Client{JID: juliet + "/" + id, State: []byte{}})
			w.chat(id, s)
			s.Disconnected()
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				w.startWatched()
				for round := 1; round <= 3; round++ {
					c.play(w, fmt.Sprint(round))
					if round == c.rounds {
						require.Equal(w, "FromClient-ack", w.mistakes())
						break
					}
					require.Empty(w, w.mistakes(), "round %d", round)
				}
				_ = w.Close(w.Context())
				w.start()
			})
		})
	}
}

func TestStrictFindsWrongCount(t *testing.T) {
	// late lets the client be late n times. It then calls answer with the
	// number of stanzas that ToClient has seen.
	late := func(n uint32, answer func(s *pushhost.Session, h uint32)) func(w *world) {
		return func(w *world) {
			s := w.login("phone")
			for i := range n {
				w.chat(fmt.Sprint(i), s)
				time.Sleep(time.Minute)
				answer(s, i+1)
			}
			s.Close()
		}
	}
	oneLess := func(s *pushhost.Session, h uint32) { s.FromClient(ack(h - 1)) }
	all := func(s *pushhost.Session, h uint32) { s.FromClient(ack(h)) }
	oneMore := func(s *pushhost.Session, h uint32) { s.FromClient(ack(h + 1)) }
	playStrictly(t, []strictStory{
		{"always too few", "ToClient-surplus", late(3, oneLess)},
		{"twice too few", "", late(2, oneLess)},
		{"a slow client", "", late(3, all)},
		{"a bad network", "", late(3, (*pushhost.Session).Resumed)},
		{"too many", "ToClient-missing", late(1, oneMore)},
		{"too many in a resumption", "ToClient-missing", func(w *world) {
			w.login("phone").Resumed(1)
		}},
		{"the server was killed before it stored them", "", func(w *world) {
			w.Open(pushhost.Client{
				JID: juliet + "/phone", State: []byte{}, Queue: []pushhost.Element{},
			}).Resumed(1)
		}},
		{"acknowledgement without <enabled>", "ToClient-enabled", func(w *world) {
			w.openPlain("phone").FromClient(ack(0))
		}},
		{"Disconnected without <enabled>", "ToClient-enabled", func(w *world) {
			w.openPlain("phone").Disconnected()
		}},
	})
}

func TestStrictFindsWrongResumption(t *testing.T) {
	resumed := el(`<resumed xmlns="urn:xmpp:sm:3" previd="x" h="0"/>`)
	// lost disconnects a session between two messages, and then calls f.
	lost := func(f func(s *pushhost.Session)) func(w *world) {
		return func(w *world) {
			s := w.login("phone")
			w.chat("1", s)
			s.Disconnected()
			w.chat("2", s)
			f(s)
		}
	}
	twice := func(between func(s *pushhost.Session)) func(w *world) {
		return lost(func(s *pushhost.Session) {
			s.Resumed(0)
			between(s)
			s.Resumed(0)
		})
	}
	playStrictly(t, []strictStory{
		{"<resumed> without Resumed", "Resumed-missing",
			lost(func(s *pushhost.Session) { s.ToClient(resumed) })},
		{"acknowledgement of a new stanza", "Resumed-missing",
			lost(func(s *pushhost.Session) { s.FromClient(ack(2)) })},
		{"acknowledgement from the old connection", "",
			lost(func(s *pushhost.Session) { s.FromClient(ack(1)) })},
		{"Disconnected twice", "Disconnected-twice", lost((*pushhost.Session).Disconnected)},
		{"Resumed twice", "Resumed-twice",
			twice(func(*pushhost.Session) { time.Sleep(separateCalls - 1) })},
		{"again later", "", twice(func(*pushhost.Session) { time.Sleep(separateCalls) })},
		{"again after Disconnected", "", twice((*pushhost.Session).Disconnected)},
		{"again after ToClient", "", twice(func(s *pushhost.Session) { s.ToClient(resumed) })},
		{"again after FromClient", "", twice(func(s *pushhost.Session) { s.FromClient(ack(2)) })},
	})
}

// A client can resume its session before the server notices the loss, but not
// every time.
func TestStrictFindsMissingDisconnected(t *testing.T) {
	resume := func(s *pushhost.Session, n int) {
		for range n {
			time.Sleep(time.Second)
			s.Resumed(0)
		}
	}
	playStrictly(t, []strictStory{
		{"never called", "Disconnected-missing", func(w *world) { resume(w.login("phone"), 20) }},
		{"too few resumptions", "", func(w *world) { resume(w.login("phone"), 19) }},
		{"called once", "", func(w *world) {
			w.login("laptop").Disconnected()
			resume(w.login("phone"), 20)
		}},
		{"the session moves between nodes", "", func(w *world) {
			s := w.login("phone")
			for range 20 {
				s = w.Open(pushhost.Client{JID: juliet + "/phone", State: s.Move()})
				s.Resumed(0)
			}
		}},
	})
}
