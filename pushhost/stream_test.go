package pushhost_test

import (
	"encoding/xml"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests which elements of a stream have a meaning for the package.

// With stream management, a client that does not acknowledge a message is late.
func TestWhatEnablesStreamManagement(t *testing.T) {
	for text, enables := range map[string]bool{
		`<enabled xmlns="urn:xmpp:sm:2"/>`:                        true,
		`<bound><other/><enabled xmlns="urn:xmpp:sm:3"/></bound>`: true,
		`<enabled xmlns="urn:example"/>`:                          false,
		`<success><bound/></success>`:                             false,
	} {
		inCluster(t, func(w *world) {
			s := w.Open(pushhost.Client{JID: juliet + "/phone"})
			s.ToClient(pushhost.XML(text))
			w.chat("1", s)
			time.Sleep(time.Minute)
			require.Equal(w, enables, len(raised[push.AckDelayed](w)) > 0, text)
		})
	}
}

// The client is late, and sends an element. If that is no acknowledgement, the
// next message notifies at once.
func TestWhatIsAnAcknowledgement(t *testing.T) {
	for text, want := range map[string][]string{
		`<a xmlns="urn:xmpp:sm:2" h="1"/>`:   nil,
		`<a xmlns="urn:xmpp:sm:3" h=" 1 "/>`: nil,
		`<a xmlns="urn:xmpp:sm:3" h="0"/>`:   nil,
		`<a xmlns="urn:xmpp:sm:3" h="one"/>`: {"phone"},
		`<a xmlns="urn:example" h="1"/>`:     {"phone"},
		`<presence/>`:                        {"phone"},
	} {
		t.Run(text, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				w.chat("1", s)
				time.Sleep(30 * time.Second)
				w.want("phone")
				s.FromClient(pushhost.XML(text))
				w.chat("2", s)
				w.want(want...)
			})
		})
	}
}

// The server passes no <r/>, and the client is silent after a stanza. It is
// late only if it owes an answer.
func TestWhichStanzasNeedAnAnswer(t *testing.T) {
	for text, needs := range map[string]bool{
		`<iq type="get" id="1"/>`:                       true,
		`<iq type = "get" id="1"/>`:                     true,
		"<iq id='1'\ntype\t=\n'set'/>":                  true,
		`<iq id="a>b" type="get"/>`:                     true,
		`<iq id='type="get"' type="result"/>`:           false,
		`<iq subtype="get" type="result"/>`:             false,
		`<iq id="1"><query type="get"/></iq>`:           false,
		`<iq type='set' id="1"/>`:                       true,
		`<iq type="result" id="1"><x type="get"/></iq>`: false,
		`<presence type="subscribe"/>`:                  true,
		`<presence type="subscribed"/>`:                 false,
		`<presence type="get"/>`:                        false,
	} {
		for _, e := range []pushhost.Element{pushhost.XML(text), tokens(text)} {
			inCluster(t, func(w *world) {
				s := w.login("phone")
				s.ToClient(el(`<presence/>`))
				s.ToClient(e)
				time.Sleep(time.Minute)
				require.Equal(w, needs, len(raised[push.AckDelayed](w)) > 0, "%T %s", e, text)
			})
		}
	}
}

// The tokens of an element end with the first error.
func TestNoStanzaAfterAnError(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(failsWith(xml.CharData(" "), xml.StartElement{Name: xml.Name{Local: "presence"}}))
		w.wantExactCount(s, 0)
	})
}

// A client can address a request to its account or to its server. Other
// requests are for somebody else.
func TestAddressOfARequest(t *testing.T) {
	for to, answered := range map[string]bool{
		"Juliet@example.com": true,
		"example.com":        true,
		"nurse@example.com":  false,
		juliet + "/laptop":   false,
	} {
		inWorld(t, push.Config{}, func(w *world) {
			answer := w.login("phone").FromClient(el(`<iq type="set" id="1" to="%s">`+
				`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`, to))
			require.Equal(w, answered, answer != nil, to)
		})
	}
}

// The operator learns why a request has failed. Host.Misuses already has the
// mistakes of the server.
func TestFailedRequestIsLogged(t *testing.T) {
	for err, logged := range map[error]bool{
		nil: false, push.ErrMisuse: false, errors.New("disk full"): true,
	} {
		inCluster(t, func(w *world) {
			s := w.login("phone")
			w.failWith(err)
			s.FromClient(enable("phone"))
			require.Equal(w, logged, strings.Contains(w.log.String(), "request failed"), err)
		})
	}
}

// The client is away, and then sends another presence.
func TestWhatChangesThePresence(t *testing.T) {
	for text, stays := range map[string]bool{
		`<presence/>`: false,
		`<presence><status>away</status></presence>`:                 false,
		`<presence><show xmlns="urn:example">away</show></presence>`: false,
		`<presence><show>xa</show></presence>`:                       true,
		`<presence type="probe"/>`:                                   true,
		`<presence type="unavailable" to="romeo@example.net"/>`:      true,
		`<presence><b></presence>`:                                   true,
	} {
		inCluster(t, func(w *world) {
			s := w.login("laptop")
			s.FromClient(el(`<presence><show>away</show></presence>`))
			s.FromClient(pushhost.XML(text))
			want := []push.SessionPresence{{Session: s.ID(), Away: true}}
			if !stays {
				want = append(want, push.SessionPresence{Session: s.ID()})
			}
			require.Equal(w, want, raised[push.SessionPresence](w), text)
		})
	}
}

// A server can still pass elements when the session has ended.
func TestElementsAfterTheEnd(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		s.Close()
		join(s, "juliet")
		for _, text := range []string{
			`<enabled xmlns="urn:xmpp:sm:3"/>`,
			`<r xmlns="urn:xmpp:sm:3"/>`,
			`<a xmlns="urn:xmpp:sm:3" h="1"/>`,
			`<active xmlns="urn:xmpp:csi:0"/>`,
			`<presence><show>dnd</show></presence>`,
			`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>` +
				`</message>`,
		} {
			s.ToClient(pushhost.XML(text))
			s.FromClient(pushhost.XML(text))
		}
		require.Len(w, raised[push.Event](w), 2)
	})
}

// The client counts stanzas, however the server writes them, and nothing else.
func TestWhatCountsAsAStanza(t *testing.T) {
	for name, c := range map[string]struct {
		element pushhost.Element
		count   uint32
	}{
		"white space before tokens": {tokens("\n <presence/>"), 1},
		"comment before tokens":     {tokens("<!-- a --><presence/>"), 0},
		"only white space":          {tokens(" "), 0},
		"prefix":                    {el(`<c:presence xmlns:c="jabber:client"/>`), 1},
		"no tag":                    {el(`presence `), 0},
		"half a tag":                {el(`<presence`), 0},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				s.ToClient(c.element)
				w.wantExactCount(s, c.count)
			})
		})
	}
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
			`<message to="romeo@example.net">` +
				`<displayed xmlns="urn:xmpp:chat-markers:0" id="r1"/></message>`,
			`<iq type="set" id="1"><pubsub xmlns="http://jabber.org/protocol/pubsub">` +
				`<publish node="urn:xmpp:mds:displayed:0">` +
				`<item id="nurse@example.net"><displayed xmlns="urn:xmpp:mds:displayed:0">` +
				`<stanza-id xmlns="urn:xmpp:sid:0" id="7"/>` +
				`</displayed></item></publish></pubsub></iq>`,
			`<iq type="set" id="2" to="other.example">` +
				`<enable xmlns="urn:xmpp:push:0" jid="push.example.net"/></iq>`,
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

// Even just after a login, a subscription request is no repeat of one that was
// answered or withdrawn.
func TestRequestAfterItsEnd(t *testing.T) {
	const presence = `<presence type="%s" %s="%s@example.net"/>`
	for name, c := range map[string]struct {
		fromClient, toClient pushhost.XML
		want                 []string
	}{
		"accepted":  {fromClient: el(presence, "subscribed", "to", "paris"), want: []string{"a"}},
		"declined":  {fromClient: el(presence, "unsubscribed", "to", "paris"), want: []string{"a"}},
		"withdrawn": {toClient: el(presence, "unsubscribe", "from", "paris"), want: []string{"a"}},
		"pending":   {fromClient: el(presence, "unsubscribed", "to", "romeo")},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				w.phone("a").Close()
				w.Offline(juliet, el(parisRequest))
				w.want("a")
				s := w.phone("a")
				if c.fromClient != nil {
					s.FromClient(c.fromClient)
				} else {
					s.ToClient(c.toClient)
				}
				s.ToClient(el(parisRequest))
				s.Disconnected()
				w.want(c.want...)
			})
		})
	}
}

// The server reports a new subscription request, and also delivers it. The
// phone's connection is dead, but ends only after some minutes. Then the server
// restarts.
func TestStoredRequestAlertsOnce(t *testing.T) {
	request := el(`<presence type="subscribe" from="paris@example.net" to="%s"/>`, juliet)
	for _, deliversFirst := range []bool{false, true} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			s.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))
			s.FromClient(ack(0))
			time.Sleep(5 * time.Minute)
			if deliversFirst {
				s.ToClient(request)
			}
			w.Offline(juliet, request)
			if !deliversFirst {
				s.ToClient(request)
			}
			w.want("phone")
			time.Sleep(5 * time.Minute)
			s.Disconnected()
			w.want()

			state := s.State()
			require.NoError(w, w.Close(w.Context()))
			w.start()
			w.continuePhone(state, 0, request)
			w.want()
		})
	}
}

func TestToClientIgnoresNilAnswer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(s.FromClient(el(`<presence/>`)))
		w.wantExactCount(s, 0)
	})
}

func TestNilAnswerNotifiesNobody(t *testing.T) {
	withoutStrict(t, func(w *world) {
		var answer *push.Answer
		s := w.phone("phone")
		require.Nil(w, s.FromClient(answer))
		w.continuePhone(s.Move(), 0, answer).Close()
		w.Message(juliet, "1", answer)
		w.Offline(juliet, answer)
		w.want()
	})
}

func TestErrorForInvalidJIDNamesOpen(t *testing.T) {
	for _, jid := range []string{"", "@example.com/phone"} {
		withoutStrict(t, func(w *world) {
			s := w.Open(pushhost.Client{JID: jid})
			answer := s.FromClient(enable("phone"))
			require.NotNil(w, answer.Refusal)
			require.ErrorIs(w, answer.Err, push.ErrEvent)
			require.ErrorContains(w, answer.Err, `Host.Open has the JID "`+jid+`"`)
			require.NotContains(w, w.log.String(), "ParseRequest")
		})
	}
}
