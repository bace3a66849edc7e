package pushhttp

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// data requests a page as JSON and decodes it into v.
func (s *scene) data(path string, v any) {
	s.t.Helper()
	w := s.get(path, func(r *http.Request) { r.Header.Set("Accept", "application/json") })
	require.Equal(s.t, 200, w.Code, path)
	require.NoError(s.t, json.Unmarshal(w.Body.Bytes(), v), path)
}

// says returns the text of a page.
func (s *scene) says(path string) string {
	s.t.Helper()
	return plain(s.get(path).Body.String())
}

func (s *scene) enable(account string, k push.Key) {
	s.raise(push.PushEnable{Session: push.SessionID{Account: account}, Key: k})
}

// TestDatabaseUnavailable checks that the overview reports a database that does
// not answer, and since when. Notifications that had to wait for the database
// must be shown as late.
func TestDatabaseUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		store := double.NewStore(double.Failing(&broken, "List"))
		s := startOn(t, store, func(context.Context, *push.Notification) error { return nil })
		s.enable(juliet, phone)
		assert.Contains(t, s.says(""), "All is well since 00:00: nobody is waiting")
		s.raise(push.Offline{Account: juliet, Stanza: chat("m0", juliet)})
		time.Sleep(2 * time.Hour) // the engine forgets the account
		broken.Store(true)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(10 * time.Minute)
		page := s.says("")
		assert.Contains(t, page, "The database has not answered since 02:00")
		assert.Contains(t, page, "1 event is waiting for the database.")
		assert.NotContains(t, page, "All is well")
		assert.NotContains(t, page, double.ErrDown.Error())
		assert.Contains(t, s.says("account?jid="+juliet), "1 event is waiting for the database")
		assert.Contains(t, s.get("find?q=m0").Header().Get("Location"), "story",
			"the search must lead to the message")
		assert.Contains(t,
			s.says("account?jid="+juliet), "not knownThe database does not answer, so this server does not know whether the device gets notifications")
		assert.NotContains(t, s.says("account?jid="+juliet), "switched off")
		assert.Contains(t, s.says("account?jid=romeo@example.com"),
			"The database does not answer, so this server does not know the user’s devices")

		broken.Store(false)
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "All is well since")
		page = s.says("story?stanza=m1&jid=" + juliet)
		assert.Contains(t, page, "min after the message")
		assert.Contains(t, page, "The message had to wait for the database, which did not answer from 02:00:00 until 02:10:")
		assert.Contains(t,
			s.says(""), "The database works again02:00 The database stopped answering00:00 This server was started.")
		s.raise(push.Offline{Account: juliet, Stanza: chat("m2", juliet)})
		assert.NotContains(t, s.says("story?stanza=m2&jid="+juliet), "had to wait for the database")
	})
}

// TestSilentAndRefusingServices checks that pages distinguish a push service
// that does not answer from one that refuses everything, and that they list all
// users who wait for the first.
func TestSilentAndRefusingServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		answer.set("silent.example", context.DeadlineExceeded)
		answer.set("no.example", &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
			return answer.to(n.Service)
		})
		for i := range 12 {
			account := fmt.Sprintf("user%d@example.com", i)
			service := []string{"silent.example", "no.example", "well.example"}[i%3]
			s.enable(account, push.Key{Service: service, Node: "n"})
			s.raise(push.Offline{Account: account, Stanza: chat("m1", account)})
			time.Sleep(time.Second)
		}
		time.Sleep(5 * time.Minute)
		page := s.says("")
		assert.Contains(t, page, "4 users are waiting for silent.example, the first since 00:00")
		assert.Contains(t, page,
			"no.example has refused everything since 00:00, which affects 4 users")
		assert.Contains(t, s.says("service?name=silent.example"),
			"silent.example has not answered since 00:00")
		assert.NotContains(t, s.says("service?name=silent.example"), "refuses")
		var got struct {
			Total   int
			Waiting []struct {
				JID, Service    string
				Tries, Messages int
				Since           time.Time
			}
		}
		s.data("waiting", &got)
		require.Equal(t, 4, got.Total)
		for i, w := range got.Waiting {
			assert.Equal(t, fmt.Sprintf("user%d@example.com", 3*i), w.JID)
			assert.Equal(t, 1, w.Messages)
		}
		for _, path := range []string{
			"account?jid=user9@example.com", "story?stanza=m1&jid=user9@example.com",
		} {
			assert.Contains(t, s.says(path),
				"silent.example has not answered since 00:00, which affects 4 users.")
		}
		o := &operator{t: t, s: s}
		o.open("")
		assert.Contains(t, plain(o.click("Waiting").body), "user9@example.com")

		// A removed registration does not wait, and nothing waits once the push
		// service answers.
		s.raise(push.PushDisable{
			Session: push.SessionID{Account: "user9@example.com"},
			Key:     push.Key{Service: "silent.example", Node: "n"},
		})
		s.data("waiting", &got)
		assert.Equal(t, 3, got.Total)
		answer.set("silent.example", nil)
		time.Sleep(10 * time.Minute)
		s.data("waiting", &got)
		assert.Zero(t, got.Total)
		page = s.says("")
		assert.NotContains(t, page, "waiting for")
		// If a push service that does not exist has only one user, the overview
		// reports only that user.
		s.enable("lone@example.com", push.Key{Service: "typo.example", Node: "n"})
		answer.set("typo.example",
			&push.ReplyError{Type: "cancel", Condition: "remote-server-not-found"})
		s.raise(push.Offline{Account: "lone@example.com", Stanza: chat("m1", "lone@example.com")})
		time.Sleep(20 * time.Minute)
		page = s.says("")
		assert.Contains(t, page, "1 user is waiting")
		assert.Contains(t, page,
			"This server could not reach the service (remote-server-not-found).")
		assert.NotContains(t, page, "Its last answer was cancel/remote", "it gave none")
	})
}

// TestServiceThatDisabledAllDevices checks a push service whose replies have
// disabled all of its registrations. The pages must report the problem although
// the push service gets nothing to refuse any more. The problem ends when it
// accepts notifications again.
func TestServiceThatDisabledAllDevices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
			return answer.to(n.Service)
		})
		user := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
		send := func(id string) {
			for i := range 4 {
				s.raise(push.Offline{Account: user(i), Stanza: chat(id, user(i))})
				time.Sleep(time.Second)
			}
			time.Sleep(2 * time.Minute)
		}
		for i := range 4 {
			s.enable(user(i), phone)
		}
		send("m1")
		time.Sleep(6 * time.Minute)
		answer.set(appServer, &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		send("m2")
		for range 2 { // soon after it accepted a notification, and long after
			page := s.says("")
			assert.Contains(t, page, appServer+" has refused everything since 00:08")
			assert.Contains(t, page, "disabled 4 devices")
			page = s.says("service?name=" + appServer)
			assert.Contains(t, page, appServer+" has refused everything since 00:08")
			page = s.says("account?jid=" + user(0))
			assert.Contains(t, page,
				"which affects 4 users. The problem at the push service must be solved first.")
			time.Sleep(3 * time.Hour)
		}
		time.Sleep(24 * time.Hour)
		assert.Contains(t, s.says(""), "Nobody is waiting, but 4 devices are disabled",
			"the overview must not blame the service for a problem that is a day old")

		answer.set(appServer, nil)
		for i := range 4 {
			s.enable(user(i), phone)
		}
		send("m3")
		assert.Contains(t, s.says("service?name="+appServer), appServer+" answers")
		answer.set(appServer, &push.ReplyError{Type: "auth", Condition: "forbidden"})
		send("m4")
		assert.Contains(t, s.says("service?name="+appServer),
			appServer+" has refused everything since 06:12",
			"a notification that was accepted shortly before must not hide this")
		answer.set(appServer, nil)
		time.Sleep(5 * time.Minute)
		page := s.says("service?name=" + appServer)
		assert.Contains(t, page, "accepts notifications again since 06:14")
	})
}

// TestAccountPageShowsPendingFirst checks that the page of an account first
// reports the pending message, not an older problem. If a disabled registration
// was enabled again, the page must say so.
func TestAccountPageShowsPendingFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		s := newScene(t, Config{}, func(ctx context.Context, n *push.Notification) error {
			if answer.to("silent") != nil {
				<-ctx.Done()
				return ctx.Err()
			}
			return answer.to(n.Service)
		})
		answer.set(appServer, &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		s.enable(juliet, phone)
		assert.Contains(t,
			s.says("account?jid="+juliet), "So this server disabled the device at 00:00:00. Notifications for the device are on again now.")
		answer.set("silent", double.ErrDown)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m2", juliet)})
		time.Sleep(15 * time.Second)
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "phone: waiting since 00:01")
		assert.Contains(t, page, "The latest problem is with the message from romeo@example.net/orchard at 00:01:00. The push service has not answered yet. This server sent the notification for phone at 00:01:00.")
		answer.set("silent", nil)
		time.Sleep(time.Minute)
	})
}

// TestTemporaryRefusal checks that a refused notification is shown as waiting
// while there will be another try, with the reply and the time of that try. It
// is shown as failed only after the last try.
func TestTemporaryRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		answer.set("", &push.ReplyError{Type: "auth", Condition: "forbidden"})
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			return answer.to("")
		})
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "waiting since 00:00 The latest problem is with the message from romeo@example.net/orchard at 00:00:00. The push service refused the notification for phone (auth/forbidden). The next try is at 00:0")
		assert.Contains(t, page, "Its push service has answered with errors since 00:00.")
		assert.NotContains(t, page, "failed")
		assert.Contains(t, s.says("account?only=untold&jid="+juliet), "phone waiting")
		page = s.says("story?stanza=m1&jid=" + juliet)
		assert.Contains(t, page, "waiting since 00:00")
		assert.Contains(t, page, "The next try is at 00:0")

		answer.set("", &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
		time.Sleep(10 * time.Minute)
		assert.Contains(t, s.says("account?jid="+juliet), "phone failed")
		assert.NotContains(t, s.says("story?stanza=m1&jid="+juliet), "next try is")
	})
}

// TestGraceIsNoProblem checks that the overview does not report a notification
// that is delayed by Policy.Grace.
func TestGraceIsNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHistory(HistoryConfig{})
		e, err := push.New(push.Config{
			Host: "example.com", Policy: push.Policy{Grace: 3 * time.Minute},
			Observer: h.Observer(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			}),
		})
		require.NoError(t, err)
		p, err := New(Config{Engine: e, History: h, Authorize: anybody})
		require.NoError(t, err)
		s := &scene{t, e, h, p}
		laptop := push.SessionID{Account: juliet, ID: "laptop"}
		s.raise(push.SessionOpen{Session: laptop, JID: juliet + "/laptop"},
			push.SessionActive{Session: laptop})
		s.enable(juliet, phone)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "All is well since 00:00: nobody is waiting")
		assert.Contains(t, s.says("account?jid="+juliet), "phone delayed")
		time.Sleep(10 * time.Minute)
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet),
			", because the user was active on another device.")
	})
}

// TestRegistrationLimit checks that the page of an account reports
// registrations that were removed because of the limit.
func TestRegistrationLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		for i := range 12 {
			s.enable(juliet, push.Key{Service: appServer, Node: fmt.Sprint("phone", i)})
			time.Sleep(time.Minute)
		}
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "Notifications are on for 5 devices.")
		assert.Contains(t, page, "This server has switched off 7 devices since 00:05 The user has more devices than this server allows")
	})
}

// TestPendingForRemovedRegistration checks that a message is no longer shown as
// waiting after the registration was removed, even if its session was restored
// after a restart.
func TestPendingForRemovedRegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
		})
		s.enable(juliet, phone)
		s.raise(push.SessionRestored{
			Session: push.SessionID{Account: juliet, ID: "s1"}, JID: juliet + "/phone",
			Bound: phone, IsBound: true, Hibernated: true,
		},
			push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)})
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet), "phone: kept for it")
		time.Sleep(3 * time.Second) // the Engine no longer expects StanzaQueued
		assert.Contains(t, s.says("account?jid="+juliet), "phone waiting")
		for i := range 5 {
			s.enable(juliet, push.Key{Service: "push.example.org", Node: fmt.Sprint("new", i)})
		}
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "phone switched off")
		assert.NotContains(t, page, "phone waiting")
		assert.Contains(t,
			s.says("story?stanza=m1&jid="+juliet), "The user has more devices than this server allows, so it switched off phone. A notification was still waiting at that time.")
	})
}

// TestHibernatedAfterRestart checks that the picture shows a restored session
// as not connected if it is hibernated.
func TestHibernatedAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable(juliet, phone)
		s.raise(push.SessionRestored{
			Session: push.SessionID{Account: juliet, ID: "s1"}, JID: juliet + "/phone",
			Bound: phone, IsBound: true, Hibernated: true,
		})
		time.Sleep(time.Hour)
		page := s.get("account?jid=" + juliet).Body.String()
		assert.Contains(t, page, `y="49" height="2"`,
			"want the thin line for a device that is not connected")
		assert.NotContains(t, page, `y="46" height="8"`)
	})
}

// TestFindTimeBeforeStart checks that a search for a time before the start of
// the server says that the history does not go back that far.
func TestFindTimeBeforeStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(15 * time.Hour)
		s := newScene(t, Config{}, nil)
		s.enable(juliet, phone)
		time.Sleep(time.Hour)
		const unkept = "These pages show nothing from before 15:00, when this server was started."
		o := &operator{t: t, s: s}
		for _, asked := range []string{
			"juliet@example.com 14:03", "14:03", "nobody@example.com 14:03", "a-message-id",
		} {
			assert.Contains(t, plain(o.lookUp(asked).body), unkept, asked)
		}
		assert.NotContains(t, plain(o.lookUp("juliet@example.com 15:30").body), unkept)
	})
}

// TestLateAndRepeatedNotification checks that the page of a message explains
// why its notification was late, and why the device may have shown it twice.
func TestLateAndRepeatedNotification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var errs []error
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			if len(errs) == 0 {
				return nil
			}
			err := errs[0]
			errs = errs[1:]
			time.Sleep(time.Second)
			return err
		})
		id := push.SessionID{Account: juliet, ID: "s1"}
		s.raise(push.SessionOpen{Session: id, JID: juliet + "/phone"},
			push.PushEnable{Session: id, Key: phone})
		errs = []error{
			context.DeadlineExceeded,
			&push.ReplyError{Type: "wait", Condition: "resource-constraint"},
		}
		// The phone still seems to be connected.
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(2 * time.Minute)
		s.raise(push.HibernationStart{Session: id, Stanzas: []push.Stanza{chat("m1", juliet)}})
		time.Sleep(time.Minute)
		page := s.says("story?stanza=m1&jid=" + juliet)
		for _, want := range []string{
			"2 min after the message, on try 3", "This server decided only at 00:02:00 to send a notification. phone lost its connection",
			"2 tries failed: no answer, wait/resource-constraint.", "The device may have shown this message twice. The push service did not answer the notification of 00:02:00",
		} {
			assert.Contains(t, page, want)
		}
		assert.Contains(t, s.says("account?jid="+juliet), "phone alert accepted, 2 min late")
		s.raise(push.StanzaQueued{Session: id, Stanza: chat("m2", juliet)})
		time.Sleep(time.Minute)
		page = s.says("story?stanza=m2&jid=" + juliet)
		assert.NotContains(t, page, "after the message")
		assert.NotContains(t, page, "twice")
	})
}

// TestOrigin checks that operators' actions work behind a proxy that changes
// the Host header, if Config.Origin is set. Forms of other websites must be
// refused.
func TestOrigin(t *testing.T) {
	for _, bad := range []string{
		"admin.example.com", "https://admin.example.com/push/", "https://",
	} {
		_, err := New(Config{Engine: new(push.Engine), Authorize: anybody, Origin: bad})
		require.ErrorContains(t, err, "Config.Origin", bad)
	}
	synctest.Test(t, func(t *testing.T) {
		form := url.Values{"jid": {juliet}, "service": {appServer}, "node": {"phone"}}
		proxied := func(origin string) func(r *http.Request) {
			return func(r *http.Request) {
				r.Host = "127.0.0.1:8080"
				r.Header.Del("Sec-Fetch-Site")
				r.Header.Set("Origin", origin)
			}
		}
		for _, origin := range []string{"", "https://Admin.example.com:443/"} {
			s := newScene(t, Config{Origin: origin}, nil)
			s.asleep(juliet, phone)
			want := 403
			if origin != "" {
				want = 303
			}
			assert.Equal(t, want, s.post("ping", form, proxied("https://admin.example.com")).Code,
				origin)
			assert.Equal(t, 403, s.post("ping", form, proxied("https://evil.example")).Code, origin)
			assert.Equal(t, 403, s.post("ping", form, proxied("null")).Code, origin)
		}
	})
}

// The row of the database and the words beside it name the same time, also if
// there were many fast answers at first.
func TestDatabaseRow(t *testing.T) {
	now := time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	var s series
	for i := range 12 {
		p := s.writablePeriod(periodOf(now) - int64(i))
		p.accepted = 1
		p.answers.add(time.Millisecond)
	}
	pic := &picture{axis: axisOf(now.Add(-time.Hour), now, aDay)}
	for state, want := range map[string]string{
		"slow": "slow", "does not answer": "silent", "answers": "ok",
	} {
		since := now.Add(-30 * time.Minute)
		parts := pic.database(&s, &databaseView{State: state, Since: since}).Parts
		last := parts[len(parts)-1]
		assert.Equal(t, want, last.Class)
		if state != "answers" {
			assert.Equal(t, pic.at(since), last.X)
		}
	}
}

// Both decisions of a difference can be read, however long they are.
func TestWholeDifference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := "archive-added: push.example.net/phone-4f1c9e2a notify important of 1: no-session (archived), recorded was push.example.net/phone-4f1c9e2a no: already-notified (once)"
		s := newScene(t,
			Config{Differences: []Difference{{At: time.Now(), Account: juliet, Text: text}}}, nil)
		assert.Contains(t, s.says(""), text)
	})
}

// TestYoungCharts checks that the charts of a history of one minute show a
// failed try and a wait when they happened, and not for the whole minute.
func TestYoungCharts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
			if n.Try < 3 {
				return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
			}
			return nil
		})
		time.Sleep(20 * time.Second)
		s.asleep(juliet, phone)
		time.Sleep(38 * time.Second)
		page := s.get("").Body.String()
		assert.Contains(t, page, "in the last 1 min")
		assert.Regexp(t, `<rect class="waits" x="33.33%" width="8.33%"`, page)
		assert.Contains(t, page, "00:00:20 to 00:00:25 UTC: 1 waited")
		assert.NotRegexp(t, `<rect class="(waits|accepted|ink-late)" x="(\d|[12]\d|[6-9]\d)\.`,
			page)
	})
}

// TestAxis checks that an axis covers the history, whatever its length, and
// that its times fit side by side on a phone.
func TestAxis(t *testing.T) {
	now := time.Date(2026, 1, 31, 12, 4, 7, 0, time.UTC)
	for age := 5 * time.Second; age < 3*aDay; age += age / 7 {
		a := axisOf(now.Add(-age), now, aDay)
		assert.Equal(t, min(age, aDay), a.Till.Sub(a.From))
		assert.NotEmpty(t, a.Marks, age)
		last := percentage(-12)
		for _, m := range a.Marks {
			assert.GreaterOrEqual(t, m.X-last, percentage(19.9), age)
			last = m.X
		}
		assert.Less(t, last, percentage(82), age)
		parts := a.states(new(series), func(*drawnPeriod) string { return "ok" })
		require.Len(t, parts, 1)
		assert.InDelta(t, 100, float64(parts[0].W), .01, age)
	}
}
