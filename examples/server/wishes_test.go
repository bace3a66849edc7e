package main

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file tests what clients can ask for: the filters of Tigase, Push 2.0,
// and the content of notifications.

// TestWishes enables push with the settings of Siskin. It checks their effect
// on messages of contacts and others, a room, presence, subscription requests,
// and messages read on the laptop.
func TestWishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorldWith(t, 3, push.Policy{TellRead: true})
		room := w.room()
		romeo, nurse := w.connect("romeo", "balcony"), w.connect("nurse", "kitchen")
		phone, laptop := w.connect("juliet", "phone"), w.connect("juliet", "laptop")
		befriend(w, phone, "juliet", romeo, "romeo")

		// Siskin sends filters as children, and the setting for "away" as an
		// attribute.
		enable := xmlf(`
			<enable xmlns="urn:xmpp:push:0" jid="%s" node="phone" away="true">
				<ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/>
				<muted xmlns="tigase:push:filter:muted:0">
					<item jid="paris@localhost"/>
				</muted>
				<groupchat xmlns="tigase:push:filter:groupchat:0">
					<room jid="%s" allow="mentioned" nick="Juliet"/>
				</groupchat>
				<priority xmlns="tigase:push:priority:0"/>
			</enable>`, pushDomain, room.JID)
		_, err := phone.Request(w.ctx(), "set", "", enable)
		w.ok(err)

		// If a session is connected and not away, there is no notification. If
		// all are away, there is one, because the phone has requested that.
		chat := func(c *peer.Client, text string) {
			t.Helper()
			_, err := c.Chat("juliet@localhost", text)
			w.ok(err)
		}
		show := func(c *peer.Client, what string) {
			p := element.New("", "presence")
			if what != "" {
				p.Add(element.New("", "show").Add(what))
			}
			w.ok(c.Send(p))
			settle() // other clients have their own connections
		}
		chat(romeo, "one")
		w.published(time.Minute)
		show(phone, "away")
		chat(romeo, "two")
		w.published(time.Minute)
		show(laptop, "xa")
		chat(romeo, "three")
		w.published(time.Minute, "phone alert")
		show(laptop, "")

		// Without a session, only messages of contacts and mentions in the room
		// notify.
		phone.Close()
		chat(nurse, "no contact")
		w.published(time.Minute)
		_, err = room.Say("tybalt", "Have at thee", "juliet@localhost")
		w.ok(err)
		w.published(time.Minute)
		_, err = room.Say("nurse", "Where is juliet?", "juliet@localhost")
		w.ok(err)
		w.published(time.Minute, "phone alert")
		chat(romeo, "four")
		w.published(time.Minute, "phone alert")

		// The laptop reports which messages were read. The phone gets the new
		// count silently.
		said, err := laptop.Receive(w.ctx(), func(e *element.Element) bool {
			return peer.BodyOf(e) == "four"
		})
		w.ok(err)
		item := xmlf(`
			<item xmlns="http://jabber.org/protocol/pubsub" id="romeo@localhost">
				<displayed xmlns="urn:xmpp:mds:displayed:0">
					<stanza-id xmlns="urn:xmpp:sid:0" id="%s" by="juliet@localhost"/>
				</displayed>
			</item>`, said.Child(nsStanID, "stanza-id").Get("id"))
		_, err = laptop.Request(w.ctx(), "set", "", xmlf(`
			<pubsub xmlns="http://jabber.org/protocol/pubsub">
				<publish node="urn:xmpp:mds:displayed:0">%s</publish>
			</pubsub>`, item))
		w.ok(err)
		w.published(time.Minute, "phone plain")

		// The user's own setting in the bookmark also counts. It is "never".
		_, err = laptop.Request(w.ctx(), "set", "", xmlf(`
			<pubsub xmlns="http://jabber.org/protocol/pubsub">
				<publish node="urn:xmpp:bookmarks:1">
					<item id="%s">
						<conference xmlns="urn:xmpp:bookmarks:1">
							<nick>Juliet</nick>
							<extensions>
								<notify xmlns="urn:xmpp:notification-settings:1">
									<never/>
								</notify>
							</extensions>
						</conference>
					</item>
				</publish>
			</pubsub>`, room.JID))
		w.ok(err)
		_, err = room.Say("nurse", "Juliet!", "juliet@localhost")
		w.ok(err)
		w.published(time.Minute)

		// A stranger sends a subscription request. The phone only wants
		// notifications of contacts, so it gets none. Without that setting, it
		// gets one.
		laptop.Close()
		ask := func(c *peer.Client) {
			w.ok(c.Send(element.New("", "presence", "type", "subscribe", "to", "juliet@localhost")))
		}
		ask(nurse)
		w.published(time.Minute)
		phone = w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		// A request that is still pending would not be delivered again.
		w.ok(nurse.Send(newPresence("unsubscribe", "", "juliet@localhost")))
		ask(nurse)
		w.published(time.Minute, "phone alert")
		seen := w.svc.Seen()
		if p := seen[len(seen)-1]; p.Count != "" || p.Requests != "1" {
			t.Errorf("message-count %q, want none; pending-subscription-count %q, want 1", p.Count,
				p.Requests)
		}
	})
}

// TestPrivateMessages marks private messages of a room's occupant as read on
// the laptop (XEP-0490). The messages of the room and of other occupants must
// remain unread.
func TestPrivateMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorldWith(t, 3, push.Policy{TellRead: true})
		room := w.room()
		laptop, phone := w.connect("juliet", "laptop"), w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		count := func(want string) {
			t.Helper()
			if seen := w.svc.Seen(); seen[len(seen)-1].Count != want {
				t.Errorf("message-count %q, want %q", seen[len(seen)-1].Count, want)
			}
		}
		_, err := room.Say("romeo", "aloud", "juliet@localhost")
		w.ok(err)
		w.published(time.Minute, "phone alert")
		w.ok(room.Whisper("nurse", "psst", "juliet@localhost"))
		w.published(time.Minute, "phone alert")
		w.ok(room.Whisper("romeo", "psst, psst", "juliet@localhost"))
		w.published(time.Minute, "phone alert")
		count("3")
		said, err := laptop.Receive(w.ctx(), func(e *element.Element) bool {
			return peer.BodyOf(e) == "psst, psst"
		})
		w.ok(err)
		item := xmlf(`
			<item xmlns="http://jabber.org/protocol/pubsub" id="%s">
				<displayed xmlns="urn:xmpp:mds:displayed:0">
					<stanza-id xmlns="urn:xmpp:sid:0" id="%s" by="juliet@localhost"/>
				</displayed>
			</item>`, room.JID+"/romeo", said.Child(nsStanID, "stanza-id").Get("id"))
		_, err = laptop.Request(w.ctx(), "set", "", xmlf(`
			<pubsub xmlns="http://jabber.org/protocol/pubsub">
				<publish node="urn:xmpp:mds:displayed:0">%s</publish>
			</pubsub>`, item))
		w.ok(err)
		w.published(time.Minute, "phone plain")
		count("2")
	})
}

// TestMediatedInvitation invites a user with two clients through a room, and
// names the full JID of one client. The other client must get a carbon copy.
// The phone without a session must be notified of the archived invitation,
// because it wants notifications of contacts.
func TestMediatedInvitation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3)
		room := w.room()
		romeo, desk, laptop, phone := w.connect("romeo", "balcony"), w.connect("juliet", "desk"),
			w.connect("juliet", "laptop"), w.connect("juliet", "phone")
		befriend(w, romeo, "romeo", laptop, "juliet")
		w.ok(laptop.EnableCarbons(w.ctx()))
		_, err := phone.Request(w.ctx(), "set", "", xmlf(`
			<enable xmlns="urn:xmpp:push:0" jid="%s" node="phone">
				<ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/>
			</enable>`, pushDomain))
		w.ok(err)
		phone.Close()
		w.ok(room.Invite("romeo@localhost/balcony", "juliet@localhost/desk"))
		w.published(time.Minute, "phone alert")
		for _, c := range []*peer.Client{desk, laptop} {
			_, err := c.Receive(w.ctx(), func(e *element.Element) bool {
				if received := e.Child(nsCarbons, "received"); received != nil {
					e = received.Child("urn:xmpp:forward:0", "forwarded").First()
				}
				return isInvitation(e)
			})
			w.ok(err)
		}
		w.ok(room.Invite("stranger@localhost/x", "juliet@localhost/desk"))
		w.published(time.Minute)
	})
}

// TestCallOutsideArchive calls an account without an archive. The phone without
// a session must ring, and stop ringing.
func TestCallOutsideArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3)
		romeo, laptop, phone := w.connect("romeo", "balcony"), w.connect("juliet", "laptop"),
			w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		_, err := laptop.Request(w.ctx(), "set", "",
			element.New(nsMAM, "prefs", "default", "never"))
		w.ok(err)
		call := func(action string) {
			w.ok(romeo.Send(callMessage("juliet@localhost", action)))
		}
		_, err = romeo.Chat("juliet@localhost", "one")
		w.ok(err)
		w.published(time.Minute)
		call("propose")
		w.published(time.Minute, "phone alert")
		call("retract")
		w.published(time.Minute, "phone plain")
	})
}

// room adds a component with a room, which is closed with the world.
func (w *world) room() *peer.Room {
	w.t.Helper()
	r, err := peer.ConnectRoom(pipe(w.srv.ServeComponent), "verona", "rooms.localhost", "secret")
	w.ok(err)
	w.t.Cleanup(r.Close)
	return r
}

// TestRoomNickname checks that the user's nickname comes from the room, and not
// from the bookmark. Messages that the user sends on the laptop must not notify
// the phone. Messages of somebody else who now has the nickname in the bookmark
// must notify it.
func TestRoomNickname(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2)
		room := w.room()
		laptop, phone := w.connect("juliet", "laptop"), w.connect("juliet", "phone")
		_, err := laptop.Request(w.ctx(), "set", "", xmlf(`
			<pubsub xmlns="http://jabber.org/protocol/pubsub">
				<publish node="urn:xmpp:bookmarks:1">
					<item id="%s">
						<conference xmlns="urn:xmpp:bookmarks:1">
							<nick>juliet</nick>
						</conference>
					</item>
				</publish>
			</pubsub>`, room.JID))
		w.ok(err)
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		say := func(nick string, want ...string) {
			t.Helper()
			_, err := room.Say(nick, "hi", "juliet@localhost")
			w.ok(err)
			w.published(time.Minute, want...)
		}
		seat := func(nick string, left bool) {
			t.Helper()
			w.ok(room.Seat("juliet@localhost/laptop", nick, left))
			_, err := laptop.Receive(w.ctx(), func(e *element.Element) bool {
				return e.Name.Local == "presence"
			})
			w.ok(err)
		}
		say("juliet") // only the nickname in the bookmark is known
		seat("juliet_", false)
		say("juliet_")
		say("juliet", "phone alert")
		seat("juliet_", true) // the room assigns another nickname (XEP-0045 §7.6)
		seat("capulet", false)
		say("capulet")
		say("juliet_", "phone alert")
		seat("capulet", true)
		say("juliet")
		say("capulet", "phone alert")
	})
}

// overTCP runs the server and a push service until the test ends. It returns a
// function that logs a client in.
func overTCP(t *testing.T, dir string) (*world, func(user, resource string) *peer.Client) {
	t.Helper()
	told, stop := started(t, "-data", dir, "-user", "juliet:pw", "-user", "romeo:pw", "-user",
		"nurse:pw", "-component-secret", "s")
	service, err := peer.ConnectService(dialTCP(t, told["components"]), pushDomain, "s")
	w := &world{t: t, svc: service}
	w.ok(err)
	var clients []*peer.Client
	t.Cleanup(func() {
		for _, c := range clients {
			c.Close()
		}
		service.Close()
		stop()
	})
	return w, func(user, resource string) *peer.Client {
		t.Helper()
		c, err := peer.Connect(dialTCP(t, told["clients"]), w.login(user, resource))
		w.ok(err)
		w.ok(c.Available())
		clients = append(clients, c)
		return c
	}
}

// TestTypingElsewhere types in a chat on the laptop, while the phone has no
// session. The laptop only reports this by a chat state, which is not archived.
// The next notification must not count the messages of that chat.
func TestTypingElsewhere(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	w, login := overTCP(t, t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	laptop, phone, romeo, nurse := login("juliet", "laptop"), login("juliet", "phone"),
		login("romeo", "balcony"), login("nurse", "kitchen")
	w.ok(phone.EnablePush(ctx, pushDomain, "n1", ""))
	phone.Close()
	say := func(c *peer.Client, text, count string) {
		t.Helper()
		_, err := c.Chat("juliet@localhost", text)
		w.ok(err)
		p, err := w.svc.Next(ctx)
		w.ok(err)
		if !p.Alert || p.Count != count {
			t.Errorf("%q: message-count %q, alert %v, want %s and true", text, p.Count,
				p.Alert, count)
		}
		w.ok(laptop.Body(ctx, text))
	}
	say(romeo, "one", "1")
	say(romeo, "two", "2")
	w.ok(laptop.Send(xmlf(`
		<message to="romeo@localhost" type="chat">
			<composing xmlns="http://jabber.org/protocol/chatstates"/>
		</message>`)))
	_, err := romeo.Receive(ctx, func(e *element.Element) bool {
		return e.Child("http://jabber.org/protocol/chatstates", "composing") != nil
	})
	w.ok(err)
	say(nurse, "three", "1")
}

// TestReactionsByPush2 sends a reaction to a message of the user, whose phone
// uses Push 2.0 and wants the content of important messages. The phone must
// receive the reaction. When the reaction is removed, the phone must not be
// notified.
func TestReactionsByPush2(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	w, login := overTCP(t, t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	phone, romeo := login("juliet", "phone"), login("romeo", "balcony")
	d := w.enable2(phone, "important")
	id, err := phone.Chat("romeo@localhost", "good night")
	w.ok(err)
	w.ok(romeo.Body(ctx, "good night"))
	phone.Close()

	react := func(emoji ...string) {
		reactions := element.New("urn:xmpp:reactions:0", "reactions", "id", id)
		for _, e := range emoji {
			reactions.Add(element.New("urn:xmpp:reactions:0", "reaction").Add(e))
		}
		w.ok(romeo.Send(xmlf(`
			<message to="juliet@localhost" type="chat" id="%s">
				%s
				<store xmlns="urn:xmpp:hints"/>
			</message>`, "r"+id, reactions)))
	}
	receive := func() *element.Element {
		m, err := w.svc.Message(ctx)
		w.ok(err)
		if got := m.Child(nsPush2Enable, "notification").Child(nsPush2Enable,
			"priority").Text(); got != "normal" {
			t.Errorf("priority %q, want normal", got)
		}
		return d.open(w, m)
	}
	react("🌹")
	if m := receive(); m.Child("urn:xmpp:reactions:0", "reactions").Get("id") != id ||
		m.Child("urn:xmpp:reactions:0", "reactions").First().Text() != "🌹" {
		t.Errorf("the device received %s, want the reaction", m)
	}
	react()
	_, err = romeo.Chat("juliet@localhost", "sweet sorrow")
	w.ok(err)
	if m := receive(); m.Child("", "body").Text() != "sweet sorrow" {
		t.Errorf("the device received %s, want the next message", m)
	}
}

// TestReplyFromStrangerAfterRestart uses a phone that only wants notifications
// of contacts. Its user writes to somebody who is not a contact. The reply must
// notify the phone, even if it arrives after a restart of the server.
func TestReplyFromStrangerAfterRestart(t *testing.T) {
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	t.Run("before", func(t *testing.T) {
		w, login := overTCP(t, dir)
		phone, nurse := login("juliet", "phone"), login("nurse", "kitchen")
		w.ignoreUnknown(phone)
		_, err := phone.Chat("nurse@localhost", "are you there?")
		w.ok(err)
		w.ok(nurse.Body(ctx, "are you there?"))
	})
	t.Run("after", func(t *testing.T) {
		w, login := overTCP(t, dir)
		romeo, nurse := login("romeo", "balcony"), login("nurse", "kitchen")
		_, err := romeo.Chat("juliet@localhost", "a stranger's")
		w.ok(err)
		_, err = nurse.Chat("juliet@localhost", "madam!")
		w.ok(err)
		p, err := w.svc.Next(ctx)
		w.ok(err)
		if !p.Alert || p.Count != "1" {
			t.Errorf("message-count %q, alert %v; want 1 and true, for the reply only",
				p.Count, p.Alert)
		}
	})
}

// ignoreUnknown enables push for contacts only, as Siskin does.
func (w *world) ignoreUnknown(phone *peer.Client) {
	w.t.Helper()
	_, err := phone.Request(w.ctx(), "set", "", xmlf(`
		<enable xmlns="urn:xmpp:push:0" jid="%s" node="n1">
			<ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/>
		</enable>`, pushDomain))
	w.ok(err)
}

// TestReplyFromStrangerAfterMonth is like TestReplyFromStrangerAfterRestart,
// but the reply arrives after a month. By then, the Engine has forgotten that
// the user wrote, but the server has not.
func TestReplyFromStrangerAfterMonth(t *testing.T) {
	bubble(t, func(w *world) {
		phone, romeo, nurse := w.connect("juliet", "phone"), w.connect("romeo", "balcony"),
			w.connect("nurse", "kitchen")
		w.ignoreUnknown(phone)
		_, err := phone.Chat("nurse@localhost", "are you there?")
		w.ok(err)
		phone.Close()
		time.Sleep(31 * 24 * time.Hour)
		_, err = romeo.Chat("juliet@localhost", "a stranger's")
		w.ok(err)
		w.published(time.Minute)
		_, err = nurse.Chat("juliet@localhost", "madam!")
		w.ok(err)
		w.published(time.Minute, "n1 alert")
	})
}

// device is a phone with Push 2.0, which shows messages without connecting.
type device struct {
	*peer.Client
	private *ecdh.PrivateKey
	auth    []byte
}

const nsPush2Enable = "urn:xmpp:push2:0"

// enable2 enables push like the SDK of Borogove and Snikket.
func (w *world) enable2(c *peer.Client, profile string) *device {
	w.t.Helper()
	private, err := ecdh.P256().GenerateKey(rand.Reader)
	w.ok(err)
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	w.ok(err)
	der, err := x509.MarshalPKCS8PrivateKey(signer)
	w.ok(err)
	d := &device{Client: c, private: private, auth: make([]byte, 16)}
	_, _ = rand.Read(d.auth)
	b64 := base64.StdEncoding.EncodeToString
	text := func(name, text string, attrs ...string) *element.Element {
		return element.New("urn:xmpp:push2:send:sce+rfc8291+rfc8292:0", name, attrs...).Add(text)
	}
	send := element.New("urn:xmpp:push2:send:sce+rfc8291+rfc8292:0", "send").Add(
		text("ua-public", b64(private.PublicKey().Bytes())), text("auth-secret", b64(d.auth)),
		text("jwt-alg", "ES256"), text("jwt-key", b64(der)),
		text("jwt-claim", "https://push.example.net", "name", "aud"))
	_, err = c.Request(w.ctx(), "set", "", xmlf(`
		<enable xmlns="urn:xmpp:push2:0">
			<service>%s</service>
			<client>%s</client>
			<match profile="%s">%s</match>
		</enable>`, pushDomain, "client-of-"+c.JID, "urn:xmpp:push2:match:"+profile, send))
	w.ok(err)
	return d
}

// open decrypts a notification as the device does (RFC 8291 §3, XEP-0420), and
// returns its message.
func (d *device) open(w *world, m *element.Element) *element.Element {
	w.t.Helper()
	payload := m.Child(nsPush2Enable, "notification").Child("urn:xmpp:sce:rfc8291:0",
		"encrypted").Child("urn:xmpp:sce:rfc8291:0", "payload").Text()
	body, err := base64.StdEncoding.DecodeString(payload)
	w.ok(err)
	if len(body) < 86+17 {
		w.t.Fatalf("no payload in %s", m)
	}
	theirs, err := ecdh.P256().NewPublicKey(body[21:86])
	w.ok(err)
	shared, err := d.private.ECDH(theirs)
	w.ok(err)
	derive := func(secret, salt []byte, info string, n int) []byte {
		k, err := hkdf.Key(sha256.New, secret, salt, info, n)
		w.ok(err)
		return k
	}
	secret := derive(shared, d.auth,
		"WebPush: info\x00"+string(d.private.PublicKey().Bytes())+string(body[21:86]), 32)
	block, err := aes.NewCipher(derive(secret, body[:16], "Content-Encoding: aes128gcm\x00", 16))
	w.ok(err)
	aead, err := cipher.NewGCM(block)
	w.ok(err)
	plain, err := aead.Open(nil, derive(secret, body[:16], "Content-Encoding: nonce\x00", 12),
		body[86:], nil)
	w.ok(err)
	envelope, err := element.Parse(plain[:len(plain)-1])
	w.ok(err)
	return envelope.Child("urn:xmpp:sce:1", "content").Child("urn:xmpp:forward:0",
		"forwarded").Child("", "message")
}

// TestPush2 checks that a phone can show messages that it never fetched, and
// that the push service cannot read them.
func TestPush2(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		info, err := juliet.Request(w.ctx(), "get", "juliet@localhost",
			element.New(nsDiscoInfo, "query"))
		w.ok(err)
		for _, f := range []string{
			"urn:xmpp:push:0", "urn:xmpp:push2:0", "urn:xmpp:push2:match:archived-with-body",
			"urn:xmpp:push2:send:sce+rfc8291+rfc8292:0", "tigase:push:encrypt:0",
		} {
			if !strings.Contains(info.String(), `"`+f+`"`) &&
				!strings.Contains(info.String(), `'`+f+`'`) {
				t.Errorf("%s is not announced: %s", f, info)
			}
		}
		d := w.enable2(juliet, "archived-with-body")
		w.drop(juliet)
		say := func(body string) {
			w.ok(romeo.Send(xmlf(`
				<message to="juliet@localhost" type="chat" id="%s">
					<body>%s</body>
					<more xmlns="urn:example"/>
				</message>`, "id-"+body, body)))
		}
		receive := func() *element.Element {
			ctx, cancel := context.WithTimeout(w.ctx(), time.Minute)
			defer cancel()
			m, err := w.svc.Message(ctx)
			w.ok(err)
			if got := m.Child(nsPush2Enable, "notification").Child(nsPush2Enable,
				"client").Text(); got != "client-of-"+juliet.JID {
				t.Errorf("client is %q", got)
			}
			if s := m.String(); strings.Contains(s, "romeo") || strings.Contains(s, "light") {
				t.Errorf("the notification contains unencrypted data: %s", s)
			}
			return m
		}
		say("what light")
		m := d.open(w, receive())
		if m.Child("", "body").Text() != "what light" || m.Get("from") != romeo.JID ||
			m.Child("urn:xmpp:sid:0", "stanza-id").Get("by") != "juliet@localhost" {
			t.Errorf("the device decrypted %s", m)
		}
		if m.Child("urn:example", "more") == nil {
			t.Errorf("the decrypted stanza is incomplete: %s", m)
		}
		// A chat state has no body.
		w.ok(romeo.Send(xmlf(`
			<message to="juliet@localhost" type="chat">
				<active xmlns="http://jabber.org/protocol/chatstates"/>
			</message>`)))
		say("soft")
		if m := d.open(w, receive()); m.Child("", "body").Text() != "soft" {
			t.Errorf("the device decrypted %s", m)
		}
		time.Sleep(time.Minute)

		// After an error of type wait, the notification is sent again. After
		// other errors, it is not.
		w.svc.Refuse("wait", "resource-constraint")
		say("it is the east")
		receive()
		w.svc.Refuse("cancel", "service-unavailable")
		if m := d.open(w, receive()); m.Child("", "body").Text() != "it is the east" {
			t.Errorf("the device decrypted %s", m)
		}
		ctx, cancel := context.WithTimeout(w.ctx(), time.Hour)
		defer cancel()
		m, err = w.svc.Message(ctx)
		assert.Error(t, err, "the notification was sent again after an error of type cancel: %s", m)
	})
}

// TestPush2CallTaken checks that a phone without a session learns, as from a
// carbon copy, that the laptop has taken a call.
func TestPush2CallTaken(t *testing.T) {
	bubble(t, func(w *world) {
		phone := w.connect("juliet", "phone")
		d := w.enable2(phone, "important")
		phone.Close()
		laptop, romeo := w.connect("juliet", "laptop"), w.connect("romeo", "balcony")
		const nsCall = "urn:xmpp:jingle-message:0"
		send := func(c *peer.Client, to, action string) {
			w.ok(c.Send(callMessage(to, action)))
		}
		receive := func() *element.Element {
			m, err := w.svc.Message(w.ctx())
			w.ok(err)
			return d.open(w, m)
		}
		send(romeo, "juliet@localhost", "propose")
		receive()
		send(laptop, "juliet@localhost", "accept")
		send(laptop, romeo.JID, "proceed")
		m := receive()
		sent := m.Child("urn:xmpp:carbons:2", "sent").Child("urn:xmpp:forward:0", "forwarded")
		if m.Get("to") != "juliet@localhost" ||
			sent.Child("", "message").Child(nsCall, "proceed") == nil {
			t.Errorf("the device decrypted %s", m)
		}
	})
}

// TestDefaultContact checks that the default is an address that Apple accepts.
func TestDefaultContact(t *testing.T) {
	const project = "https://github.com/xmpp-push/push"
	for domain, want := range map[string]string{
		"example.org":  "mailto:postmaster@example.org",
		"example.org.": "mailto:postmaster@example.org",
		"localhost":    project, "chat.localhost": project, "chat.local": project,
	} {
		if got := defaultContact(domain); got != want {
			t.Errorf("defaultContact(%q) = %q, want %q", domain, got, want)
		}
	}
}

// callMessage returns a message with an action of the call c1 (XEP-0353).
func callMessage(to, action string) *element.Element {
	return xmlf(`
		<message type="chat" to="%s">
			<%s xmlns="urn:xmpp:jingle-message:0" id="c1"/>
			<store xmlns="urn:xmpp:hints"/>
		</message>`, to, action)
}
