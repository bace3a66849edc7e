package pushhost_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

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

// TestUnreadableMessageNotifiesOnce stores an archived message offline too. The
// package cannot read the archive's ID from that copy.
func TestUnreadableMessageNotifiesOnce(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		m := el("<message from='romeo@example.net' to='%s'><body>\x00</body></message>", juliet)
		w.Message(juliet, "1", m)
		time.Sleep(time.Second) // the notification is sent
		w.Offline(juliet, m)
		time.Sleep(time.Minute)
		w.want("phone")

		w.Message(juliet, "2", m) // an equal message
		w.want("phone")
		_ = w.Close(w.Context())
		w.start()
	})
}
