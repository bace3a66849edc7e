package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/embed/site"
	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/peer"
	tree "github.com/xmpp-push/push/internal/wire/element"
)

// This file tests what pushtest.Integration leaves out.

const (
	juliet = "juliet@" + domain
	room   = "team@rooms." + domain
)

// A story has a server, and a push service that replies after a second.
type story struct {
	*testing.T
	*server
	users     map[string]string // if not nil, the next server is public
	publishes atomic.Int32
}

func play(t *testing.T, f func(*testing.T, *story)) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{T: t}
		s.startIn(t.TempDir())
		defer func() { assert.NoError(t, s.stop()) }()
		f(t, s)
	})
}

func (s *story) startIn(dir string) {
	next := &server{dir: dir, options: site.Options{Domain: domain, Users: s.users, Strict: true}}
	next.toRemote = func(_ string, stanza []byte) {
		if iq := xmpp.Parse(stanza); iq.From == domain {
			s.publishes.Add(1)
			time.AfterFunc(time.Second, func() { next.fromRemote(iq.Result("")) })
		}
	}
	require.NoError(s, next.start(s.Context()))
	s.server = next
}

func (s *story) restart() {
	require.NoError(s, s.stop())
	s.startIn(s.dir)
}

// crash starts a new server on the files that a crash would leave now.
func (s *story) crash() {
	synctest.Wait()
	crashed := s.TempDir()
	require.NoError(s, os.CopyFS(crashed, os.DirFS(s.dir)))
	require.NoError(s, s.stop())
	s.startIn(crashed)
}

// rings returns the number of publishes since its last call, and in the next
// two minutes.
func (s *story) rings() int {
	time.Sleep(2 * time.Minute)
	return int(s.publishes.Swap(0))
}

func logIn(conn net.Conn, name, password, resource string) (*peer.Client, error) {
	login := peer.Login{Domain: domain, User: name, Password: password, Resource: resource}
	c, err := peer.Connect(conn, login)
	if err != nil {
		return nil, err
	}
	return c, c.EnableSM(context.Background())
}

func (s *story) dial() net.Conn {
	conn := dial(s.server)
	s.Cleanup(func() { conn.Close() })
	return conn
}

func (s *story) connect(name, resource string) *peer.Client {
	c, err := logIn(s.dial(), name, "secret", resource)
	require.NoError(s, err)
	return c
}

// phone returns Juliet's phone, which has enabled push.
func (s *story) phone() *peer.Client {
	c := s.connect("juliet", "phone")
	require.NoError(s, c.EnablePush(s.Context(), "push.example.net", "token", ""))
	return c
}

// write lets a client send XML, and waits until the server has handled it.
func (s *story) write(c *peer.Client, text string) {
	require.NoError(s, c.Raw([]byte(text)))
	synctest.Wait()
}

// set sends an IQ, and returns the type of its reply.
func (s *story) set(c *peer.Client, to, payload string) string {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	reply, err := c.Ask(ctx, `<iq type="set" id="1" to="`+to+`">`+payload+`</iq>`)
	require.NoError(s, err)
	return reply.Get("type")
}

func (s *story) romeoWrites(text string) {
	synctest.Wait()
	const format = `<message type="chat" from="romeo@example.net/orchard" to=%q><body>%s</body></message>`
	s.fromRemote(fmt.Appendf(nil, format, juliet, text))
}

func (s *story) receives(c *peer.Client, text string) bool {
	return s.next(c, func(e *tree.Element) bool { return peer.BodyOf(e) == text }) != nil
}

// next returns the next stanza that matches, or nil if the client gets none.
func (s *story) next(c *peer.Client, matches func(*tree.Element) bool) *tree.Element {
	ctx, cancel := context.WithTimeout(s.Context(), time.Second)
	defer cancel()
	e, _ := c.Receive(ctx, matches)
	return e
}

// has returns a function that matches the stanzas with such a descendant.
func has(name string) func(*tree.Element) bool {
	return func(e *tree.Element) bool { return e.Find(name) != nil }
}

func TestMute(t *testing.T) {
	bookmark := `<pubsub xmlns="http://jabber.org/protocol/pubsub">` +
		`<publish node="urn:xmpp:bookmarks:1"><item id="Team@Rooms.` + domain + `">` +
		`<conference xmlns="urn:xmpp:bookmarks:1"><extensions>` +
		`<notify xmlns="urn:xmpp:notification-settings:1"><%s/></notify>` +
		`</extensions></conference></item></publish></pubsub>`
	marker := `<pubsub xmlns="http://jabber.org/protocol/pubsub">` +
		`<publish node="urn:xmpp:mds:displayed:0"><item id="` + room + `">` +
		`<displayed xmlns="urn:xmpp:mds:displayed:0"/></item></publish></pubsub>`
	play(t, func(t *testing.T, s *story) {
		s.phone().Drop()
		nurse := s.connect("nurse", "laptop")
		s.write(nurse, join)
		laptop := s.connect("juliet", "laptop")
		s.write(laptop, join+leave)
		for _, step := range []struct {
			setting string
			rings   int
		}{{"always", 1}, {"never", 0}, {"always", 1}, {"on-mention", 0}} {
			require.Equal(t, "result", s.set(laptop, juliet, fmt.Sprintf(bookmark, step.setting)))
			s.write(nurse, line)
			assert.Equal(t, step.rings, s.rings(), step.setting)
		}
		require.Equal(t, "result", s.set(laptop, juliet, marker))
		s.write(nurse, line)
		assert.Zero(t, s.rings(), "a read marker is no bookmark")
	})
}

var (
	join  = `<presence to="` + room + `/anybody"/>`
	leave = `<presence to="` + room + `/anybody" type="unavailable"/>`
	line  = `<message type="groupchat" to="` + room + `"><body>Hi all</body></message>`
	query = `<query xmlns="urn:xmpp:mam:2"/>`
)

const (
	newPassword = `<query xmlns="jabber:iq:register"><password>new</password></query>`
	muteRomeo   = `<pubsub xmlns="http://jabber.org/protocol/pubsub">` +
		`<publish node="urn:xmpp:bookmarks:1"><item id="romeo@example.net">` +
		`<conference xmlns="urn:xmpp:bookmarks:1"><extensions>` +
		`<notify xmlns="urn:xmpp:notification-settings:1"><never/></notify>` +
		`</extensions></conference></item></publish></pubsub>`
)

func TestRoom(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone, laptop, nurse := s.phone(), s.connect("juliet", "laptop"), s.connect("nurse", "laptop")
		s.write(nurse, join+line)
		assert.NotNil(t, s.next(nurse, has("subject")), "clients wait for the subject (XEP-0045 §7.2.15)")
		assert.Equal(t, "error", s.set(phone, room, query), "she is no member yet")
		phone.Close()
		s.write(laptop, join+line)
		assert.Zero(t, s.rings(), "her own line")
		s.write(laptop, leave)
		s.write(nurse, line)
		assert.Equal(t, 1, s.rings(), "none of her clients is in the room")
		phone = s.phone()
		assert.Equal(t, "result", s.set(phone, room, query))
		assert.True(t, s.receives(phone, "Hi all"))
	})
}

// The phone is connected at the first stop. At the second, its alert awaits the
// reply.
func TestRestart(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		s.romeoWrites("one")
		synctest.Wait()
		s.restart()
		assert.Zero(t, s.rings(), "the phone has acknowledged the message")
		s.romeoWrites("two")
		time.Sleep(900 * time.Millisecond)
		assert.EqualValues(t, 1, s.publishes.Load(), "the restored session has no connection")
		s.restart()
		assert.Equal(t, 1, s.rings())
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)
		assert.True(t, s.receives(phone, "two"))
		s.romeoWrites("three")
		assert.Zero(t, s.rings(), "the app is open")
	})
}

func TestSessionEnds(t *testing.T) {
	for name, end := range map[string]func(*story){
		"in time": func(*story) { time.Sleep(resumeTime) },
		"with a full queue": func(s *story) {
			for range maxQueue {
				s.fromRemote([]byte(`<presence from="romeo@example.net" to="` + juliet + `"/>`))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(t *testing.T, s *story) {
				// A Store that is polled for three days would slow the test down.
				require.NoError(t, s.host.Close(t.Context()))
				s.host = nil
				phone := s.connect("juliet", "phone")
				phone.Abandon()
				s.romeoWrites("one")
				s.rings()
				withSession(s.server, phone.JID, func(x *session) { assert.Nil(t, x.conn, "it is silent") })
				end(s)
				_, err := phone.Resume(s.dial())
				assert.Error(t, err)
			})
		})
	}
}

func TestResumeOfAnotherAccount(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		phone.Drop()
		synctest.Wait()
		_, err := phone.ResumeAs(s.dial(), peer.Login{Domain: domain, User: "nurse", Password: "secret"})
		assert.Error(t, err)
		_, err = phone.Resume(s.dial())
		assert.NoError(t, err)
	})
}

func TestSignOut(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		stolen := s.phone()
		stolen.Drop()
		login := peer.Login{Domain: domain, User: "juliet", Password: "secret", Resource: "tablet"}
		unfinished, err := peer.Connect(s.dial(), login)
		require.NoError(t, err)

		assert.Equal(t, "result", s.set(s.connect("juliet", "laptop"), domain, newPassword))
		assert.Error(t, unfinished.EnableSM(t.Context()), "a login that began before")
		s.romeoWrites("one")
		assert.Zero(t, s.rings())
		_, err = stolen.Resume(s.dial())
		assert.Error(t, err)
		_, err = logIn(s.dial(), "juliet", "secret", "phone")
		assert.Error(t, err)
		_, err = logIn(s.dial(), "juliet", "new", "laptop")
		assert.NoError(t, err)
	})
}

func TestCrashRestoresNoOldQueue(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		phone.Drop()
		s.romeoWrites("one")
		require.Equal(t, 1, s.rings())
		s.restart()
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)
		require.True(t, s.receives(phone, "one"))
		phone.Close()
		require.Zero(t, s.rings())

		s.crash()
		assert.Zero(t, s.rings(), "she has read the message")
		s.romeoWrites("two")
		assert.Equal(t, 1, s.rings(), "her account and her device remain")
	})
}

// The server saves her account while a message is in the phone's queue.
func TestCrashRestoresNoSavedQueue(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		phone.Drop()
		s.romeoWrites("one")
		require.Equal(t, 1, s.rings())
		s.write(s.connect("juliet", "laptop"), join)
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)

		s.crash()
		assert.Zero(t, s.rings(), "she has read the message")
		_, err = phone.Resume(s.dial())
		assert.Error(t, err, "the session's counts are outdated")
	})
}

// The crash comes before the server has ever saved its data at a stop.
func TestListedAccountSurvivesCrash(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.users = map[string]string{juliet: "secret", "romeo@" + domain: "secret"}
		s.restart()
		s.phone().Close()
		s.crash()
		s.romeoWrites("one")
		assert.Equal(t, 1, s.rings())
	})
}

func TestUnlistedAccountCannotLogIn(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.connect("tybalt", "laptop").Close()
		s.users = map[string]string{juliet: "secret"}
		s.restart()
		_, err := logIn(s.dial(), "tybalt", "secret", "laptop")
		assert.Error(t, err)
	})
}

func TestUnlistedAccountIsSignedOut(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.users = map[string]string{juliet: "secret"}
		s.restart()
		s.phone().Drop()
		s.users = nil
		s.restart()
		s.romeoWrites("one")
		assert.Equal(t, 1, s.rings(), "a start without a domain has no list")

		s.users = map[string]string{"romeo@" + domain: "secret"}
		s.restart()
		s.romeoWrites("two")
		assert.Zero(t, s.rings())

		s.users[juliet] = "secret"
		s.restart()
		phone := s.phone()
		s.set(phone, juliet, `<query xmlns="urn:xmpp:mam:2"/>`)
		assert.NotNil(t, s.next(phone, has("forwarded")), "she keeps her archive")
	})
}

func TestOperatorChangesPassword(t *testing.T) {
	const change = `<query xmlns="jabber:iq:register"><password>own</password></query>`
	play(t, func(t *testing.T, s *story) {
		s.users = map[string]string{juliet: "secret"}
		s.restart()
		require.Equal(t, "result", s.set(s.phone(), domain, change))
		synctest.Wait()
		s.restart()
		phone, err := logIn(s.dial(), "juliet", "own", "phone")
		require.NoError(t, err, "the same list keeps her own password")
		require.NoError(t, phone.EnablePush(t.Context(), "push.example.net", "token", ""))
		phone.Drop()

		s.users = map[string]string{juliet: "new"}
		s.restart()
		s.romeoWrites("one")
		assert.Zero(t, s.rings(), "the phone may be stolen")
		assert.Empty(t, s.Accounts[juliet].Sessions)
		_, err = logIn(s.dial(), "juliet", "own", "phone")
		assert.Error(t, err)
		_, err = logIn(s.dial(), "juliet", "new", "phone")
		assert.NoError(t, err)
	})
}

func TestLogSaysWhyAccountIsSignedOut(t *testing.T) {
	var output double.Log
	defer log.SetOutput(log.Writer())
	log.SetOutput(&output)
	play(t, func(t *testing.T, s *story) {
		s.users = map[string]string{juliet: "xyzzy", "romeo@" + domain: "xyzzy"}
		s.restart()
		s.users = map[string]string{juliet: "plugh"}
		s.restart()
	})
	assert.Regexp(t, `juliet@.*password`, output.String())
	assert.Regexp(t, `romeo@.*line`, output.String())
	assert.NotRegexp(t, `juliet@.*line|romeo@.*password|xyzzy|plugh`, output.String())
}

// The operator forgets Juliet for one start. A thief may know her first password.
func TestRelistedAccountKeepsItsOwnPassword(t *testing.T) {
	const change = `<query xmlns="jabber:iq:register"><password>own</password></query>`
	play(t, func(t *testing.T, s *story) {
		s.users = map[string]string{juliet: "secret"}
		s.restart()
		require.Equal(t, "result", s.set(s.phone(), domain, change))
		synctest.Wait()
		s.users = map[string]string{"romeo@" + domain: "secret"}
		s.restart()

		s.users[juliet] = "secret"
		s.restart()
		_, err := logIn(s.dial(), "juliet", "secret", "phone")
		assert.Error(t, err)
		_, err = logIn(s.dial(), "juliet", "own", "phone")
		assert.NoError(t, err)
	})
}

func TestSubscriptionRequest(t *testing.T) {
	request := `<presence type="subscribe" to="` + juliet + `"/>`
	isRequest := func(e *tree.Element) bool {
		return e.Get("type") == "subscribe" && e.Get("from") == "romeo@"+domain
	}
	play(t, func(t *testing.T, s *story) {
		s.phone().Close()
		s.write(s.connect("romeo", "orchard"), request)
		assert.Equal(t, 1, s.rings())
		s.restart()
		romeo := s.connect("romeo", "orchard")
		s.write(romeo, request)
		assert.Zero(t, s.rings(), "the request is pending")

		phone := s.phone()
		s.write(phone, `<presence/><presence><show>away</show></presence>`)
		assert.NotNil(t, s.next(phone, isRequest))
		assert.Nil(t, s.next(phone, isRequest), "only the first presence fetches it")
		s.write(phone, `<presence type="unsubscribed" to="romeo@`+domain+`"/>`)
		phone.Close()
		s.write(romeo, request)
		assert.Equal(t, 1, s.rings(), "a new request after her answer")

		s.write(romeo, `<presence type="unsubscribe" to="`+juliet+`"/>`)
		phone = s.phone()
		s.write(phone, `<presence/>`)
		assert.Nil(t, s.next(phone, isRequest), "he has withdrawn it")
	})
}

// By default, slixmpp approves each request, and asks in return. That ends only
// if the server drops the request of an approved contact (RFC 6121 §3.1.3).
func TestApprovedContact(t *testing.T) {
	presence := func(typ, name string) string {
		return `<presence type="` + typ + `" to="` + name + `@` + domain + `"/>`
	}
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		s.write(s.connect("romeo", "orchard"), presence("subscribe", "juliet"))
		s.write(phone, presence("subscribed", "romeo")+presence("subscribed", "nurse"))
		phone.Close()
		s.crash()
		romeo := s.connect("romeo", "orchard")
		s.write(romeo, presence("subscribe", "juliet"))
		assert.Zero(t, s.rings())
		s.write(romeo, presence("unsubscribe", "juliet")+presence("subscribe", "juliet"))
		assert.Equal(t, 1, s.rings(), "he has left, and asks again")
		s.write(s.connect("nurse", "laptop"), presence("subscribe", "juliet"))
		assert.Equal(t, 1, s.rings(), "nobody is approved in advance")
	})
}

const command = `<command xmlns="http://jabber.org/protocol/commands" node="register-push-fcm"/>`

func TestUndeliverableStanzas(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.toRemote = s.playRemote
		phone, romeo := s.phone(), s.connect("romeo", "orchard")
		for _, to := range []string{
			juliet, juliet + "/tablet", "nobody@" + domain + "/phone", xmpp.Domain(room),
			"push.example.net", "@" + domain,
		} {
			assert.Equal(t, "error", s.set(romeo, to, command), to)
		}
		s.write(romeo, `<iq type="result" id="2" to="`+juliet+`">`+command+`</iq>`)
		assert.Nil(t, s.next(phone, has("command")), "her server answers for her bare JID")
		s.write(romeo, `<iq type="set" id="3" to="`+phone.JID+`">`+command+`</iq>`)
		assert.NotNil(t, s.next(phone, has("command")))

		s.write(romeo, `<message type="chat" to="nurse@example.net"><body>Hi</body></message>`)
		assert.NotNil(t, s.next(romeo, has("remote-server-not-found")))
		s.write(romeo, `<message type="chat" to="nobody@`+domain+`"><body>Hi</body></message>`)
		assert.NotNil(t, s.next(romeo, has("service-unavailable")))
		s.write(romeo, line)
		assert.NotNil(t, s.next(romeo, has("service-unavailable")), "he has not joined")
	})
}

// The server's own limits admit these messages, but the library's do not.
func TestUnreadableMessageIsRefused(t *testing.T) {
	var attributes strings.Builder
	for i := range 40 {
		fmt.Fprintf(&attributes, ` a%d=""`, i)
	}
	crowded := `><body>Hi</body><x` + attributes.String() + `/></message>`
	deep := `>` + strings.Repeat("<a>", 70) + strings.Repeat("</a>", 70) + `</message>`
	long := strings.Repeat(`"`, 215_000) // escaping makes it five times as long
	toJuliet := `<message to="` + juliet + `"`
	play(t, func(t *testing.T, s *story) {
		s.phone().Close()
		nurse := s.connect("nurse", "laptop")
		s.write(nurse, join)
		for i, message := range []string{
			toJuliet + crowded,
			toJuliet + deep,
			toJuliet + `><body>` + long + `</body></message>`,
			toJuliet + ` id='` + long + `'/>`,
			`<message type="groupchat" to="` + room + `"` + crowded,
			`<message to="nurse@` + domain + `"` + crowded,
		} {
			s.write(nurse, message)
			assert.True(t, s.next(nurse, has("policy-violation")) != nil, "message %d", i)
		}
		s.write(nurse, toJuliet+` type="error"`+deep)
		assert.Nil(t, s.next(nurse, has("error")), "an error gets no error")
		s.write(nurse, `<message to="@`+domain+`"><body>Hi</body></message>`)
		assert.NotNil(t, s.next(nurse, has("jid-malformed")))
		assert.Zero(t, s.rings())
	})
}

func TestFeatures(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		for to, category := range map[string]string{
			juliet: "account", domain: "server", room: "conference",
		} {
			info, err := phone.Request(t.Context(), "get", to, tree.New(xmpp.NSInfo, "query"))
			require.NoError(t, err)
			assert.Equal(t, category, info.Find("identity").Get("category"))
			assert.Equal(t, to != room, strings.Contains(info.String(), push.NS), to)
		}
	})
}

// A recorder keeps what is read from its connection.
type recorder struct {
	net.Conn
	read double.Log
}

func (r *recorder) Read(p []byte) (int, error) {
	n, err := r.Conn.Read(p)
	r.read.Write(p[:n])
	return n, err
}

// Without the error, two clients with one resource would replace each other
// for ever.
func TestReplacedClientGetsConflict(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		old := &recorder{Conn: s.dial()}
		_, err := logIn(old, "juliet", "secret", "phone")
		require.NoError(t, err)
		s.phone()
		synctest.Wait()
		assert.Contains(t, old.read.String(), "<stream:error><conflict ")
	})
}

func TestLargeStanzas(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		conn := &recorder{Conn: s.dial()}
		romeo, err := logIn(conn, "romeo", "secret", "orchard")
		require.NoError(t, err)
		const format = `<message type="chat" to=%q><body>%s</body></message>`
		text := strings.Repeat("a", 200<<10)
		for range 2 {
			s.write(romeo, fmt.Sprintf(format, juliet, text))
			assert.True(t, s.receives(phone, text))
		}
		phone.Close()
		romeo.Raw(fmt.Appendf(nil, format, juliet, text+text)) // the write can fail
		synctest.Wait()
		require.Contains(t, conn.read.String(), "<stream:error><policy-violation ")
		_, err = romeo.Resume(s.dial())
		assert.Error(t, err)
	})
}
