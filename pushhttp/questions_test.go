package pushhttp

import (
	"context"
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests that an operator finds answers with a few clicks.

// operator opens pages and counts the clicks. A search and a link count as one
// click each.
type operator struct {
	t      *testing.T
	s      *scene
	body   string
	clicks int
}

func (o *operator) open(path string) {
	o.t.Helper()
	for range 3 {
		w := o.s.get(path)
		if w.Code == 303 {
			path = w.Header().Get("Location")
			continue
		}
		o.body = w.Body.String()
		return
	}
	o.t.Fatal("too many redirects, the last one to ", path)
}

func (o *operator) lookUp(what string) *operator {
	o.t.Helper()
	o.clicks++
	o.open(pageURL("find", "q", what))
	return o
}

var anchor = regexp.MustCompile(`(?s)<a [^>]*href="([^"]+)"[^>]*>(.*?)</a>`)

// click follows the first link whose text contains something.
func (o *operator) click(text string) *operator {
	o.t.Helper()
	o.clicks++
	for _, m := range anchor.FindAllStringSubmatch(o.body, -1) {
		if strings.Contains(plain(m[2]), text) {
			o.open(html.UnescapeString(m[1]))
			return o
		}
	}
	o.t.Fatalf("the page has no link with the text %q", text)
	return o
}

// row follows the link in the first row of the timeline that contains the given
// time.
func (o *operator) row(at string) *operator {
	o.t.Helper()
	o.clicks++
	_, rows, _ := strings.Cut(o.body, `id="timeline"`)
	for row := range strings.SplitSeq(rows, "<li id=") {
		if m := anchor.FindStringSubmatch(row); m != nil && strings.Contains(plain(row), at) {
			o.open(html.UnescapeString(m[1]))
			return o
		}
	}
	o.t.Fatalf("the timeline has no row with %s", at)
	return o
}

// TestClicksToAnswers checks the answers to operators' questions, and the
// number of clicks from the overview to each answer.
func TestClicksToAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		s := newScene(t, Config{}, func(ctx context.Context, n *push.Notification) error {
			return answer.to(n.Service + "/" + n.Node)
		})
		key := func(service, node string) push.Key { return push.Key{Service: service, Node: node} }
		open := func(user, resource string, k push.Key) push.SessionID {
			id := push.SessionID{Account: user + "@example.com", ID: user + "-" + resource}
			s.raise(push.SessionOpen{Session: id, JID: id.Account + "/" + resource},
				push.PushEnable{Session: id, Key: k})
			return id
		}
		offline := func(user, id string) {
			s.raise(push.Offline{
				Account: user + "@example.com", Stanza: chat(id, user+"@example.com"),
			})
			time.Sleep(time.Minute)
		}
		phone := open("juliet", "phone", key("push.example.net", "j1"))
		tablet := open("juliet", "tablet", key("push.example.org", "j2"))
		time.Sleep(14*time.Hour - time.Since(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)))
		s.raise(push.HibernationStart{Session: phone})
		answer.set("push.example.net/j1",
			&push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		time.Sleep(2 * time.Minute)
		s.raise(push.StanzaQueued{Session: phone, Stanza: chat("m-1402", juliet)})
		time.Sleep(time.Minute)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("m-live", juliet)})
		s.raise(push.PushDisable{Session: tablet, Key: key("push.example.org", "j2")},
			push.SessionClose{Session: tablet})
		romeo := open("romeo", "phone", key("push.example.org", "r"))
		s.raise(push.SessionClose{Session: romeo})
		offline("romeo", "m-romeo")
		s.raise(push.PushDisable{
			Session: push.SessionID{Account: "romeo@example.com"},
			Key:     key("push.example.org", "r"),
		})
		time.Sleep(time.Hour)
		offline("romeo", "m-nobody")
		for i := range 6 {
			u := fmt.Sprint("user", i)
			k := key("refusing.example", u)
			answer.set("refusing.example/"+u,
				&push.ReplyError{Type: "auth", Condition: "forbidden"})
			open(u, "x", k)
			offline(u, "m-"+u)
		}
		answer.set("down.example/n", context.DeadlineExceeded)
		nurse := open("nurse", "phone", key("down.example", "n"))
		s.raise(push.SessionClose{Session: nurse})
		offline("nurse", "m-nurse")

		for _, q := range []struct {
			question string
			most     int
			ask      func(o *operator)
			answers  []string
		}{
			{"Juliet says her phone did not ring at 14:02", 2, func(o *operator) {
				o.lookUp("juliet@example.com 14:02").row("14:02")
			},
				[]string{"The push service says that phone is gone (cancel/item-not-found). So this server disabled the device at 14:02:00.", "Ask the user to open the app."}},
			{"What became of the message with this ID?", 1, func(o *operator) {
				o.lookUp("m-live")
			},
				[]string{"tablet is connected: it gets the message on its own connection", "This server had disabled phone"}},
			{"Why was nobody notified of Romeo's message?", 2, func(o *operator) {
				o.lookUp("Romeo@EXAMPLE.com/balcony").click("message")
			},
				[]string{"Nobody was notified, because no device of this user had notifications switched on.", "This server was asked to switch off phone at "}},
			{"Is it only she, or everybody?", 0, func(*operator) {}, []string{
				"7 users are waiting for 2 push services, the first since 15:05",
				"down.example has not answered since 15:11",
				"refusing.example has refused everything since 15:05",
			}},
			{"What does that push service answer, and since when?", 1, func(o *operator) {
				o.click("refusing.example")
			},
				[]string{"refusing.example has refused everything since 15:05", "auth/forbidden", "The push service refused the notification for the device."}},
			{"Who waits for the service that is down?", 1, func(o *operator) {
				o.lookUp("down.example")
			}, []string{"1 user is waiting", "nurse@example.com", "no answer"}},
			{"Whose devices were disabled?", 1, func(o *operator) {
				o.click("Disabled")
			}, []string{
				"juliet@example.com", "phone", "item-not-found",
				"The push service says that the device is gone.",
			}},
			{"Which accounts have trouble?", 1, func(o *operator) {
				o.click("users with problems")
			}, []string{"nurse@example.com", "notification not accepted yet: no answer"}},
			{"When did her phone fall asleep, and did it come back?", 1, func(o *operator) {
				o.lookUp("juliet-phone")
			},
				[]string{"asleep", "14:00:00 fell asleep"}},
			{"Whose device is the one with this node?", 1, func(o *operator) {
				o.lookUp("j2")
			}, []string{"juliet@example.com", "tablet"}},
			{"Which accounts did something at 14:02?", 1, func(o *operator) {
				o.lookUp("14:02")
			}, []string{"juliet@example.com"}},
			{"Is this account known at all? (misspelt)", 1, func(o *operator) {
				o.lookUp("julet@example.com")
			}, []string{"Nothing is known about", "Similar namesjuliet@example.com"}},
		} {
			o := &operator{t: t, s: s}
			o.open("")
			q.ask(o)
			assert.LessOrEqual(t, o.clicks, q.most, q.question)
			for _, want := range q.answers {
				assert.Contains(t, plain(o.body), want, q.question)
			}
			t.Logf("%d  %s", o.clicks, q.question)
		}
		s.Close(t.Context()) // a notification of nurse@example.com is still pending
	})
}

// TestOwnMessage checks the pages for a message that was sent by a user without
// registrations. It notifies nobody, which must not be reported as a problem.
func TestOwnMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		st, err := push.ParseStanza("o1",
			[]byte("<message type='chat' from='"+juliet+
				"/phone' to='mercutio@example.net'><body>x</body></message>"))
		require.NoError(t, err)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
		data := func(path string) string {
			return s.get(path, asData).Body.String()
		}
		for _, path := range []string{"account?jid=" + juliet, "story?stanza=o1&jid=" + juliet} {
			assert.Contains(t, data(path),
				"The user sent this message, so no device gets a notification.", path)
			assert.NotContains(t, data(path), "open the app", path)
		}
		assert.Contains(t, data("account?jid="+juliet), `"trouble": false`)
		assert.NotContains(t, data("account?only=untold&jid="+juliet), "o1")
		toSelf, err := push.ParseStanza("o2",
			[]byte("<message type='chat' from='"+juliet+"/phone' to='"+juliet+
				"'><body>x</body></message>"))
		require.NoError(t, err)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: toSelf})
		assert.Contains(t, data("account?only=untold&jid="+juliet), "o2")
	})
}

// TestQuestionsAboutLoad is like TestClicksToAnswers, for an outage, a burst of
// messages and a restart.
func TestQuestionsAboutLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(14 * time.Hour)
		var answer answering
		store := push.NewMemoryStore()
		publish := func(_ context.Context, n *push.Notification) error {
			return answer.to(n.Service)
		}
		s := startOn(t, store, publish)
		ask := func(question string, most int, way func(o *operator), answers ...string) {
			t.Helper()
			o := &operator{t: t, s: s}
			o.open("")
			way(o)
			assert.LessOrEqual(t, o.clicks, most, question)
			for _, want := range answers {
				assert.Contains(t, plain(o.body), want, question)
			}
			t.Logf("%d  %s", o.clicks, question)
		}
		here := func(*operator) {}
		send := func(account, id string) {
			s.raise(push.Offline{Account: account, Stanza: chat(id, account)})
		}
		user := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }

		for i := range 12 {
			s.enable(user(i), push.Key{Service: "push.example.org", Node: "n"})
			send(user(i), "hello")
		}
		time.Sleep(20 * time.Minute)
		answer.set("push.example.org", context.DeadlineExceeded)
		for i := range 12 { // from 14:20
			send(user(i), "m3")
		}
		time.Sleep(10 * time.Minute)
		ask("What waits, how long, for what", 1, func(o *operator) { o.click("Waiting") },
			"user11@example.com", "push.example.org", "14:20", "after other notifications")

		for i := range 60 {
			s.raise(push.Offline{
				Account: "busy@example.com", Stanza: push.Stanza{
					ID: fmt.Sprint("b", i), From: "flood@example.net/x", To: "busy@example.com",
					Class: push.ClassImportant,
				},
			})
		}
		ask("Which account or sender causes a burst", 0, here, "busy@example.com 60 messages",
			"flood@example.net 60 messages")

		require.NoError(t, s.Close(t.Context()))
		answer.set("push.example.org", nil)
		s = startOn(t, store, publish)
		time.Sleep(time.Minute)
		ask("Whether the restart lost anything", 0, here,
			"This server was started. Notifications for 12 users were waiting in the database")
	})
}
