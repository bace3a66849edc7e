package pushhttp

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestTenQuestions checks the answers to the main questions of operators, and
// the number of clicks from the overview to each answer. The tenth question,
// about the effect of another policy, is tested by TestTryPolicy in
// cmd/pushreplay.
func TestTenQuestions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(14 * time.Hour)
		var answer answering
		var takes time.Duration
		store := slowList(&takes)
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

		s.enable(juliet, phone)
		for i := range 12 {
			s.enable(user(i), push.Key{Service: "push.example.org", Node: "n"})
			send(user(i), "hello")
		}
		time.Sleep(2 * time.Minute)
		send(juliet, "m1") // 14:02
		time.Sleep(8 * time.Minute)
		answer.set(appServer, &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		send(juliet, "m2") // 14:10
		time.Sleep(10 * time.Minute)
		ask("Whether her phone rang, and when", 2, func(o *operator) {
			o.lookUp("juliet 14:02").row("14:02")
		},
			"The push service accepted the notification for phone at 14:02:0")
		ask("Why her phone did not ring at 14:10", 2, func(o *operator) {
			o.lookUp("juliet 14:10").row("14:10")
		},
			"The push service says that phone is gone (cancel/item-not-found). So this server disabled the device at 14:10:0")
		ask("Which devices were disabled, and why", 1, func(o *operator) { o.click("Disabled") },
			juliet, "phone", "item-not-found", "The push service says that the device is gone.")
		ask("Whether all is well, and since when", 0, here,
			"All is well since 14:00: nobody is waiting")

		answer.set("push.example.org", context.DeadlineExceeded)
		for i := range 12 { // from 14:20
			send(user(i), "m3")
		}
		time.Sleep(10 * time.Minute)
		ask("Which push service has trouble, since when, for how many users", 0, here,
			"12 users are waiting for push.example.org, the first since 14:20",
			"push.example.org has not answered since 14:20")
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
			"This server was started. Notifications for 12 users were waiting, and none were lost")

		ask("Whether the database is slow", 0, here, "Database answers")
		takes = 1500 * time.Millisecond
		for i := range 60 {
			send(fmt.Sprintf("new%d@example.com", i), "m4")
			time.Sleep(5 * time.Second)
		}
		ask("Whether the database is slow", 0, here, "The database has been slow since 14:3",
			"An answer takes 1")
	})
}
