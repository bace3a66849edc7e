package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/launch"
	"github.com/xmpp-push/push/internal/test/daemon"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file contains stories that run in virtual time, on this server and on a
// real Prosody with mod_cloud_notify. The publishes are compared with the
// table.

type wireStory struct {
	name string
	run  func(*stage)
	// want lists the publishes of this server. prosody lists those of Prosody,
	// if they differ.
	want, prosody []string
	// why is the reason for the difference.
	why string
}

const whyNotWoken = "Prosody wakes phones for every stanza, even if there is nothing to show"

var wireStories = []wireStory{
	{name: "offline", want: []string{"n1 alert", "n1 alert"}, prosody: []string{
		"n1 alert", "n1 alert", "n1 plain",
	}, why: whyNotWoken, run: func(s *stage) {
		s.phone("phone", "n1").Close()
		s.chat("one")
		s.wait(1200)
		s.say(element.New("eu.siacs.conversations.axolotl", "encrypted").Add(
			element.New("eu.siacs.conversations.axolotl", "header", "sid", "1"),
			element.New("eu.siacs.conversations.axolotl", "payload").Add("AA==")))
		s.wait(1200)
		s.say(element.New("http://jabber.org/protocol/chatstates", "composing"))
	}},
	{name: "active", run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.chat("one")
		s.must(c.Body(s.ctx, "one"))
	}},
	{name: "hibernated", want: []string{"n1 alert", "n1 alert", "n1 alert"},
		prosody: []string{"n1 alert", "n1 alert"},
		why:     "this server notifies at once, and combines what follows within a second; Prosody waits a second before the first notification",
		run: func(s *stage) {
			c := s.phone("phone", "n1")
			s.drop(c)
			s.chat("one")
			s.wait(2200)
			s.chat("two")
			s.wait(100) // otherwise the messages may be in one notification
			s.chat("three")
			s.chat("four")
			s.wait(2200)
			c = s.resume(c)
			s.chat("five")
			for _, body := range []string{"one", "two", "three", "four", "five"} {
				s.must(c.Body(s.ctx, body))
			}
		}},
	{name: "ack-delayed", want: []string{"n1 alert", "n1 alert"},
		prosody: []string{"n1 alert", "n1 alert", "n1 alert", "n1 alert"},
		why:     "Prosody publishes again when the connection is lost and when the session times out, because copies of a stanza lose the mark that it was notified",
		run: func(s *stage) {
			c := s.phone("phone", "n1")
			s.deafen(c)
			s.chat("one")
			s.wait(5200)
			c.Drop()
			s.wait(2200)
			s.chat("two")
			s.wait(12000)
		}},
	{name: "dropped-with-queue", want: []string{"n1 alert"}, run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.deafen(c)
		s.chat("one")
		s.wait(300)
		c.Drop()
		s.wait(10000)
	}},
	{name: "woken-cannot-finish", want: []string{"n1 alert", "n1 alert"}, run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.drop(c)
		s.chat("one")
		s.wait(2200)
		c = s.resumeDeaf(c)
		s.wait(1000)
		c.Drop()
		s.wait(12000) // until the session times out
	}},
	{name: "woken-and-frozen", want: []string{"n1 alert", "n1 alert"},
		prosody: []string{"n1 alert", "n1 alert", "n1 alert"},
		why:     "Prosody publishes again when the connection that did not answer is lost, although the phone was not back in between",
		run: func(s *stage) {
			c := s.phone("phone", "n1")
			s.drop(c)
			s.chat("one")
			s.wait(2200)
			c = s.resumeDeaf(c)
			s.wait(5200)
			c.Drop()
			s.wait(12000)
		}},
	{name: "offline-cannot-finish", want: []string{"n1 alert", "n1 alert"},
		prosody: []string{"n1 alert", "n1 alert", "n1 plain"},
		why:     "Prosody publishes plain stanzas in the queue, here the phone's own presence, separately from important ones",
		run: func(s *stage) {
			s.phone("phone", "n1").Close()
			s.chat("one")
			s.wait(2200)
			c := s.loginAs(s.account, peer.Login{Resource: "phone", Deaf: true})
			s.must(c.EnablePush(s.ctx, s.service, s.node("n1"), "s3"))
			s.wait(1000)
			c.Drop()
			s.wait(12000)
		}},
	{name: "enabled-once-online", prosody: []string{"n1 alert"},
		why: "Prosody assigns a session to a device only if that session has enabled push",
		run: func(s *stage) {
			s.phone("phone", "n1").Close()
			c := s.connect("phone")
			s.chat("one")
			s.must(c.Body(s.ctx, "one"))
		}},
	{name: "enabled-once-asleep", want: []string{"n1 alert"}, prosody: []string{},
		why: "as in enabled-once-online; Prosody does not archive messages of rooms either",
		run: func(s *stage) {
			s.phone("phone", "n1").Close()
			c := s.connect("phone")
			s.drop(c)
			s.room(c, "one")
		}},
	{name: "rooms-of-the-laptop", run: func(s *stage) {
		s.phone("phone", "n1").Close()
		laptop := s.connect("laptop")
		s.drop(laptop)
		s.room(laptop, "one")
	}},
	{name: "two-devices", want: []string{"n1 alert"}, run: func(s *stage) {
		s.phone("phone", "n1").Close()
		desktop := s.connect("desktop")
		s.chat("one")
		s.must(desktop.Body(s.ctx, "one"))
	}},
	{name: "two-phones", want: []string{"n1 alert", "n2 alert"}, run: func(s *stage) {
		p1 := s.phone("p1", "n1")
		p2 := s.phone("p2", "n2")
		s.wait(300)
		p1.Close()
		s.wait(300)
		s.drop(p2)
		s.wait(1500) // p2 does not know that p1 has left
		s.forget()
		s.chat("one")
		s.wait(2500)
	}},
	{name: "own-carbon", prosody: []string{"n1 plain"}, why: whyNotWoken, run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.must(c.EnableCarbons(s.ctx))
		desktop := s.connect("desktop")
		s.must(desktop.EnableCarbons(s.ctx))
		s.wait(300)
		s.drop(c)
		_, err := desktop.Chat(s.sender, "mine")
		s.must(err)
		s.wait(2500)
	}},
	{name: "disabled", run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.must(c.DisablePush(s.ctx, s.service, s.node("n1")))
		c.Close()
		s.chat("one")
	}},
	{name: "one-node-disabled", want: []string{"n2 alert"}, run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.must(c.EnablePush(s.ctx, s.service, s.node("n2"), "s3"))
		s.must(c.DisablePush(s.ctx, s.service, s.node("n1")))
		c.Close()
		s.chat("one")
	}},
	{name: "bad-enable", run: func(s *stage) {
		c := s.connect("phone")
		for _, jid := range []string{"", c.JID} {
			_, err := c.Request(s.ctx, "set", "",
				element.New("urn:xmpp:push:0", "enable", "jid", jid, "node", s.node("n1")))
			assert.ErrorContains(s.t, err, "bad-request", "enable with jid %q", jid)
			assert.ErrorContains(s.t, err, "modify", "enable with jid %q", jid)
		}
		c.Close()
		s.chat("one")
	}},
	{name: "errors", want: []string{"n1 alert"},
		prosody: []string{"n1 alert", "n1 alert", "n1 alert"},
		why:     "item-not-found is permanent; Prosody counts it like any other error",
		run: func(s *stage) {
			s.answer("cancel", "item-not-found")
			s.phone("phone", "n1").Close()
			for _, body := range []string{"one", "two", "three", "four"} {
				s.chat(body)
				s.wait(1200)
			}
		}},
	{name: "wait-errors", want: []string{"n1 alert", "n1 alert"},
		prosody: []string{"n1 alert", "n1 alert", "n1 alert", "n1 alert"},
		why:     "messages that arrive before a retry are merged into it; Prosody does not retry",
		run: func(s *stage) {
			s.answer("wait", "resource-constraint")
			s.phone("phone", "n1").Close()
			for _, body := range []string{"one", "two", "three"} {
				s.chat(body)
				s.wait(700)
			}
			s.answer("", "")
			s.chat("four")
			s.wait(6000)
		}},
	{name: "call", want: []string{"n1 alert", "n2 alert"},
		prosody: []string{"n1 alert", "n2 alert", "n2 alert"},
		why:     "Prosody notifies the hibernated phone of the archived call, and again of the queued one",
		run: func(s *stage) {
			s.phone("p1", "n1")
			p2 := s.phone("p2", "n2")
			s.wait(300)
			s.drop(p2)
			s.say(element.New("urn:xmpp:jingle-message:0", "propose", "id",
				"c1").Add(element.New("urn:xmpp:jingle:apps:rtp:1", "description", "media",
				"audio")))
			s.wait(2500)
		}},
	{name: "headline", prosody: []string{"n1 plain"}, why: whyNotWoken, run: func(s *stage) {
		s.drop(s.phone("phone", "n1"))
		s.must(s.alice.Send(element.New("", "message", "type", "headline", "to",
			s.account).Add(element.New("", "body").Add("news"))))
	}},
	{name: "hibernation-expires", want: []string{"n1 alert", "n1 alert"}, run: func(s *stage) {
		c := s.phone("phone", "n1")
		s.deafen(c)
		s.chat("one")
		s.wait(200)
		c.Drop()
		s.wait(12000)
		s.chat("two")
		s.wait(1500)
		// Nothing was lost or delivered twice.
		c = s.connect("phone")
		s.must(c.Body(s.ctx, "one"))
		s.must(c.Body(s.ctx, "two"))
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		assert.Error(s.t, c.Body(ctx, "one"), "a message arrived twice")
	}},
	{name: "long-hibernation", prosody: []string{"n1 plain"}, why: whyNotWoken,
		run: func(s *stage) {
			// Without a notification that the user sees, the session can be
			// resumed for longer.
			c := s.phone("phone", "n1")
			s.drop(c)
			s.must(s.alice.Send(element.New("", "message", "type", "headline", "to",
				s.account).Add(element.New("", "body").Add("news"))))
			s.wait(15000)
			s.resume(c)
		}},
}

// stage is the environment of one story: an account, a sender and a push
// service.
type stage struct {
	t               testing.TB
	ctx             context.Context
	name            string
	dial            func() net.Conn
	account, sender string // bare JIDs
	service         string
	alice           *peer.Client
	clients         []*peer.Client // those that are not deaf
	clock           storyClock
	reply           func(errorType, condition string)
	forget          func() // forgets the earlier publishes
}

func (s *stage) must(err error) {
	s.t.Helper()
	require.NoError(s.t, err, s.name)
}

func (s *stage) node(n string) string { return s.name + "." + n }

func (s *stage) wait(ms int) { s.clock(s, ms) }

// A storyClock lets milliseconds of the server's time pass.
type storyClock func(s *stage, ms int)

func ownClock(_ *stage, ms int) { time.Sleep(time.Duration(ms) * time.Millisecond) }

// prosodyClock uses testdata/mod_virtual_time.
func prosodyClock(s *stage, ms int) {
	s.rest()
	wait := element.New("urn:example:time", "wait", "ms", fmt.Sprint(ms))
	_, err := s.alice.Request(s.ctx, "set", "time.localhost", wait)
	s.must(err)
	s.rest()
}

// rest waits until the server, the push service and the clients have handled
// the stanzas that are under way.
func (s *stage) rest() {
	// The service's first result follows the publishes, and its second result
	// follows its answers to them.
	for range 2 {
		_, err := s.alice.Request(s.ctx, "get", s.service, element.New(nsDiscoInfo, "query"))
		s.must(err)
	}
	for _, c := range s.clients {
		_ = c.Settle(s.ctx) // fails if the client has left
	}
}

// deafen makes a client acknowledge nothing from now on.
func (s *stage) deafen(c *peer.Client) {
	s.clients = slices.DeleteFunc(s.clients, func(o *peer.Client) bool { return o == c })
	c.Deaf()
}

func (s *stage) login(account, resource string) *peer.Client {
	c := s.loginAs(account, peer.Login{Resource: resource})
	s.must(c.Settle(s.ctx))
	s.clients = append(s.clients, c)
	return c
}

func (s *stage) loginAs(account string, l peer.Login) *peer.Client {
	l.User, _, _ = strings.Cut(account, "@")
	l.Domain, l.Password, l.Resumable = "localhost", "pw", true
	c, err := peer.Connect(s.dial(), l)
	s.must(err)
	s.must(c.Available())
	return c
}

func (s *stage) connect(resource string) *peer.Client { return s.login(s.account, resource) }

// phone connects a device and enables push.
func (s *stage) phone(resource, node string) *peer.Client {
	c := s.connect(resource)
	s.must(c.EnablePush(s.ctx, s.service, s.node(node), "s3"))
	s.must(c.Settle(s.ctx))
	return c
}

// drop ends a client's connection, and waits until the server has noticed.
func (s *stage) drop(c *peer.Client) {
	s.must(c.Settle(s.ctx))
	s.deafen(c) // otherwise a resumption would repeat the pings of rest
	c.Drop()
	s.wait(500)
}

func (s *stage) resume(c *peer.Client) *peer.Client {
	n, err := c.Resume(s.dial())
	s.must(err)
	s.clients = append(s.clients, n)
	return n
}

// room sends a client a message like a room that the client has joined.
func (s *stage) room(c *peer.Client, body string) {
	s.must(s.alice.Send(element.New("", "message", "type", "groupchat", "to",
		c.JID).Add(element.New("", "body").Add(body))))
}

// resumeDeaf resumes the session of a client, which then acknowledges nothing.
func (s *stage) resumeDeaf(c *peer.Client) *peer.Client {
	n, err := c.ResumeAs(s.dial(),
		peer.Login{Domain: "localhost", User: c.User(), Password: "pw", Deaf: true})
	s.must(err)
	return n
}

func (s *stage) say(payload *element.Element) {
	s.must(s.alice.Send(element.New("", "message", "type", "chat", "to", s.account).Add(payload)))
}

func (s *stage) chat(body string) { s.say(element.New("", "body").Add(body)) }

func (s *stage) answer(errorType, condition string) { s.reply(errorType, condition) }

// board receives the publishes of all stories, and answers as each story
// requires.
type board struct {
	mu      sync.Mutex
	seen    map[string][]string
	answers map[string][2]string
}

func newBoard(svc *peer.PushService) *board {
	b := &board{seen: make(map[string][]string), answers: make(map[string][2]string)}
	svc.Answer(func(p peer.Publish) (string, string) {
		story, node, _ := strings.Cut(p.Node, ".")
		if p.From != "localhost" || p.Secret != "s3" {
			node += fmt.Sprintf(" from %s with secret %q", p.From, p.Secret)
		}
		kind := " plain"
		if p.Alert {
			kind = " alert"
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.seen[story] = append(b.seen[story], node+kind)
		a := b.answers[story]
		return a[0], a[1]
	})
	return b
}

// play plays a story, and returns its publishes.
func (b *board) play(t testing.TB, st wireStory, clock storyClock, dial func() net.Conn) []string {
	name := st.name
	s := &stage{
		t: t, ctx: t.Context(), name: name, dial: dial, clock: clock, service: pushDomain,
		account: "bob-" + name + "@localhost", sender: "alice-" + name + "@localhost",
		reply: func(errorType, condition string) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.answers[name] = [2]string{errorType, condition}
		},
		forget: func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.seen[name] = nil
		},
	}
	s.alice = s.login(s.sender, "a")
	st.run(s)
	s.wait(2000)
	b.mu.Lock()
	defer b.mu.Unlock()
	seen := slices.Clone(b.seen[name])
	slices.Sort(seen)
	return seen
}

// TestStories plays the stories on this server.
func TestStories(t *testing.T) {
	for _, st := range wireStories {
		t.Run(st.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, err := NewServer(Config{
					Domain: "localhost", ComponentSecret: "secret",
					AckDelay: 3 * time.Second, ResumeTimeout: 8 * time.Second,
					Policy: push.Policy{MaxResume: 20 * time.Second, MaxErrors: 3},
				})
				require.NoError(t, err)
				closing(t, s)
				for _, who := range []string{"alice-", "bob-"} {
					require.NoError(t, s.AddAccount(who+st.name, "pw"))
				}
				svc, err := peer.ConnectService(pipe(s.ServeComponent), pushDomain, "secret")
				require.NoError(t, err)
				seen := newBoard(svc).play(t, st, ownClock, func() net.Conn {
					return pipe(s.ServeClient)
				})
				if !slices.Equal(seen, st.want) {
					t.Errorf("published %q, want %q", seen, st.want)
				}
			})
		})
	}
}

// storySettings is a format for Prosody's settings. Its argument is the folder
// of mod_virtual_time.
const storySettings = `
plugin_paths = { "/usr/lib/prosody/modules", %q }
network_settings = { nagle = false }
smacks_max_ack_delay = 3
smacks_hibernation_time = 8
push_max_hibernation_timeout = 20
push_max_errors = 3
Component "time.localhost" "virtual_time"
`

// TestStoriesOnProsody plays the stories on a real Prosody, to check the column
// for Prosody in the table.
func TestStoriesOnProsody(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Prosody")
	}
	t.Parallel()
	var users []string
	for _, st := range wireStories {
		users = append(users, "alice-"+st.name, "bob-"+st.name)
	}
	modules, err := filepath.Abs("testdata")
	require.NoError(t, err)
	settings := fmt.Sprintf(storySettings, modules)
	p, err := launch.Prosody(pushDomain, "secret", "pw", settings, users...)
	if errors.Is(err, daemon.ErrMissing) {
		testenv.Missing(t, "%v", err)
	}
	require.NoError(t, err)
	t.Cleanup(p.Stop)
	dial := func(addr string) net.Conn {
		conn, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		return conn
	}
	svc, err := peer.ConnectService(dial(p.Components), pushDomain, "secret")
	require.NoError(t, err, p.Log())
	b := newBoard(svc)
	for _, st := range wireStories {
		t.Run(st.name, func(t *testing.T) {
			want := st.want
			if st.why != "" {
				want = st.prosody
			}
			seen := b.play(t, st, prosodyClock, func() net.Conn { return dial(p.Clients) })
			if !slices.Equal(seen, want) {
				t.Errorf("published %q, want %q", seen, want)
			}
		})
	}
}
