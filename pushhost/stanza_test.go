package pushhost_test

import (
	"encoding/xml"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests what the Engine learns about a stanza.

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

// On a server without an archive, a reply shows that the user has read the
// chat, and a call that one device takes stops the others.
func TestOwnMessagesWithoutArchive(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{TellRead: true}}, func(w *world) {
		w.phone("phone").Close()
		m := el(`<message type="chat" from="romeo@example.net/a" to="%s" id="1"><body>Hi</body>`+
			`</message>`, juliet)
		w.Message(juliet, "", m)
		w.Offline(juliet, m)
		w.want("phone")
		w.Message(juliet, "",
			el(`<message type="chat" to="romeo@example.net" id="2"><body>Ho</body></message>`))
		w.want("phone silently")
		w.Message(juliet,
			"", el(`<message from="romeo@example.net/a" to="%s">`+
				`<propose xmlns="urn:xmpp:jingle-message:0" id="c">`+
				`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`+
				`</message>`,
				juliet))
		w.want("phone")
		w.Message(juliet,
			"", el(`<message from="%s/laptop" to="romeo@example.net/a">`+
				`<proceed xmlns="urn:xmpp:jingle-message:0" id="c"/></message>`, juliet))
		w.want("phone silently")
	})
}

func TestCarbonCopyIsNoMessage(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		carbon := el(`<message from="%s"><received xmlns="urn:xmpp:carbons:2">`+
			`<forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></received></message>`,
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
				"", el(`<message from="%s" to="%s">`+
					`<pubsub xmlns="http://jabber.org/protocol/pubsub" node="phone">`+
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
		answer := s.FromClient(tokens(`<iq type="set" id="1"><enable xmlns="urn:xmpp:push2:0">` +
			`<service>push.example.net</service>` +
			`<client>c</client><match profile="urn:xmpp:push2:match:important">` +
			`<send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0">` +
			`<ua-public>BCVxsr7N/eNgVRqvHtD0zTZsEc6+VV+JvLexhqUzORcxaOzi6+AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4=</ua-public>` +
			`<auth-secret>BTBZMqHH6r4Tts7J/aSIgg==</auth-secret></send></match></enable></iq>`))
		require.Nil(w, answer.Refusal)
		s.Close()
		m := w.chat("1")
		synctest.Sleep(time.Second)
		require.Len(w, w.service.Published(), 1)
		require.Equal(w, string(m), w.service.Published()[0].Carried[0].Stanza.XML)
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
		require.Equal(w, "element", w.Misuses()[0].Kind)
		require.Contains(w, w.Misuses()[0].Last, `the element "<message/>" cannot be read`)
		_ = w.Close(w.Context())
		w.start()
	})
}

func TestReadUnreadableStanza(t *testing.T) {
	const attributes = `from="Romeo@example.net/a" to="Juliet@example.com" id="1"`
	for start, want := range map[string]push.Stanza{
		`message type="chat"`:  {Type: push.MessageChat, Class: push.ClassImportant},
		`message type="error"`: {Type: push.MessageError},
		`presence`:             {Kind: push.KindPresence},
	} {
		want.From, want.To, want.MessageID = "romeo@example.net/a", juliet, "1"
		for _, rest := range []string{"<b>", "\x00"} {
			got := pushhost.Read(juliet, el(`<%s %s>%s`, start, attributes, rest))
			got.ID = ""
			require.Equal(t, want, got)
		}
	}
}

// Without an archive, Read gives equal IDs only to equal messages.
func TestReadChoosesAnID(t *testing.T) {
	idOf := func(m pushhost.XML) string { return pushhost.Read(juliet, m).ID }
	id := idOf(said("romeo", "1", "Hi"))
	require.Equal(t, id, idOf(said("romeo", "1", "Hi")))
	require.NotEqual(t, id, idOf(said("paris", "1", "Hi")))
	require.NotEqual(t, id, idOf(said("romeo", "2", "Hi")))
	require.NotEqual(t, id, idOf(said("romeo", "1", "Ho")))
	require.Empty(t, idOf(said("romeo", "", "Hi")))
	require.Empty(t, idOf(el(`<presence id="1"/>`)))
	require.Equal(t, "a", idOf(pushhost.AddStanzaID(said("romeo", "1", "Hi"), juliet, "a")))
}

// The ID of a room is better than that of the account's archive, because only
// some copies have the latter. The server's own ID is better than both.
func TestWhichIDAStanzaGets(t *testing.T) {
	stamped := func(m pushhost.XML) pushhost.XML { return pushhost.AddStanzaID(m, juliet, "a") }
	chat := el(`<message type="chat" from="romeo@example.net/a"><body>Hi</body></message>`)
	both := stamped(archivedInRoom("r", "Hi"))
	for name, c := range map[string]struct {
		element  pushhost.Element
		id       string // if empty, the package chooses one
		archived bool
	}{
		"archive":         {stamped(chat), "a", true},
		"room":            {both, room + "#r", false},
		"parsed, archive": {parsed{tokens: tokens(stamped(chat))}, "a", true},
		"parsed, room":    {parsed{tokens: tokens(both)}, room + "#r", false},
		"parsed, none":    {parsed{tokens: tokens(chat)}, "", false},
		"parsed, own": {
			parsed{tokens(both), func(st *push.Stanza) { st.ID = "own" }}, "own", false},
		"parsed, archived without ID": {
			parsed{tokens(chat), func(st *push.Stanza) { st.Archived = true }}, "", true},
		"room without IDs": {stamped(el(`<message type="groupchat" from="%s/romeo">`+
			`<body>Hi</body>%s</message>`, room, occupantID("o1"))), "a", true},
		"not from a room": {parsed{tokens(stamped(chat)), func(st *push.Stanza) {
			st.Details = &push.Details{RoomID: "r"}
		}}, "a", true},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				w.Offline(juliet, c.element)
				st := raised[push.Offline](w)[0].Stanza
				require.NotEmpty(w, st.ID)
				if c.id != "" {
					require.Equal(w, c.id, st.ID)
				}
				require.Equal(w, c.archived, st.Archived)
			})
		})
	}
}

// The same text goes to many accounts, and contains the ID of each archive.
func TestEachAccountReadsItsOwnID(t *testing.T) {
	const accounts = 40
	m := pushhost.XML(`<message from="romeo@example.net"><body>Hi</body></message>`)
	for i := range accounts {
		account := fmt.Sprint(i, "@example.com")
		m = pushhost.AddStanzaID(m, account, account)
	}
	inCluster(t, func(w *world) {
		for i := range accounts {
			w.Offline(fmt.Sprint(i, "@example.com"), m)
		}
		events := raised[push.Offline](w)
		require.Len(w, events, accounts)
		for _, ev := range events {
			require.Equal(w, ev.Account, ev.Stanza.ID)
		}
	})
}

// The Engine learns of a message that is not archived only if the message can
// cause or cancel a notification.
func TestWhichUnarchivedMessagesMatter(t *testing.T) {
	for name, c := range map[string]struct {
		stanza  push.Stanza
		matters bool
	}{
		"reaction":         {push.Stanza{Content: push.ContentReaction}, true},
		"correction":       {push.Stanza{Content: push.ContentCorrection}, true},
		"removed reaction": {push.Stanza{Content: push.ContentReactionRemoval}, true},
		"marker":           {push.Stanza{Content: push.ContentDisplayed}, false},
		"marker with target": {
			push.Stanza{Content: push.ContentDisplayed, Details: &push.Details{Target: "1"}}, false},
		"private marker": {
			push.Stanza{Content: push.ContentDisplayed, Details: &push.Details{Private: true}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				w.Message(juliet, "", parsed{tokens(`<message/>`), func(st *push.Stanza) {
					*st = c.stanza
					st.From = room + "/juliet"
				}})
				require.Equal(w, c.matters, len(raised[push.ArchiveAdded](w)) > 0)
			})
		})
	}
}

// A message without the attribute from is the user's, unless it is for the
// account itself. The server sends such messages.
func TestMessageWithoutSender(t *testing.T) {
	for to, from := range map[string]string{
		` to="romeo@example.net"`:        juliet,
		` to="juliet@example.com/phone"`: "",
		``:                               "",
	} {
		inCluster(t, func(w *world) {
			w.Message(juliet, "1", el(`<message%s><body>Hi</body></message>`, to))
			require.Equal(w, from, raised[push.ArchiveAdded](w)[0].Stanza.From, to)
		})
	}
}

func TestWhatIsNoCarbonCopy(t *testing.T) {
	const private = `<private xmlns="urn:xmpp:carbons:2"/>`
	const forwarded = `<forwarded xmlns="urn:xmpp:forward:0"/>`
	for _, c := range []struct{ from, payload string }{
		{juliet, private},
		{juliet, forwarded},
		{juliet + "/laptop", private + forwarded},
	} {
		inCluster(t, func(w *world) {
			w.Message(juliet, "1", el(`<message from="%s" to="romeo@example.net">`+
				`<body>Hi</body>%s</message>`, c.from, c.payload))
			require.Len(w, raised[push.ArchiveAdded](w), 1, c)
		})
	}
}

// Only the reply to an IQ is something that the client has asked for.
func TestErrorsInTheQueue(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		for _, name := range []string{"message", "presence", "iq"} {
			s.ToClient(el(`<%s type="error" id="1"/>`, name))
		}
		s.Disconnected()
		var kinds []push.Kind
		for _, st := range raised[push.HibernationStart](w)[0].Stanzas {
			kinds = append(kinds, st.Kind)
		}
		require.Equal(w, []push.Kind{push.KindMessage, push.KindPresence}, kinds)
	})
}

// If the server's code panics, a message alerts the user, but an IQ does not.
func TestPanicInAnIQ(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		var read func()
		s.ToClient(watched{tokens(`<iq type="get" id="1"/>`), &read})
		read = func() { panic("fault") }
		s.Disconnected()
		st := raised[push.HibernationStart](w)[0].Stanzas[0]
		require.Equal(w, push.Stanza{ID: st.ID, Kind: push.KindIQ}, st)
	})
}

// A server that has parsed a message, and says how it sends queues again, does
// not pay for the text of the message.
func TestParsedMessageIsNotWritten(t *testing.T) {
	inCluster(t, func(w *world) {
		w.Resending = pushhost.ResendWithToClient
		m := countsReads{tokens(said("romeo", "1", "Hi")), new(int)}
		w.login("phone").ToClient(m)
		require.LessOrEqual(w, *m.reads, 1, "only the start tag is needed")
	})
}

// countsReads is a Parsed that counts how often the package reads its tokens.
type countsReads struct {
	tokens
	reads *int
}

func (e countsReads) TokenReader() xml.TokenReader {
	*e.reads++
	return e.tokens.TokenReader()
}

func (e countsReads) Stanza(string) push.Stanza {
	st, _ := push.ParseStanza("own", e.tokens)
	return st
}

// The Host keeps the last message for its copies, unless it is long.
func TestLongMessageIsNotKept(t *testing.T) {
	for size, kept := range map[int]int{16 << 10: 16 << 10, 16<<10 + 1: 0} {
		inCluster(t, func(w *world) {
			text := strings.Repeat("a", size-len(said("romeo", "1", "")))
			w.Message(juliet, "", said("romeo", "1", text))
			w.Offline(juliet, el(`<presence type="subscribe" from="paris@example.net"/>`))
			require.Equal(w, kept, w.KeptText())
		})
	}
}

// The Host is not told if pushstore erases an account. So it must forget each
// text by itself, even if no further message comes.
func TestIdleHostKeepsNoText(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		for _, id := range []string{"1", "2"} {
			w.chat(id)
			require.NotZero(w, w.KeptText())
			synctest.Sleep(5 * time.Second)
			require.Zero(w, w.KeptText())
		}
	})
}

// A server stores the queue of a session after SignOut has returned.
func TestErasureLeavesNoText(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		m := w.chat("1", s)
		require.NoError(w, w.SignOut(w.Context(), juliet))
		s.Close()
		w.Offline(juliet, m)
		synctest.Sleep(5 * time.Second)
		require.Zero(w, w.KeptText())
	})
}

func TestBodyDeclaresItsNamespace(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		for i, ns := range []string{``, ` xmlns="jabber:server"`} {
			w.Message(
				juliet, fmt.Sprint(i), el(`<message%s from="romeo@example.net">`+
					`<body xmlns="jabber:client">Hi</body></message>`, ns))
			w.want("phone")
		}
	})
}

func TestOlderAddresses(t *testing.T) {
	for _, from := range []string{"Romeo♥@example.net/a", "romeo@my_host.example/a"} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			s.Disconnected()
			s.ToClient(el(`<message from="%s">`+
				`<composing xmlns="http://jabber.org/protocol/chatstates"/></message>`, from))
			w.want()
			w.Message(juliet, "",
				pushhost.XML(strings.Replace(string(call()), "paris@example.net/a", from, 1)))
			require.True(w, w.rangForCall())
		})
	}
}
