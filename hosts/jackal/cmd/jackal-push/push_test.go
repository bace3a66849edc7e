//go:build unix

package main

import (
	"bytes"
	"encoding/base64"
	"io"
	"path/filepath"
	"testing"
	"time"

	adminpb "github.com/ortuman/jackal/pkg/admin/pb"
	jackalserver "github.com/ortuman/jackal/pkg/jackal"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	pushjackal "github.com/xmpp-push/push/hosts/jackal"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// quick returns a configuration with short times. Only the limits for clients
// are long, so that a slow client is not notified and keeps its session. Stop
// fails if the module has misused package pushhost.
func quick() pushjackal.Config {
	policy := push.Policy{Delay: 20 * time.Millisecond, MinInterval: 20 * time.Millisecond}
	return pushjackal.Config{
		Push:       push.Config{Strict: true, Policy: policy},
		AckRequest: 20 * time.Millisecond, AckDelay: time.Hour,
		HibernateTime: time.Hour,
	}
}

// ready starts a server with a push service, and with the clients juliet and
// romeo.
func ready(t *testing.T, cfg pushjackal.Config) (*testServer, *pushService) {
	t.Helper()
	dir := t.TempDir()
	addUsers(t, dir)
	ts := start(t, dir, cfg)
	return ts, ts.connect()
}

func TestFeature(t *testing.T) {
	ts, _ := ready(t, quick())
	c := ts.login(juliet, nil)
	for _, to := range []string{juliet, "localhost"} {
		info := c.iq("get", to, `<query xmlns='http://jabber.org/protocol/disco#info'/>`)
		var features []string
		for _, f := range info.Find("query").Children() {
			features = append(features, f.Get("var"))
		}
		require.Subset(t, features, push.Offer{Presence: true}.Features())
	}
}

// The push service knows a device only together with its domain, as that of
// Conversations does.
func TestSeveralDomains(t *testing.T) {
	cfg := quick()
	replies := observeReplies(&cfg)
	dir := t.TempDir()
	addUsers(t, dir)
	ts := startWith(t, dir, cfg, addSecondDomain)
	ts.connect().Answer(func(p peer.Publish) (errorType, condition string) {
		if p.From != p.Node {
			return "cancel", "item-not-found"
		}
		return "", ""
	})
	for _, domain := range []string{"localhost", secondDomain} {
		account := "juliet@" + domain
		c := ts.login(account, nil)
		c.enablePush(domain)
		c.Close()
		ts.decided("session-close", account)
		ts.login(romeo, nil).message(account, "hello")
		require.Equal(t, push.OutcomeAccepted, nextReply(t, replies).Classify(), domain)
	}
}

// observeReplies returns a channel that gets the replies to publishes.
func observeReplies(cfg *pushjackal.Config) <-chan push.Reply {
	replies := make(chan push.Reply, 16)
	cfg.Push.Observer = &push.Observer{
		Replied: func(_ time.Time, _ *push.Notification, r push.Reply, _ push.Result,
			_ time.Duration) {
			replies <- r
		},
	}
	return replies
}

func nextReply(t *testing.T, replies <-chan push.Reply) (r push.Reply) {
	t.Helper()
	select {
	case r = <-replies:
	case <-time.After(patience):
		require.FailNow(t, "no reply")
	}
	return r
}

// A client gets a message, and its session ends. Only a logout without stream
// management shows that the message has arrived.
func TestLogout(t *testing.T) {
	for name, c := range map[string]struct {
		managed   bool
		end       func(*peer.Client)
		publishes int
	}{
		"logout":          {end: (*peer.Client).Close},
		"lost connection": {end: (*peer.Client).Drop, publishes: 1},
		"unacknowledged":  {managed: true, end: (*peer.Client).Close, publishes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			ts, service := ready(t, quick())
			phone := ts.login(juliet, nil)
			phone.enablePush("phone")
			if c.managed {
				phone.enableSM()
				phone.Deaf()
			}
			ts.login(romeo, nil).message(juliet, "hello")
			phone.awaitMessage("hello")
			c.end(phone.Client)
			ts.decided("session-close", juliet)
			ts.stop()
			for range c.publishes {
				service.next() // the service records a publish only after its reply
			}
			service.none()
		})
	}
}

func TestOffline(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	ts.decided("session-close", juliet)

	ts.login(romeo, nil).message(juliet, "hello")
	require.Equal(t, publish{"phone", "secret of phone", "New Message!", "1"}, service.next())

	d := ts.decided("archive-added", juliet)
	require.True(t, d.notify)
	require.Equal(t, "archived", d.rule)
	require.Equal(t, push.ReasonSeen.String(), ts.decided("offline", juliet).reason)
	require.Equal(t, push.ReasonNoRegistration.String(), ts.decided("archive-added", romeo).reason)
	service.none()
}

// TestNoStore sends messages with the hint no-store, which jackal archives
// nevertheless.
func TestNoStore(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	ts.decided("session-close", juliet)
	r := ts.login(romeo, nil)
	r.message(juliet, "typing", `<no-store xmlns='urn:xmpp:hints'/>`)
	r.message(juliet, "hello")
	require.Equal(t, "1", service.next().count)
	service.none()
}

// TestCall sends a call, which no archive stores. It must notify all devices at
// once, even connected ones.
func TestCall(t *testing.T) {
	ts, service := ready(t, quick())
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	phone.enablePush("phone")
	tablet.enablePush("tablet")
	tablet.Close()
	ts.decided("session-close", juliet)
	r := ts.login(romeo, nil)
	r.send(`<message type='chat' to='%s' id='call'><propose xmlns='urn:xmpp:jingle-message:0' id='c'/></message>`, juliet)
	nodes := []string{service.next().node, service.next().node}
	require.ElementsMatch(t, []string{"phone", "tablet"}, nodes)
	require.Equal(t, "urgent", ts.decided("archive-added", juliet).class)

	// The phone takes the call, and the tablet stops ringing.
	phone.send(`<message type='chat' to='%s' id='taken'><proceed xmlns='urn:xmpp:jingle-message:0' id='c'/></message>`, romeo)
	phone.sync()
	require.Equal(t, "tablet", service.next().node)
	service.none()
}

func TestHibernated(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Deaf()
	r := ts.login(romeo, nil)
	r.message(juliet, "unacknowledged")
	c.Drop()
	d := ts.decided("hibernation-start", juliet)
	require.Equal(t, 72*time.Hour, ts.advised(0))
	service.next()
	r.message(juliet, "queued")
	require.Equal(t, publish{"phone", "secret of phone", "New Message!", "2"}, service.next())
	queued := ts.decided("stanza-queued", juliet)
	require.True(t, queued.notify)
	require.NotEqual(t, d.stanzas, queued.stanzas)
	require.Equal(t, time.Duration(0), ts.advised(1),
		"after a notification, the session is kept for the normal time")
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason)
	require.Equal(t, push.ReasonHibernated.String(), ts.decided("archive-added", juliet).reason)
	service.none()
}

func TestResumed(t *testing.T) {
	cfg := quick()
	cfg.Push.Policy.Delay, cfg.Push.Policy.DelayImportant = time.Hour, true
	ts, service := ready(t, cfg)
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Drop()
	ts.decided("hibernation-start", juliet)
	r := ts.login(romeo, nil)
	r.message(juliet, "while away")
	require.True(t, ts.decided("stanza-queued", juliet).notify)
	require.Equal(t, push.ReasonHibernated.String(), ts.decided("archive-added", juliet).reason)

	c = ts.login(juliet, c)
	c.awaitMessage("while away")
	require.Equal(t, push.ReasonResumed.String(), ts.decided("hibernation-end", juliet).reason)
	r.message(juliet, "here again")
	c.awaitMessage("here again")
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason,
		"the resumed session must belong to the registration")
	service.none()

	c.Drop()
	ts.decided("hibernation-start", juliet)
	r.message(juliet, "away again")
	require.True(t, ts.decided("stanza-queued", juliet).notify)
}

// TestResumedBeforeDisconnect resumes a session before the server has noticed
// the loss of its connection. Such a session was never hibernated.
func TestResumedBeforeDisconnect(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	again := ts.login(juliet, c)
	ts.decided("hibernation-end", juliet)
	ts.login(romeo, nil).message(juliet, "hello")
	again.awaitMessage("hello")
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason)
	service.none()
}

// TestHibernationTimeout checks how long sessions are kept. If push can wake
// the device, the session is kept until the device was notified, and then for
// the normal time. Other sessions are kept for the normal time.
func TestHibernationTimeout(t *testing.T) {
	// On a busy machine, a short normal time can end before the Engine has
	// extended it. Only then is a longer one needed.
	for _, normal := range []time.Duration{50 * time.Millisecond, time.Second, 15 * time.Second} {
		if hibernationTimeout(t, normal) {
			return
		}
		t.Logf("the phone's session has ended after the normal time of %v", normal)
	}
	t.Error("the phone's session was never kept until its notification")
}

// hibernationTimeout runs TestHibernationTimeout with the given normal time. It
// returns false if the phone's session has ended before the first message.
func hibernationTimeout(t *testing.T, normal time.Duration) bool {
	cfg := quick()
	cfg.HibernateTime = normal
	ts, service := ready(t, cfg)
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	phone.enablePush("phone")
	phone.enableSM()
	phone.Drop()
	ts.decided("hibernation-start", juliet)
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)
	ts.decided("session-close", juliet) // the tablet's session; the phone's normal time is over too

	r := ts.login(romeo, nil)
	r.message(juliet, "wake up")
	archived := ts.decided("archive-added", juliet).reason
	if archived == push.ReasonNoSession.String() {
		return false
	}
	require.True(t, ts.decided("stanza-queued", juliet).notify)
	service.next()
	// The session ends soon after the push. The message may be archived after
	// that.
	require.Contains(t, []string{push.ReasonHibernated.String(), push.ReasonSeen.String()},
		archived)
	ts.decided("session-close", juliet)

	r.message(juliet, "too late")
	require.Equal(t, push.ReasonNoSession.String(), ts.decided("archive-added", juliet).reason)
	service.next()
	service.none()
	return true
}

// TestResumeOfOtherAccount tries to resume another account's session. jackal
// ends the session before it checks the owner, so the module must prevent that.
func TestResumeOfOtherAccount(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Drop()
	ts.decided("hibernation-start", juliet)
	r := ts.login(romeo, nil)
	previd, err := base64.StdEncoding.DecodeString(c.ResumeID())
	require.NoError(t, err)
	name, _, _ := bytes.Cut(previd, []byte{0})
	forged := base64.StdEncoding.EncodeToString(append(name, 0, 'x'))
	answer, err := r.Exchange(patiently(t), element.New(nsSM, "resume", "h", "0", "previd", forged))
	require.NoError(t, err)
	require.Equal(t, "failed", answer.Name.Local)
	ts.decided("session-close", juliet)
	r.message(juliet, "hello")
	require.Equal(t, push.ReasonNoSession.String(), ts.decided("archive-added", juliet).reason)
	service.next()
}

func TestAckDelayed(t *testing.T) {
	cfg := quick()
	cfg.AckDelay = 50 * time.Millisecond
	ts, service := ready(t, cfg)
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Deaf()
	r := ts.login(romeo, nil)
	r.message(juliet, "one")
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason)
	require.Equal(t, push.ReasonUnacknowledged.String(), ts.decided("ack-delayed", juliet).reason)
	service.next()
	r.message(juliet, "two") // no further request is sent while a reply is due
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason)
	require.Equal(t, push.ReasonUnacknowledged.String(), ts.decided("ack-delayed", juliet).reason)
	service.next()

	c.awaitMessage("two")
	c.Hear()
	c.Ack()
	c.sync()
	service.none() // on a busy machine, the next acknowledgement can be late too
	r.message(juliet, "three")
	c.awaitMessage("three")
	require.Equal(t, push.ReasonLive.String(), ts.decided("archive-added", juliet).reason)
}

// TestPartialAck acknowledges some of the stanzas. Without the module, jackal
// would send the others again.
func TestPartialAck(t *testing.T) {
	ts, _ := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enableSM()
	c.Deaf()
	r := ts.login(romeo, nil)
	r.message(juliet, "one")
	c.awaitMessage("one")
	r.message(juliet, "two")
	c.awaitMessage("two")
	c.send(`<a xmlns='%s' h='1'/><iq type='get' id='next' to='localhost'><ping xmlns='urn:xmpp:ping'/></iq>`, nsSM)
	next := c.await("a stanza", func(e *element.Element) bool {
		return e.Name.Local == "message" || e.Name.Local == "iq"
	})
	require.Equal(t, "iq", next.Name.Local, "%+v", next)
}

// TestAckTimeout checks a client that does not answer a request for
// acknowledgement. jackal closes the connection and discards the unacknowledged
// stanzas, instead of hibernating the session.
func TestAckTimeout(t *testing.T) {
	cfg := quick()
	cfg.AckRequest, cfg.AckDelay = -1, time.Hour
	dir := t.TempDir()
	addUsers(t, dir)
	ts := startWith(t, dir, cfg, func(c *jackalserver.Config) {
		c.Modules.Stream.WaitForAckTimeout = 100 * time.Millisecond
	})
	service := ts.connect()
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Deaf()
	ts.login(romeo, nil).message(juliet, "hello")
	c.awaitMessage("hello")
	for range 24 { // jackal requests an acknowledgement after 25 stanzas
		c.sync()
	}
	require.True(t, ts.decided("ack-delayed", juliet).notify)
	ts.decided("session-close", juliet)
	service.next()
}

func TestTwoDevices(t *testing.T) {
	ts, service := ready(t, quick())
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	phone.enablePush("phone")
	phone.enableSM()
	tablet.enablePush("tablet")
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)
	r := ts.login(romeo, nil)
	r.message(juliet, "hello")
	phone.awaitMessage("hello")
	require.Equal(t, "tablet", service.next().node)
	tablet = ts.login(juliet, tablet)
	tablet.awaitMessage("hello")
	ts.decided("hibernation-end", juliet)

	phone.Ack() // otherwise the first message would notify the phone too
	phone.Close()
	ts.decided("session-close", juliet)
	r.message(juliet, "bye")
	tablet.awaitMessage("bye")
	require.Equal(t, "phone", service.next().node)
	service.none()
}

func TestCarbons(t *testing.T) {
	ts, service := ready(t, quick())
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	tablet.enablePush("tablet")
	tablet.request(`<enable xmlns='urn:xmpp:carbons:2'/>`)
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)

	phone.message(romeo, "sent by the phone")
	sent := ts.decided("stanza-queued", juliet)
	require.False(t, sent.notify, "a copy of a sent message must not notify the tablet")
	require.Equal(t, "plain", sent.class)

	r := ts.login(romeo, nil)
	r.message(phone.JID, "for the phone")
	received := ts.decided("stanza-queued", juliet)
	require.Equal(t, "important", received.class)
	require.Equal(t, "New Message!", service.next().body)
	service.none()
}

func TestDisable(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enablePush("other")
	c.request(`<disable xmlns='urn:xmpp:push:0' jid='push.localhost' node='phone'/>`)
	c.Close()
	ts.decided("session-close", juliet)
	r := ts.login(romeo, nil)
	r.message(juliet, "hello")
	require.Equal(t, "other", service.next().node)
	ts.decided("archive-added", juliet)

	c = ts.login(juliet, nil)
	c.request(`<disable xmlns='urn:xmpp:push:0' jid='push.localhost'/>`)
	c.Close()
	ts.decided("push-disable", juliet)
	r.message(juliet, "hello")
	require.Equal(t, push.ReasonNoRegistration.String(), ts.decided("archive-added", juliet).reason)
	service.none()
}

func TestErrorDisables(t *testing.T) {
	ts, service := ready(t, quick())
	service.Answer(func(peer.Publish) (string, string) { return "cancel", "item-not-found" })
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	ts.decided("session-close", juliet)
	r := ts.login(romeo, nil)
	r.message(juliet, "one")
	service.next()
	ts.changed(push.ChangeDisabled, juliet)
	ts.decided("archive-added", juliet)
	r.message(juliet, "two")
	require.Equal(t, push.ReasonDisabled.String(), ts.decided("archive-added", juliet).reason)
	service.none()

	service.Answer(nil)
	c = ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	ts.decided("push-enable", juliet)
	ts.decided("session-close", juliet)
	r.message(juliet, "three")
	service.next()
}

func TestRestart(t *testing.T) {
	dir := t.TempDir()
	addUsers(t, dir)
	open := func() (pushjackal.Config, io.Closer) {
		cfg := quick()
		store, closer, err := openStore(t.Context(), filepath.Join(dir, "push.db"))
		require.NoError(t, err)
		cfg.Push.Store = store
		return cfg, closer
	}
	cfg, closer := open()
	ts := start(t, dir, cfg)
	ts.login(juliet, nil).enablePush("phone")
	ts.stop()
	require.NoError(t, closer.Close())

	cfg, closer = open()
	ts = start(t, dir, cfg)
	service := ts.connect()
	ts.login(romeo, nil).message(juliet, "hello")
	require.Equal(t, publish{"phone", "secret of phone", "New Message!", "1"}, service.next())
	ts.stop()
	require.NoError(t, closer.Close())
}

// TestComponentReconnects connects a component a second time, which only works
// with the module.
func TestComponentReconnects(t *testing.T) {
	cfg := quick()
	cfg.Push.Policy.RetryMin, cfg.Push.Policy.RetryMax = 20*time.Millisecond, 20*time.Millisecond
	ts, service := ready(t, cfg)
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	ts.decided("session-close", juliet)
	service.Close()
	ts.seen.gone(t)
	service = ts.connect()
	ts.login(romeo, nil).message(juliet, "hello")
	service.next()
}

func TestRefused(t *testing.T) {
	ts, _ := ready(t, quick())
	c := ts.login(juliet, nil)
	for _, refused := range []struct{ typ, to, payload, condition string }{
		{"set", "", `<enable xmlns='urn:xmpp:push:0' node='n'/>`, "bad-request"},
		{"set", "", `<enable xmlns='urn:xmpp:push:0' jid='juliet@localhost' node='n'/>`, "bad-request"},
		{"get", "", `<enable xmlns='urn:xmpp:push:0' jid='push.localhost' node='n'/>`, "not-allowed"},
		{"set", "", `<enable xmlns='urn:xmpp:push2:0'><service>push.localhost</service><client>c</client></enable>`, "service-unavailable"},
		{"set", romeo, `<enable xmlns='urn:xmpp:push:0' jid='push.localhost' node='n'/>`, "forbidden"},
	} {
		e := c.iq(refused.typ, refused.to, refused.payload)
		require.Equal(t, "error", e.Get("type"), refused.payload)
		require.NotNil(t, e.Find(refused.condition), "%s: %+v", refused.payload, e)
	}
}

// TestNodeWithSpecialCharacters uses a node with special characters, because
// jackal does not escape attributes.
func TestNodeWithSpecialCharacters(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	e := c.iq("set", "",
		`<enable xmlns='urn:xmpp:push:0' jid='push.localhost' node='&apos;/>&lt;evil a=&quot;&amp;'/>`)
	require.Equal(t, "result", e.Get("type"))
	c.Close()
	ts.decided("session-close", juliet)
	ts.login(romeo, nil).message(juliet, "hello")
	require.Equal(t, `'/><evil a="&`, service.next().node)
}

// TestComponentMessages checks messages from components. A push service can
// revoke a registration, and a room can send a message to an account that has
// not joined it.
func TestComponentMessages(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enablePush("other")
	c.Close()
	ts.decided("session-close", juliet)
	service.send(`<message from='push.localhost' to='%s'><pubsub xmlns='http://jabber.org/protocol/pubsub' node='other'>`+
		`<affiliation jid='%[1]s' affiliation='none'/></pubsub></message>`, juliet)
	ts.decided("affiliation-none", juliet)
	service.send(`<message type='groupchat' id='g' from='room@push.localhost/nurse' to='%s'><body>hello all</body></message>`, juliet)
	require.True(t, ts.decided("room-message", juliet).notify)
	require.Equal(t, "phone", service.next().node)
	service.none()

	// A client is no room, so its message must not notify and must not count.
	r := ts.login(romeo, nil)
	r.send(`<message type='groupchat' to='%s'><body>hello all</body></message>`, juliet)
	r.sync()
	r.message(juliet, "hello")
	require.Equal(t, "2", service.next().count)
}

// TestOwnMessageInRoom writes in a room from the laptop, while the phone
// sleeps. The two clients have different nicknames.
func TestOwnMessageInRoom(t *testing.T) {
	ts, service := ready(t, quick())
	phone, laptop := ts.login(juliet, nil), ts.login(juliet, nil)
	phone.enablePush("phone")
	phone.enableSM()
	for nick, c := range map[string]*client{"juliet": phone, "jules": laptop} {
		service.send(`<presence from='room@push.localhost/%s' to='%s'><x xmlns='http://jabber.org/protocol/muc#user'>`+
			`<status code='110'/></x></presence>`, nick, c.JID)
		c.await("the room's presence", func(e *element.Element) bool { return e.Find("status") != nil })
		// jackal calls its hook after it has sent the presence. Only then does
		// the module know the nickname.
		c.sync()
	}
	phone.Ack()
	phone.sync()
	phone.Drop()
	ts.decided("hibernation-start", juliet)
	say := func(nick, body string) decision {
		for _, c := range []*client{laptop, phone} {
			service.send(`<message type='groupchat' id='%s' from='room@push.localhost/%s' to='%s'><body>%[1]s</body></message>`,
				body, nick, c.JID)
		}
		return ts.decided("stanza-queued", juliet)
	}
	require.False(t, say("jules", "mine").notify)
	require.True(t, say("nurse", "hers").notify)
	require.Equal(t, "1", service.next().count)
	service.none()
}

// TestRevocationByClient checks that a client's revocation raises no event.
func TestRevocationByClient(t *testing.T) {
	ts, _ := ready(t, quick())
	ts.login(juliet, nil).enablePush("phone")
	r := ts.login(romeo, nil)
	r.send(`<message to='%s'><pubsub xmlns='http://jabber.org/protocol/pubsub' node='phone'>`+
		`<affiliation jid='%[1]s' affiliation='none'/></pubsub></message>`, juliet)
	r.message(juliet, "hello")
	ts.decided("archive-added", juliet)
	ts.stop()
	for _, d := range ts.seen.all {
		require.NotEqual(t, "affiliation-none", d.event)
	}
}

// TestForeignStanzaID sends a message with an ID of another archive. jackal
// archives the message under that ID, and adds it to the carbon copy.
func TestForeignStanzaID(t *testing.T) {
	ts, service := ready(t, quick())
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	tablet.enablePush("tablet")
	tablet.request(`<enable xmlns='urn:xmpp:carbons:2'/>`)
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)
	r := ts.login(romeo, nil)
	for _, body := range []string{"one", "two"} {
		r.message(phone.JID, body,
			`<stanza-id xmlns='urn:xmpp:sid:0' by='other@localhost' id='same'/>`)
		require.True(t, ts.decided("stanza-queued", juliet).notify)
		service.next()
	}
}

// TestForgedStanzaID sends messages with an ID in the name of the recipient's
// archive, from a client and from a component.
func TestForgedStanzaID(t *testing.T) {
	const forged = `<stanza-id xmlns='urn:xmpp:sid:0' by='Juliet@localhost' id='forged'/>`
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	ts.login(romeo, nil).message(juliet, "one", forged)
	got := c.awaitMessage("one")
	require.NotContains(t, got.String(), "forged")
	require.Equal(t, juliet, got.Find("stanza-id").Get("by"), "the archive's own ID must stay")

	service.send(`<message type='chat' from='push.localhost' to='%s'><body>two</body>%s</message>`,
		juliet, forged)
	require.NotContains(t, c.awaitMessage("two").String(), "forged")
}

// TestSubscriptionRequest sends requests while the laptop is online, the phone
// has logged out, and the tablet sleeps.
func TestSubscriptionRequest(t *testing.T) {
	ts, service := ready(t, quick())
	laptop, phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil), ts.login(juliet, nil)
	phone.enablePush("phone")
	phone.Close()
	ts.decided("session-close", juliet)
	tablet.enablePush("tablet")
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)

	r := ts.login(romeo, nil)
	r.send(`<presence type='subscribe' to='%s'/>`, juliet)
	isRequest := func(e *element.Element) bool { return e.Get("type") == "subscribe" }
	laptop.await("the request", isRequest)
	nodes := []string{service.next().node, service.next().node}
	require.ElementsMatch(t, []string{"phone", "tablet"}, nodes)
	ts.stop()
	service.none()
}

// jackal drops the request of an account that is already subscribed, so the app
// would find nothing.
func TestSubscriberAsksAgain(t *testing.T) {
	ts, service := ready(t, quick())
	ofType := func(typ string) func(*element.Element) bool {
		return func(e *element.Element) bool { return e.Get("type") == typ }
	}
	phone, r := ts.login(juliet, nil), ts.login(romeo, nil)
	r.send(`<presence type='subscribe' to='%s'/>`, juliet)
	phone.await("the request", ofType("subscribe"))
	phone.send(`<presence type='subscribed' to='%s'/>`, romeo)
	r.await("the approval", ofType("subscribed"))
	phone.enablePush("phone")
	phone.Close()
	ts.decided("session-close", juliet)

	// The first request has raised the event Offline. The next one must be for
	// the message, which has already notified the phone when it was archived.
	ts.decided("offline", juliet)
	r.send(`<presence type='subscribe' to='%s'/>`, juliet)
	r.message(juliet, "hello")
	require.Equal(t, push.ReasonSeen.String(), ts.decided("offline", juliet).reason)
	service.next()
}

// TestCarbonsOfBothAccounts checks that a carbon copy keeps its ID when jackal
// creates the next one.
func TestCarbonsOfBothAccounts(t *testing.T) {
	ts, _ := ready(t, quick())
	phone, tablet := ts.login(juliet, nil), ts.login(juliet, nil)
	r, laptop := ts.login(romeo, nil), ts.login(romeo, nil)
	laptop.request(`<enable xmlns='urn:xmpp:carbons:2'/>`)
	tablet.request(`<enable xmlns='urn:xmpp:carbons:2'/>`)
	tablet.enablePush("tablet")
	tablet.enableSM()
	tablet.Drop()
	ts.decided("hibernation-start", juliet)
	phone.message(r.JID, "hello", `<origin-id xmlns='urn:xmpp:sid:0' id='o'/>`)
	copied := ts.login(juliet, tablet).awaitMessage("hello")
	inner := copied.Find("forwarded").Find("message").Children()
	require.Equal(t, juliet, inner[len(inner)-1].Get("by"))
}

// TestUncountedError resumes a session that has received an error which jackal
// does not count. The next message must not get lost.
func TestUncountedError(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.message("nobody@localhost", "bounces")
	c.Drop()
	ts.decided("hibernation-start", juliet)
	ts.login(romeo, nil).message(juliet, "hello")
	service.next()
	ts.login(juliet, c).awaitMessage("hello")
}

// TestStoredMessages fetches a message from offline storage and from the
// archive. Neither copy is a new message.
func TestStoredMessages(t *testing.T) {
	ts, service := ready(t, quick())
	ts.login(romeo, nil).message(juliet, "hello")
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Deaf()
	c.request(`<query xmlns='urn:xmpp:mam:2'/>`)
	c.Drop()
	require.False(t, ts.decided("hibernation-start", juliet).notify)
	service.none()
}

func TestAccountRemoved(t *testing.T) {
	ts, service := ready(t, quick())
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.Close()
	// This returns an error halfway, because it also deletes data that the user
	// never had.
	_, _ = ts.users().DeleteUser(t.Context(), &adminpb.DeleteUserRequest{Username: "juliet"})
	ts.decided("account-removed", juliet)
	status, err := ts.server.push.Engine().Inspect(t.Context(), juliet)
	require.NoError(t, err)
	require.Empty(t, status.Registrations)
	service.none()
}

// TestStop checks that waiting notifications are sent before the server stops.
func TestStop(t *testing.T) {
	cfg := quick()
	cfg.Push.Policy.Delay, cfg.Push.Policy.DelayImportant = time.Hour, true
	ts, service := ready(t, cfg)
	c := ts.login(juliet, nil)
	c.enablePush("phone")
	c.enableSM()
	c.Drop()
	ts.decided("hibernation-start", juliet)
	ts.login(romeo, nil).message(juliet, "hello")
	ts.decided("stanza-queued", juliet)
	ts.stop()
	service.next()
}
