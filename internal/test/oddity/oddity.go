// Package oddity checks that no stanza silences another. Whatever well-formed
// stanza somebody sends to a user, the next ordinary message alerts each kind
// of device, and her account is stored and restored whole.
package oddity

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
)

const room = "verona@rooms.example.net"

// Play plays the story of a seed in virtual time. Notifications have senders
// and texts if the seed is odd. Play calls open at each start of the server,
// and all its Stores must have the same data.
func Play(t *testing.T, seed int, open func(*testing.T) push.Store) {
	lists := Stanzas(t, seed)
	synctest.Test(t, func(t *testing.T) {
		w := &world{services: newServices(t), withTexts: seed%2 == 1}
		w.start(open(t))
		defer w.stop()
		for range lists {
			w.addUser()
		}

		// An ordinary message waits together with the odd stanzas.
		w.deliverAll(lists)
		w.write("paris")
		w.expect("paris", 2*time.Minute)

		// They also wait for an outage and a restart. Each user gets another
		// list, because a repeated stanza notifies nobody.
		w.isDown.Store(true)
		w.deliverAll(append(lists[1:], lists[0]))
		synctest.Sleep(70 * time.Second) // until calls and their ends have expired
		w.write("benvolio")
		synctest.Sleep(2 * time.Minute) // until each device has had a further try
		w.restart(func() push.Store { return open(t) })
		w.expect("benvolio", 0)

		// Romeo has sent most of the odd stanzas.
		w.write("romeo")
		w.expect("romeo", 5*time.Second)
	})
}

// A world is a server with its users and their push services.
type world struct {
	*services
	withTexts bool
	host      *pushhost.Host
	users     []*user
	messages  int // the number of messages so far

	mu          sync.Mutex
	first, last map[string][]string // since the server's start; see noteSent
}

// A user has a phone of each kind.
type user struct {
	account string
	phones  []*phone
	got     []string // the beginnings of her odd stanzas
}

// A phone is logged out, or sleeps in a room.
type phone struct {
	kind, token string
	session     *pushhost.Session // nil if it is logged out
	client      pushhost.Client   // continues the session after a restart
}

// kinds lists the kinds of phones. Those after the first two get a payload for
// each chat.
var kinds = []string{"summary", "tigase", "push2", "endpoint", "browser", "fcm", "apns"}

// request returns the element with which p enables push.
func (w *world) request(p *phone) string {
	const enable = `<enable xmlns="urn:xmpp:push:0" jid="%s.example.net" node="%s">%s</enable>`
	const enable2 = `<enable xmlns="urn:xmpp:push2:0"><service>%s</service><client>%s</client>` +
		`<match profile="urn:xmpp:push2:match:important"><send xmlns="` + push.NSEncrypted + `">` +
		`<ua-public>%s</ua-public><auth-secret>%s</auth-secret></send></match></enable>`
	endpoint := "https://example.com/" + p.token
	switch p.kind {
	case "tigase":
		return fmt.Sprintf(enable, p.kind, p.token, `<priority xmlns="tigase:push:priority:0"/>`+
			`<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">`+
			`MDEyMzQ1Njc4OWFiY2RlZg==</encrypt>`)
	case "push2":
		return fmt.Sprintf(enable2, "push2.example.net", p.token, w.keys.Public(), w.keys.Auth())
	case "endpoint":
		return fmt.Sprintf(enable2, endpoint, p.token, w.keys.Public(), w.keys.Auth())
	case "browser":
		return `<push xmlns="p1:push"><notification><type>webpush</type><id>` + endpoint + "#" +
			w.keys.Public() + "#" + w.keys.Auth() + `</id></notification></push>`
	}
	return fmt.Sprintf(enable, p.kind, p.token, "")
}

func (w *world) start(store push.Store) {
	w.first = make(map[string][]string)
	w.last = make(map[string][]string)
	key := func(context.Context) (string, error) { return "key", nil }
	own := ownapp.Config{
		FCM: []ownapp.App{{
			Service: "fcm.example.net", AccessToken: key,
			URL: "https://fcm.invalid/v1/projects/chat/messages:send",
		}},
		APNs: []ownapp.App{{
			Service: "apns.example.net", AccessToken: key,
			URL: "https://apns.invalid", BundleID: "com.example.chat",
		}},
		SharedTokens: true, Client: w.server.Client(),
	}
	cfg := push.Config{
		Host: "example.com", Store: store, Publisher: w.newPublisher(),
		Policy: push.Policy{
			CarryStanzas: true, IncludeSender: w.withTexts, IncludeBody: w.withTexts,
			MaxRegistrations: len(kinds),
		},
		Observer: &push.Observer{Sent: w.noteSent},
	}
	var err error
	w.host, _, _, err = ownapp.Start(own, cfg, push.New)
	require.NoError(w.t, err)
}

func (w *world) stop() { assert.NoError(w.t, w.host.Close(w.t.Context())) }

func (w *world) addUser() {
	number := len(w.users)
	u := &user{account: fmt.Sprintf("juliet%d@example.com", number)}
	w.users = append(w.users, u)
	for i, kind := range kinds {
		p := &phone{kind: kind, token: fmt.Sprintf("%02x%02x", number, i)}
		p.client.JID = u.account + "/" + kind
		u.phones = append(u.phones, p)
		s := w.host.Open(p.client)
		answer := s.FromClient(pushhost.XML(`<iq type="set" id="e">` + w.request(p) + `</iq>`))
		require.Nil(w.t, answer.Refusal, kind)
		if (number+i)%2 == 0 {
			s.Close()
			continue
		}
		s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="a"/>`))
		s.ToClient(pushhost.XML(`<presence from="` + room + `/juliet">` +
			`<x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x></presence>`))
		s.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="1"/>`))
		s.Disconnected()
		p.session = s
	}
}

func (w *world) deliver(u *user, stanza string) {
	x := pushhost.XML(strings.ReplaceAll(stanza, "USER", u.account))
	if strings.HasPrefix(stanza, "<message") {
		w.messages++
		id := fmt.Sprint("a", w.messages)
		x = pushhost.AddStanzaID(x, u.account, id)
		w.host.Message(u.account, id, x)
	}
	for _, p := range u.phones {
		if p.session != nil {
			p.session.ToClient(x)
			p.client.Queue = append(p.client.Queue, x)
		}
	}
}

// deliverAll delivers one of the lists to each user.
func (w *world) deliverAll(lists [][]string) {
	for i, u := range w.users {
		for _, stanza := range lists[i] {
			u.got = append(u.got, fmt.Sprintf("%.300q", stanza))
			w.deliver(u, stanza)
		}
	}
}

// Ordinary returns an ordinary message. Its sender and its ID have the name.
func Ordinary(name string) string {
	return fmt.Sprintf(`<message type="chat" from="%s@example.net/a" to="USER" id="%[1]s">`+
		`<body>Hi</body></message>`, name)
}

// write delivers an ordinary message to each user.
func (w *world) write(name string) {
	for _, u := range w.users {
		w.deliver(u, Ordinary(name))
	}
}

// expect waits, and checks that name's message has alerted each phone.
func (w *world) expect(name string, d time.Duration) {
	synctest.Sleep(d)
	hasName := func(payload string) bool { return strings.Contains(payload, name) }
	for _, u := range w.users {
		var silent []string
		for i, p := range u.phones {
			alerts := w.takeAlerts(p.token)
			if len(alerts) == 0 || i >= 2 && !slices.ContainsFunc(alerts, hasName) {
				silent = append(silent, p.kind)
			}
		}
		if silent != nil {
			w.t.Errorf("%s has not alerted %v of %s after:\n%s",
				name, silent, u.account, strings.Join(u.got, "\n"))
		}
	}
}

// noteSent records the stanzas of the first and the last publish to a device.
func (w *world) noteSent(_ time.Time, n *push.Notification) {
	var carried []string
	for _, c := range n.Carried {
		carried = append(carried,
			fmt.Sprintf("%s %.40q %.40q", c.Kind(), c.Stanza.From, c.Stanza.MessageID))
	}
	device := fmt.Sprint(n.Account, " ", n.Service, " ", n.Node)
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, isKnown := w.first[device]; !isKnown {
		w.first[device] = carried
	}
	w.last[device] = carried
}

// restart restarts the server, and ends the outage. It checks that the first
// try afterwards carries the same stanzas as the last one before.
func (w *world) restart(open func() push.Store) {
	var sleeping []*phone
	for _, u := range w.users {
		for _, p := range u.phones {
			if p.session != nil {
				p.client.State = p.session.State()
				sleeping = append(sleeping, p)
			}
		}
	}
	w.stop()
	synctest.Wait()
	before := w.last
	w.isDown.Store(false)
	w.start(open())
	for _, p := range sleeping {
		p.session = w.host.Open(p.client)
	}
	synctest.Sleep(4 * time.Minute)
	for device, carried := range before {
		assert.ElementsMatch(w.t, carried, w.first[device], device)
	}
}
