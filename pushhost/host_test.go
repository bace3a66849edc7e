package pushhost_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/wishes"
)

const (
	juliet = "juliet@example.com"
	room   = "verona@rooms.example.net"
)

// world is a Host whose notifications and events a test can read.
type world struct {
	*testing.T
	*pushhost.Host
	cfg    push.Config
	engine *push.Engine

	mu        sync.Mutex
	published []push.Notification
	events    []push.Event
	notified  []string // the IDs of the stanzas in all verdicts that notify
}

// inWorld runs a test in virtual time. The Host must find no mistakes, unless
// the test has closed it.
func inWorld(t *testing.T, cfg push.Config, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t}
		cfg.Host, cfg.Strict = "example.com", true
		if cfg.Store == nil {
			cfg.Store = push.NewMemoryStore()
		}
		if cfg.Publisher == nil {
			cfg.Publisher = w
		}
		cfg.Observer = &push.Observer{Quick: true,
			Decided: func(_ uint64, _ time.Time, ev push.Event, d *push.Decision, _ time.Duration) {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.events = append(w.events, ev)
				for _, v := range d.Verdicts {
					w.notified = append(w.notified, v.Stanzas...)
				}
			}}
		w.cfg = cfg
		w.start()
		defer func() { _ = w.Close(context.Background()) }()
		test(w)
		synctest.Wait()
		require.Empty(t, w.Misuses())
	})
}

// start starts a process. An earlier one keeps running unless it was closed.
func (w *world) start() {
	var err error
	w.Host, w.engine, err = pushhost.New(w.cfg, push.New)
	require.NoError(w, err)
}

func (w *world) Publish(_ context.Context, n *push.Notification) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.published = append(w.published, *n)
	return nil
}

// want lets some seconds pass, and checks the nodes that have alerted since the
// last call.
func (w *world) want(nodes ...string) {
	w.Helper()
	time.Sleep(5 * time.Second)
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	var got []string
	for _, n := range w.published {
		got = append(got, n.Node+map[bool]string{true: " silently"}[n.Class == push.ClassPlain])
	}
	w.published = nil
	require.ElementsMatch(w, nodes, got)
}

// forget forgets the notifications so far.
func (w *world) forget() {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.published = nil
}

// raised returns the events of type E so far.
func raised[E push.Event](w *world) (list []E) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, ev := range w.events {
		if e, ok := ev.(E); ok {
			list = append(list, e)
		}
	}
	return list
}

func el(format string, args ...any) pushhost.XML { return fmt.Appendf(nil, format, args...) }

func ack(h uint32) pushhost.XML { return el(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, h) }

func enable(node string) pushhost.XML {
	return el(`<iq type="set" id="e"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="%s"/></iq>`, node)
}

// login opens a session with stream management.
func (w *world) login(resource string) *pushhost.Session {
	s := w.Open(pushhost.Client{JID: juliet + "/" + resource})
	s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	return s
}

// phone is like login, and enables push. The node is the resource.
func (w *world) phone(resource string) *pushhost.Session {
	s := w.login(resource)
	require.Nil(w, s.FromClient(enable(resource)).Refusal)
	return s
}

// chat archives a message of Romeo, and sends it to sessions.
func (w *world) chat(id string, to ...*pushhost.Session) pushhost.XML {
	m := pushhost.XML(pushhost.AddStanzaID(el(
		`<message type="chat" from="romeo@example.net/a" to="%s" id="r%s"><body>Hi</body></message>`,
		juliet, id), juliet, id))
	w.Message(juliet, id, m)
	for _, s := range to {
		s.ToClient(m)
	}
	return m
}

func join(s *pushhost.Session, nick string) {
	s.ToClient(el(`<presence from="%s/%s"><x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x></presence>`,
		room, nick))
}

func said(nick, id, text string) pushhost.XML {
	return el(`<message type="groupchat" from="%s/%s" id="%s"><body>%s</body></message>`, room,
		nick, id, text)
}

func TestLateAcknowledgement(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		time.Sleep(20 * time.Second)
		w.chat("2", s)
		s.FromClient(ack(1)) // the time begins again
		time.Sleep(24 * time.Second)
		w.want()
		w.want("phone")
		w.chat("3", s) // while the client is late, a message notifies at once
		w.want("phone")
		s.FromClient(ack(3))
		require.Equal(w, []string{"2", "3"}, raised[push.Acknowledged](w)[0].IDs)
		w.chat("4", s)
		s.FromClient(ack(4))
		s.FromClient(ack(2)) // an old number
		time.Sleep(time.Hour)
		w.want()
		require.Len(w, raised[push.Acknowledged](w), 1, "the Engine does not know message 4")
	})
}

func TestAckTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration][]string{time.Second: {"phone"}, -1: nil} {
		inWorld(t, push.Config{}, func(w *world) {
			w.AckTimeout = timeout
			w.chat("1", w.phone("phone"))
			w.want(want...)
			time.Sleep(time.Hour)
			w.want()
		})
	}
}

func TestRepliesWakeNobody(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{WakeForAll: true}}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(s.FromClient(el(
			`<iq type="set" id="2"><disable xmlns="urn:xmpp:push:0" jid="other.example"/></iq>`)))
		s.ToClient(el(`<iq type="error" id="3"/>`))
		m := w.chat("1", s)
		s.FromClient(ack(2)) // the replies count
		s.ToClient(el(`<iq type="result" id="4"/>`))
		s.Disconnected()
		stanzas := raised[push.HibernationStart](w)[0].Stanzas
		require.Len(w, stanzas, 1)
		require.Equal(w, string(m), stanzas[0].XML)
		w.want("phone")
		s.ToClient(el(`<iq type="result" id="5"/>`))
		w.want()
	})
}

func TestAfterResumption(t *testing.T) {
	// The server sends its queue again without ToClient. A bot uses one id.
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		bot := func(id string) {
			m := pushhost.AddStanzaID(
				el(`<message from="bot@example.net" id="1"><body>Hi</body></message>`), juliet, id)
			w.Message(juliet, id, pushhost.XML(m))
			s.ToClient(pushhost.XML(m))
		}
		s.Disconnected()
		bot("a1")
		w.want("phone")
		s.Resumed(0)
		bot("a2")
		s.FromClient(ack(1))
		s.Disconnected()
		w.want("phone")
	})
	// The server sends a new stanza before its queue.
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		old := el(`<presence from="romeo@example.net/a"/>`)
		s.ToClient(old)
		s.Disconnected()
		s.Resumed(0)
		s.ToClient(el(`<presence from="nurse@example.net/a"/>`))
		s.ToClient(old)
		w.chat("1", s)
		s.FromClient(ack(3))
		time.Sleep(time.Hour)
		w.want()
	})
	// The client is back before the server has noticed the loss.
	inWorld(t, push.Config{
		Policy: push.Policy{Delay: 3 * time.Second, DelayImportant: true},
	}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		time.Sleep(31 * time.Second)
		s.Resumed(0)
		w.want()
	})
}

// The user writes in a room and shuts the laptop, while the phone is late.
func TestFormerNickname(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		join(laptop, "juliet")
		phone.ToClient(said("juliet", "1", "Bye"))
		laptop.Close()
		time.Sleep(time.Minute)
		w.want()
		phone.ToClient(said("juliet", "2", "I am somebody else"))
		w.want("phone")
	})
}

// The server stores a session's queue some seconds after all sessions have
// ended. Meanwhile the phone has received the message.
func TestLateOffline(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		m := w.chat("1", phone, laptop)
		laptop.Close()
		phone.FromClient(ack(1))
		phone.Close()
		w.want()
		w.Offline(juliet, m)
		w.want()
	})
}

// If the server forgets Resumed, an acknowledgement shows that the client is
// back.
func TestForgottenResumed(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1", s)
		w.want("phone")
		s.FromClient(ack(1))
		w.chat("2", s)
		w.want()
		require.ErrorContains(w, w.Close(w.Context()), "Resumed-missing")
		w.start()
	})
}

func TestStrictFindsSurplus(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<presence from="never@sent.example"/>`))
		for h := range uint32(3) {
			w.chat(fmt.Sprint(h), s)
			s.FromClient(ack(h + 1))
			time.Sleep(time.Minute)
		}
		require.ErrorContains(w, w.Close(w.Context()), "ToClient-surplus")
		w.start()
	})
}

// What clients and their contacts do is no mistake of the server.
func TestStrictBlamesNoPeer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		for range 2 {
			s.ToClient(el(`<presence id="p" from="romeo@example.net/a"/>`))
			s.FromClient(el(`<iq type="get" id="ping"><ping xmlns="urn:xmpp:ping"/></iq>`))
			time.Sleep(16 * time.Second)
		}
		s.FromClient(el(`<presence/>`))
		w.Message("nurse@example.com", "",
			el(`<message id="c" from="romeo@example.net/a" to="nurse@example.com">`+
				`<propose xmlns="urn:xmpp:jingle-message:0" id="c"/></message>`))
		require.Empty(w, w.Misuses())
		s.FromClient(ack(2))
		require.NoError(w, w.Close(w.Context()))
	})
}

func TestNewSessionReplacesOld(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		old := w.phone("phone")
		w.chat("1", old)
		s := w.login("phone")
		require.NotNil(w, old.FromClient(enable("other")).Refusal)
		old.Close()
		old.Disconnected()
		w.chat("2", s)
		s.FromClient(ack(1))
		time.Sleep(time.Hour)
		w.want()
		require.Equal(w, []push.SessionClose{{Session: old.ID()}}, raised[push.SessionClose](w))
	})
}

func TestUnreadableMessageNotifies(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		w.Message(juliet, "1",
			el("<message from='romeo@example.net' to='%s'><body>\x00</body></message>", juliet))
		w.want("phone")
		require.Equal(w, "element", w.Misuses()[0].Kind)
		_ = w.Close(w.Context())
		w.start()
	})
}

func TestSpellingOfAccounts(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: "Juliet@Example.COM/phone"})
		require.Nil(w, s.FromClient(enable("phone")).Refusal)
		s.Close()
		w.Message("JULIET@example.com/desk", "1",
			el(`<message from="romeo@example.net"><body>Hi</body></message>`))
		w.want("phone")
	})
}

func TestWhatClientsSend(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.login("laptop")
		for _, text := range []string{
			`<presence><show>dnd</show></presence>`,
			`<presence xmlns="jabber:client"><show>dnd</show></presence>`,
			`<presence to="romeo@example.net"><show>away</show></presence>`,
			`<presence><show>xa</show></presence>`,
			`<presence type="unavailable"/>`,
			`<active xmlns="urn:xmpp:csi:0"/>`,
			`<inactive xmlns="urn:xmpp:csi:0"/>`,
			`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="r1"/></message>`,
			`<iq type="set" id="1"><pubsub xmlns="http://jabber.org/protocol/pubsub"><publish node="urn:xmpp:mds:displayed:0">` +
				`<item id="nurse@example.net"><displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" id="7"/>` +
				`</displayed></item></publish></pubsub></iq>`,
			`<iq type="set" id="2" to="other.example"><enable xmlns="urn:xmpp:push:0" jid="push.example.net"/></iq>`,
			``, ` `, `</stream:stream>`,
		} {
			require.Nil(w, s.FromClient(tokens(text)), text)
		}
		id := s.ID()
		require.Equal(w, []push.Event{
			push.SessionOpen{Session: id, JID: juliet + "/laptop"},
			push.SessionPresence{Session: id, DoNotDisturb: true},
			push.SessionPresence{Session: id, Away: true},
			push.SessionPresence{Session: id},
			push.SessionActive{Session: id},
			push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "r1", Session: id.ID},
			push.Displayed{Account: juliet, Chat: "nurse@example.net", UpTo: "7", Session: id.ID},
		}, raised[push.Event](w))
	})
}

// On a server without an archive, a reply shows that the user has read the
// chat, and a call that one device takes stops the others.
func TestOwnMessagesWithoutArchive(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{TellRead: true}}, func(w *world) {
		w.phone("phone").Close()
		m := el(`<message type="chat" from="romeo@example.net/a" to="%s" id="1"><body>Hi</body></message>`, juliet)
		w.Message(juliet, "", m)
		w.Offline(juliet, m)
		w.want("phone")
		w.Message(juliet, "",
			el(`<message type="chat" to="romeo@example.net" id="2"><body>Ho</body></message>`))
		w.want("phone silently")
		w.Message(juliet,
			"", el(`<message from="romeo@example.net/a" to="%s"><propose xmlns="urn:xmpp:jingle-message:0" id="c">`+
				`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose></message>`,
				juliet))
		w.want("phone")
		w.Message(juliet,
			"", el(`<message from="%s/laptop" to="romeo@example.net/a"><proceed xmlns="urn:xmpp:jingle-message:0" id="c"/></message>`, juliet))
		w.want("phone silently")
	})
}

func TestCarbonCopyIsNoMessage(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		carbon := el(`<message from="%s"><received xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></received></message>`,
			juliet, strings.Replace(string(w.chat("1")), "<message",
				`<message xmlns="jabber:client"`, 1))
		w.Message(juliet, "2", carbon)
		s.ToClient(carbon)
		w.want("phone")
		require.Equal(w, []string{"1"}, w.notified)
	})
}

func TestRevocation(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		for i, from := range []string{"tybalt.example.net", "push.example.net"} {
			w.Message(juliet,
				"", el(`<message from="%s" to="%s"><pubsub xmlns="http://jabber.org/protocol/pubsub" node="phone">`+
					`<affiliation jid="%[2]s" affiliation="none"/></pubsub></message>`,
					from, juliet))
			w.chat(from)
			w.want([]string{"phone"}[i:]...)
		}
	})
}

func TestParsed(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		s.Disconnected()
		s.ToClient(parsed{tokens(said("romeo", "1", "Hi")), func(st *push.Stanza) {
			st.Held = true
		}})
		mentions := &push.ChatInfo{Public: push.FactYes}
		s.ToClient(parsed{tokens(said("romeo", "2", "Hi")), func(st *push.Stanza) {
			st.Info = mentions
		}})
		w.want()
		s.ToClient(parsed{tokens(said("romeo", "3", "Hi capulet")), func(st *push.Stanza) {
			st.ID, st.Info = "own", mentions
		}})
		w.want("phone")
		require.Equal(w, []string{"own"}, w.notified)
		require.Empty(w, mentions.Nick, "the server's ChatInfo must not change")
	})
}

type chatsFunc func(chat string) push.ChatInfo

func (f chatsFunc) Chat(_ context.Context, _, chat string) (push.ChatInfo, error) {
	return f(chat), nil
}

func TestNicknamesAreAddedToTheHook(t *testing.T) {
	public := chatsFunc(func(string) push.ChatInfo { return push.ChatInfo{Public: push.FactYes} })
	inWorld(t, push.Config{Chats: public}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		join(phone, "capulet")
		phone.Disconnected()
		phone.ToClient(said("romeo", "1", "Where is juliet?"))
		w.want()
		join(laptop, "juliet") // the Engine has to call the hook again
		phone.ToClient(said("romeo", "2", "Where is juliet?"))
		w.want("phone")
		laptop.Close()
		phone.ToClient(said("romeo", "3", "Where is juliet?"))
		w.want()
		w.Raise(nil)
		w.Raise(push.Ping{Account: juliet})
		w.want("phone silently")
	})
}

// The Engine must not guess that a connected laptop has the account's name in
// the room.
func TestNamesake(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone := w.phone("phone")
		w.login("laptop")
		join(phone, "capulet")
		phone.Disconnected()
		phone.ToClient(said("juliet", "1", "Hi"))
		w.want("phone")
	})
}

func TestWaysToLeaveARoom(t *testing.T) {
	for name, leave := range map[string]func(*pushhost.Session){
		"stays": nil,
		"tells room": func(s *pushhost.Session) {
			s.FromClient(el(`<presence type="unavailable" to="%s/capulet"/>`, room))
		},
		"unavailable": func(s *pushhost.Session) {
			s.FromClient(el(`<presence type="unavailable"/>`))
		},
		"destroyed": func(s *pushhost.Session) {
			s.ToClient(el(`<presence type="unavailable" from="%s/capulet"/>`, room))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				join(s, "capulet")
				s.ToClient(el(`<presence type="unavailable" from="%s/romeo"/>`, room))
				var want []string
				if leave != nil {
					leave(s)
					want = []string{"phone"}
				}
				w.Message(juliet, "", said("romeo", "1", "Hi"))
				w.want(want...)
			})
		})
	}
}

// A room sends a copy of its message to each client, and the server passes each
// copy to Message.
func TestCopiesOfARoom(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		for range 2 {
			w.Message(juliet, "", said("romeo", "1", "Hi"))
		}
		require.Len(w, raised[push.RoomMessage](w), 1)
		w.want("phone")
		s.Disconnected()
		for _, other := range []string{room, "padua@rooms.example.net"} { // both count from 1
			s.ToClient(el(`<message type="groupchat" from="%s/romeo"><body>Hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="1"/></message>`, other))
			w.want("phone")
		}
	})
}

func TestPush2CarriesTheStanza(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.login("phone")
		answer := s.FromClient(tokens(`<iq type="set" id="1"><enable xmlns="urn:xmpp:push2:0"><service>push.example.net</service>` +
			`<client>c</client><match profile="urn:xmpp:push2:match:important"><send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0">` +
			`<ua-public>BCVxsr7N/eNgVRqvHtD0zTZsEc6+VV+JvLexhqUzORcxaOzi6+AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4=</ua-public>` +
			`<auth-secret>BTBZMqHH6r4Tts7J/aSIgg==</auth-secret></send></match></enable></iq>`))
		require.Nil(w, answer.Refusal)
		s.Close()
		m := w.chat("1")
		time.Sleep(time.Second)
		synctest.Wait()
		require.Len(w, w.published, 1)
		require.Equal(w, string(m), w.published[0].Carried[0].Stanza.XML)
	})
}

// refusing is a Publisher that reads requests itself, as that of package
// webpush does.
type refusing struct{ push.PublisherFunc }

func (refusing) ParseRequest(s push.SessionID, data []byte) (*push.Request, error) {
	return push.ParseRequest(s,
		[]byte(strings.Replace(string(data), `type="set"`, `type="get"`, 1)))
}

func TestPublisherReadsRequests(t *testing.T) {
	inWorld(t, push.Config{Publisher: refusing{}}, func(w *world) {
		require.NotNil(w, w.login("phone").FromClient(enable("phone")).Refusal)
	})
}

type resumptionFunc func(push.SessionID, time.Duration)

func (f resumptionFunc) ResumeTimeout(s push.SessionID, d time.Duration, _ push.Reason) { f(s, d) }

func TestResumption(t *testing.T) {
	var mu sync.Mutex
	advice := make(map[push.SessionID][]time.Duration)
	cfg := push.Config{Resumption: resumptionFunc(func(s push.SessionID, d time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		advice[s] = append(advice[s], d)
	})}
	inWorld(t, cfg, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		state := s.State()
		require.NoError(w, w.Close(w.Context()))
		w.start()
		w.chat("1", w.Open(pushhost.Client{JID: juliet + "/phone", State: state}))
		w.want("phone")
		require.Equal(w, map[push.SessionID][]time.Duration{s.ID(): {72 * time.Hour, 0}}, advice)
	})
}

func TestRestart(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, tablet := w.phone("phone"), w.phone("tablet")
		join(phone, "capulet")
		phone.FromClient(ack(1))
		phone.Disconnected()
		queue := []pushhost.Element{w.chat("1", phone, tablet)}
		w.want("phone")
		phone.State()
		tablet.State()
		require.NoError(w, w.Close(w.Context()))
		w.want()

		w.start()
		phone = w.Open(pushhost.Client{
			JID: juliet + "/phone", State: phone.State(), Acked: 1, Queue: queue,
		})
		tablet = w.Open(pushhost.Client{
			JID: juliet + "/tablet", State: tablet.State(), Queue: queue,
		})
		w.want("tablet") // it has lost its connection with the process
		phone.ToClient(said("capulet", "g", "Hi"))
		w.want()
		w.chat("2", phone, tablet)
		w.want("phone", "tablet")
		// The tablet has received a stanza that the server had not stored.
		tablet.Resumed(2)
		phone.Resumed(2)
		phone.FromClient(ack(4))
		time.Sleep(time.Minute)
		require.Equal(w, "2", raised[push.AckDelayed](w)[0].Stanzas[0].ID)
		require.Len(w, raised[push.AckDelayed](w), 1)
	})
}

// Servers store states, so this one must stay readable.
func TestStoredState(t *testing.T) {
	const state = `{"id":"s1","connected":true,"away":true,"dnd":true,"rooms":{"` + room +
		`":{"nick":"capulet","id":"o1"}}}`
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte(state)})
		s.Resumed(0)
		require.JSONEq(w, state, string(s.State()))
		require.Equal(w, []push.SessionPresence{
			{Session: push.SessionID{Account: juliet, ID: "s1"}, Away: true, DoNotDisturb: true},
		},
			raised[push.SessionPresence](w))
	})
}

func TestUnknownState(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		w.chat("1", w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte{}}))
		w.want("phone")
		require.Len(w, raised[push.StanzaQueued](w), 1)
	})
}

// TestMove uses two Engines that share only their registrations.
func TestMove(t *testing.T) {
	inWorld(t, push.Config{Store: struct{ push.Store }{push.NewMemoryStore()}}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		s.FromClient(ack(1))
		s.Disconnected()
		queue := []pushhost.Element{w.chat("1", s)}
		w.want("phone")
		first, state := w.Host, s.Move()
		defer first.Close(context.Background())
		status, err := w.engine.Inspect(w.Context(), juliet)
		require.NoError(w, err)
		require.Empty(w, status.Sessions)
		require.Nil(w, s.Move())

		w.start()
		moved := w.Open(pushhost.Client{
			JID: juliet + "/phone", State: state, Acked: 1, Queue: queue,
		})
		require.Equal(w, s.ID(), moved.ID())
		w.want()
		moved.Resumed(1)
		moved.FromClient(ack(2))
		time.Sleep(time.Hour)
		moved.Disconnected()
		moved.ToClient(said("capulet", "g", "Hi"))
		w.want()
		w.chat("2", moved)
		w.want("phone")
	})
}

func TestCloseEndsSessions(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.login("laptop").Close()
		s := w.phone("phone")
		w.chat("1", s)
		require.NoError(w, w.Close(w.Context()))
		w.want("phone")
		require.Nil(w, s.State())
		require.Nil(w, w.Open(pushhost.Client{JID: juliet + "/late"}))
		w.chat("2", s)
		require.ErrorContains(w, w.Close(w.Context()), "Message-late")
		w.start()
	})
}

func TestOff(t *testing.T) {
	for _, h := range []*pushhost.Host{nil, {}} {
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		require.Nil(t, s.FromClient(enable("phone")))
		s.ToClient(nil)
		s.Disconnected()
		s.Resumed(1)
		require.Nil(t, s.State())
		require.Nil(t, s.Move())
		require.Zero(t, s.ID())
		s.Close()
		h.Message(juliet, "1", nil)
		h.Offline(juliet, nil)
		h.Raise(push.Ping{Account: juliet})
		_, err := h.Handle(t.Context(), push.Ping{Account: juliet})
		require.ErrorIs(t, err, push.ErrClosed)
		require.NoError(t, h.Wait(t.Context(), juliet))
		require.Empty(t, h.Misuses())
		require.NoError(t, h.Close(t.Context()))
	}
	_, _, err := pushhost.New(push.Config{}, push.New)
	require.ErrorContains(t, err, "Config.Host")
	_, _, err = pushhost.New[*push.Engine](push.Config{}, nil)
	require.ErrorContains(t, err, "pass push.New")
}

// The server holds its lock during all calls, and its hook takes the same lock.
func TestHookTakesTheServersLock(t *testing.T) {
	var lock chan struct{} // a Mutex would stop the virtual clock
	muted := chatsFunc(func(chat string) (info push.ChatInfo) {
		lock <- struct{}{}
		defer func() { <-lock }()
		if chat == room {
			info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
		}
		return info
	})
	inWorld(t, push.Config{Chats: muted}, func(w *world) {
		s := w.phone("phone")
		began := time.Now()
		lock = make(chan struct{}, 1)
		lock <- struct{}{}
		s.Disconnected()
		s.ToClient(said("romeo", "g", "Hi"))
		w.chat("1", s)
		s.Close()
		synctest.Wait()
		<-lock
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Zero(w, time.Since(began))
		require.Equal(w, []string{"1"}, w.notified)
	})
}

// hangingStore does not answer until its channel is closed.
type hangingStore struct {
	push.Store
	back chan struct{}
}

func (s *hangingStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	select {
	case <-s.back:
		return s.Store.List(ctx, account)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestNoCallWaitsForTheStore(t *testing.T) {
	store := &hangingStore{Store: push.NewMemoryStore()}
	_, err := store.Enable(t.Context(), push.Registration{
		Account: juliet, Key: push.Key{Service: "push.example.net", Node: "phone"},
		Client: "/phone", Enabled: time.Unix(1, 0),
	}, 0)
	require.NoError(t, err)
	inWorld(t, push.Config{Store: store}, func(w *world) {
		store.back = make(chan struct{})
		began := time.Now()
		s := w.login("phone")
		w.chat("1", s)
		s.FromClient(ack(1))
		s.Disconnected()
		w.chat("2", s)
		s.Close()
		require.Zero(w, time.Since(began))
		time.Sleep(20 * time.Second)
		close(store.back)
		w.want("phone")
	})
}

// Each hook call takes so long that later events are older than their context
// allows. An Engine handles them nevertheless.
func TestSlowHookLosesNoEvent(t *testing.T) {
	slow := chatsFunc(func(string) push.ChatInfo {
		time.Sleep(4 * time.Second)
		return push.ChatInfo{}
	})
	inWorld(t, push.Config{Chats: slow}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		for i := range 20 {
			s.ToClient(el(`<message type="groupchat" from="room%d@rooms.example.net/romeo" id="1"><body>Hi</body></message>`, i))
		}
		s.Close()
		w.login("laptop")
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Len(w, w.notified, 20)
		require.Len(w, raised[push.SessionClose](w), 1)
		require.Len(w, raised[push.SessionOpen](w), 2)
	})
}

// engineFunc is an Engine such as the node of a cluster.
type engineFunc func(context.Context, push.Event) error

func (f engineFunc) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	return push.Decision{}, f(ctx, ev)
}
func (f engineFunc) Close(context.Context) error { return nil }

func hostOf(t *testing.T, f engineFunc) *pushhost.Host {
	h, _, err := pushhost.New(push.Config{Logger: slog.New(slog.DiscardHandler)},
		func(push.Config) (engineFunc, error) { return f, nil })
	require.NoError(t, err)
	return h
}

func TestPendingEventsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var handled atomic.Int64
		h := hostOf(t, func(ctx context.Context, _ push.Event) error {
			<-ctx.Done()
			handled.Add(1)
			return ctx.Err()
		})
		for sent := range int64(10_000) {
			began := time.Now()
			h.Message(juliet, "1", pushhost.XML(benchMessage))
			require.LessOrEqual(t, time.Since(began), 100*time.Millisecond)
			require.Less(t, sent-handled.Load(), int64(1400))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorContains(t, h.Close(ctx), "pending events")
		require.ErrorIs(t, h.Wait(t.Context(), juliet), context.DeadlineExceeded)
		require.EqualValues(t, 10_000, handled.Load())
	})
}

func TestWaitReturnsRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusal := errors.New("no majority")
		tries := 0
		h := hostOf(t, func(context.Context, push.Event) error { tries++; return refusal })
		defer h.Close(t.Context())
		for try := range 2 {
			h.Message(juliet, "", said("romeo", "1", "Hi"))
			synctest.Wait()
			require.Equal(t, refusal, h.Wait(t.Context(), juliet))
			require.Equal(t, try+1, tries)
		}
		require.NoError(t, h.Wait(t.Context(), "nurse@example.com"))
		time.Sleep(2 * time.Second)
		require.NoError(t, h.Wait(t.Context(), juliet))
	})
}

// broken is a message whose tokens can be read only once.
type broken struct{ read *atomic.Bool }

func (b broken) TokenReader() xml.TokenReader {
	if b.read.Swap(true) {
		panic("read twice")
	}
	return tokens(benchMessage).TokenReader()
}

func TestFaultsOfTheServersCode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events []push.Event
		h := hostOf(t, func(_ context.Context, ev push.Event) error {
			switch events = append(events, ev); len(events) {
			case 1:
				panic("fault")
			case 2:
				runtime.Goexit()
			}
			return errors.New("failed")
		})
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.Disconnected()
		s.ToClient(broken{new(atomic.Bool)})
		require.NoError(t, h.Close(t.Context()))
		require.Len(t, events, 4)
		require.Equal(t, push.ClassImportant, events[2].(push.StanzaQueued).Stanza.Class)
	})
}

func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hostOf(t, func(context.Context, push.Event) error { return nil })
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		for i := range 20_000 { // the server reports no acknowledgements, and strangers play rooms
			s.ToClient(el(`<presence from="%d@evil.example/x"><x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x></presence>`, i))
		}
		all := []*pushhost.Session{s}
		for i := range 200 { // the server closes no session
			all = append(all, h.Open(pushhost.Client{JID: fmt.Sprint("nurse@example.com/", i)}))
			h.Message(fmt.Sprint(i, "@example.com"), "1", pushhost.XML(benchMessage))
		}
		synctest.Wait()
		require.Equal(t, map[string]int{
			"accounts": 2, "sessions": 129, "entries": 1 << 14, "rooms": 1000,
		}, h.Sizes())
		for _, s := range all {
			s.Close()
		}
		time.Sleep(2 * time.Minute)
		require.Empty(t, h.Sizes())
	})
}

func TestStrictFindsReusedBuffer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		buffer := said("romeo", "1", "Hi")
		s.ToClient(buffer)
		copy(buffer, said("romeo", "2", "Ho"))
		s.ToClient(buffer)
		require.ErrorContains(w, w.Close(w.Context()), "ToClient-changed")
		w.start()
	})
}

// TestTwoGoroutines makes each call from several goroutines at once. That is a
// mistake only for ToClient, whose order matters.
func TestTwoGoroutines(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		twice := func(f func(id string)) {
			var wg sync.WaitGroup
			for g := range 2 {
				wg.Go(func() {
					for i := range 100 {
						f(fmt.Sprint(g, "-", i))
					}
				})
			}
			wg.Wait()
		}
		twice(func(id string) {
			other := w.Open(pushhost.Client{JID: juliet + "/" + id})
			s.FromClient(el(`<message to="romeo@example.net" id="%s"/>`, id))
			w.Offline(juliet, w.chat(id, other))
			s.State()
			other.Close()
		})
		require.Empty(w, w.Misuses())
		twice(func(id string) { s.ToClient(said("romeo", id, "Hi")) })
		twice(func(string) { s.Disconnected() })
		twice(func(string) { s.Resumed(0) })
		twice(func(string) { s.Close() })
		twice(func(string) { _ = w.Close(w.Context()) })
		var kinds []string
		for _, m := range w.Misuses() {
			kinds = append(kinds, m.Kind)
		}
		require.Equal(w, []string{"Disconnected-twice", "Resumed-twice", "ToClient-concurrent"},
			slices.Compact(kinds))
		w.start()
	})
}
