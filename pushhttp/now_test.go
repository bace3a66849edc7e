package pushhttp

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// The pages read the current state from the Engine and the Store. The tests in
// this file cover cases in which a copy of that state was wrong.

// startOn starts an Engine with the given Store, and its pages.
func startOn(t *testing.T, store push.Store, publish push.PublisherFunc) *scene {
	h := NewHistory(HistoryConfig{})
	e, err := push.New(push.Config{
		Host: "example.com", Store: store, Observer: h.Observer(), Publisher: publish,
	})
	require.NoError(t, err)
	p, err := New(Config{Engine: e, History: h, Authorize: anybody})
	require.NoError(t, err)
	return &scene{t, e, h, p}
}

// TestDisabledBeforeRestart checks that registrations that were disabled before
// a restart are still reported after it.
func TestDisabledBeforeRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		publish := func(_ context.Context, n *push.Notification) error {
			if n.Service == "push.example.org" {
				return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
			}
			return nil
		}
		s := startOn(t, store, publish)
		for i := range 56 {
			account := fmt.Sprintf("user%d@example.com", i)
			service := appServer
			if i < 27 {
				service = "push.example.org"
			}
			s.enable(account, push.Key{Service: service, Node: "n"})
			s.raise(push.Offline{Account: account, Stanza: chat("m1", account)})
		}
		time.Sleep(time.Minute)
		require.NoError(t, s.Close(t.Context()))

		s = startOn(t, store, publish)
		page := s.says("")
		assert.Contains(t, page,
			"This server has disabled 27 of 56 devices since 00:00, all at push.example.org")
		assert.NotContains(t, page, "All is well")
		o := &operator{t: t, s: s}
		o.open("")
		page = plain(o.click("Disabled").body)
		assert.Contains(t, page, "user26@example.com")
		assert.Contains(t, page, "item-not-found")
		var got struct{ Total int }
		s.data("devices", &got)
		assert.Equal(t, 27, got.Total)
		assert.Contains(t, s.says("service?name=push.example.org"), "27 devices disabled")

		// After a day, this is no longer news, but not all is well.
		time.Sleep(25 * time.Hour)
		page = s.says("")
		assert.Contains(t, page, "Nobody is waiting, but 27 devices are disabled")
		assert.Contains(t, page, "disabled 27 devices, 0 of them in the last 24 hours")
	})
}

// TestSilentBeforeRestart checks a push service that has not answered since
// before a restart. The overview must show the time of the first failure, not
// that of the restart.
func TestSilentBeforeRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		silent := func(context.Context, *push.Notification) error {
			return context.DeadlineExceeded
		}
		s := startOn(t, store, silent)
		for i := range 5 {
			account := fmt.Sprintf("user%d@example.com", i)
			s.enable(account, phone)
			s.raise(push.Offline{Account: account, Stanza: chat("m1", account)})
		}
		time.Sleep(30 * time.Minute)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_ = s.Close(ctx)
		s = startOn(t, store, silent)
		time.Sleep(10 * time.Minute)
		assert.Contains(t, s.says(""),
			appServer+" has not answered since 00:00, which affects 5 users")
		s.Close(t.Context())
	})
}

// takenOver is the Engine of a node whose accounts another node has taken over.
type takenOver struct{ *push.Engine }

func (takenOver) Waiting() []push.AccountStatus { return nil }

func (e takenOver) Inspect(ctx context.Context, account string) (push.AccountStatus, error) {
	st, err := e.Engine.Inspect(ctx, account)
	for i := range st.Registrations {
		r := &st.Registrations[i]
		*r = push.RegistrationStatus{Registration: r.Registration}
	}
	return st, err
}

// TestAccountTakenOver checks that an account no longer counts as waiting at
// this node after another node has taken it over.
func TestAccountTakenOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			return context.DeadlineExceeded
		})
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "1 user is waiting for push.example.net since 00:00")
		assert.Contains(t, s.says("account?jid="+juliet), "phone waiting")

		p, err := New(Config{Engine: takenOver{s.Engine}, History: s.History, Authorize: anybody})
		require.NoError(t, err)
		s.pages = p
		assert.NotContains(t, s.says(""), "is waiting for")
		var got struct{ Total int }
		s.data("waiting", &got)
		assert.Zero(t, got.Total)
		assert.Contains(t, s.says("account?jid="+juliet), "phone result not known here")
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet),
			"Another node may have taken over the user")
		assert.NotContains(t, s.says("story?stanza=m1&jid="+juliet), "next try is")

		// This node's history does not contain events of other nodes.
		s.enable("romeo@example.com", phone)
		p, err = New(Config{
			Engine: s.Engine, History: s.History, Authorize: anybody,
			Cluster: statusFunc(func() cluster.Status { return cluster.Status{} }),
		})
		require.NoError(t, err)
		s.pages = p
		assert.Contains(t, s.says("account?jid=romeo@example.com"),
			"Nothing has happened at this node since 00:00")
		o := &operator{t: t, s: s}
		assert.Contains(t, plain(o.lookUp("romeo 00:01").body),
			"There was no message, call or wake-up at this node around that time.")
		for _, path := range []string{"find?q=m9", "account?jid=nobody@example.com"} {
			assert.Contains(t, s.says(path), "This node knows nothing about", path)
		}
	})
}

// unreachable is the Engine of a node that cannot ask the owner of an account.
type unreachable struct{ *push.Engine }

func (unreachable) Inspect(context.Context, string) (push.AccountStatus, error) {
	return push.AccountStatus{}, errors.New("no answer")
}

// TestUnreachableOwner checks that the page of an account shows its connections
// as unknown if Inspect fails.
func TestUnreachableOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.asleep(juliet, phone)
		p, err := New(Config{Engine: unreachable{s.Engine}, History: s.History, Authorize: anybody})
		require.NoError(t, err)
		s.pages = p
		assert.Contains(t, s.says("account?jid="+juliet), "Connections Not known.")
	})
}

// slowList returns a Store whose List is delayed by *takes.
func slowList(takes *time.Duration) push.Store {
	return double.NewStore(func(ctx context.Context, method, account string) error {
		return double.Slow(*takes, "List")(ctx, method, account)
	}).Full()
}

// TestSlowDatabase checks that the overview reports a database that takes 1.5 s
// for each answer.
func TestSlowDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var takes time.Duration
		store := slowList(&takes)
		s := startOn(t, store, func(context.Context, *push.Notification) error { return nil })
		wake := func(from, to int) {
			for i := from; i < to; i++ {
				s.raise(push.Offline{
					Account: fmt.Sprintf("user%d@example.com", i),
					Stanza:  chat("m1", "x@example.com"),
				})
				time.Sleep(10 * time.Second)
			}
		}
		wake(0, 60)
		assert.Contains(t, s.says(""), "All is well")
		assert.Contains(t, s.says(""), "Database answers")
		takes = 1500 * time.Millisecond
		wake(60, 120)
		page := s.says("")
		assert.Contains(t, page, "The database has been slow since 00:1")
		assert.NotContains(t, page, "log has its errors", "a slow answer is not an error")
		assert.Contains(t, page, "An answer takes 1.4")
		assert.NotContains(t, page, "All is well")
		takes = 0
		wake(120, 200)
		page = s.says("")
		assert.Contains(t, page, "All is well since 00:2")
		assert.Regexp(t, `00:2\d The database works again00:1\d The database became slow`, page)

		// A few fast answers are enough after very slow ones.
		takes = 20 * time.Second
		wake(200, 220)
		assert.Contains(t, s.says(""), "The database has been slow since")
		takes = 0
		wake(220, 230)
		assert.Contains(t, s.says(""), "All is well since")
	})
}

// TestDatabaseRefusesWrites checks that the overview reports a database that
// can be read but not written.
func TestDatabaseRefusesWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		store := double.NewStore(double.Failing(&full, "Enable")).Full()
		s := startOn(t, store, func(context.Context, *push.Notification) error { return nil })
		s.enable("romeo@example.com", phone)
		full.Store(true)
		enable := func() {
			_, _ = s.Handle(t.Context(),
				push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
		}
		enable()
		enable()
		time.Sleep(5 * time.Minute)
		page := s.says("")
		assert.Contains(t, page, "The database has not answered since 00:00")
		assert.NotContains(t, page, "All is well")
		full.Store(false)
		enable()
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "All is well")
	})
}

var nextTryAt = regexp.MustCompile(`[Nn]ext try (?:is at )?(\d\d:\d\d:\d\d)`)

// TestDeviceTimes checks that the next try is always in the future, and that
// notifications do not change the time at which the device was last seen.
func TestDeviceTimes(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("renders many pages")
	}
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			return context.DeadlineExceeded
		})
		s.asleep(juliet, phone) // was seen at 00:00
		var got struct {
			Devices []struct {
				NextTry time.Time `json:"next_try_at"`
				Seen    time.Time `json:"seen_at"`
			}
		}
		begun := time.Now()
		for range 100 {
			time.Sleep(37 * time.Second)
			s.raise(push.StanzaQueued{
				Session: push.SessionID{Account: juliet, ID: "session of " + juliet},
				Stanza:  chat("m", juliet),
			})
			s.data("account?jid="+juliet, &got)
			require.Len(t, got.Devices, 1)
			if next := got.Devices[0].NextTry; !next.IsZero() {
				assert.True(t, next.After(time.Now()), "next try at %v, want a time after %v", next,
					time.Now())
			}
			for _, path := range []string{"account?jid=" + juliet, "story?stanza=m&jid=" + juliet} {
				if next := nextTryAt.FindStringSubmatch(s.says(path)); next != nil {
					assert.Greater(t, next[1], time.Now().UTC().Format("15:04:05"), path)
				}
			}
			assert.WithinDuration(t, begun, got.Devices[0].Seen, 3*time.Second,
				"a notification must not count as activity of the device")
		}
		s.Close(t.Context())
	})
}

// TestFindAddress checks that a search for an address does not lead to another
// account that has this address as a message ID or node. Strangers can choose
// both.
func TestFindAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable(juliet, push.Key{Service: appServer, Node: "nurse@example.com"})
		s.raise(push.Offline{Account: juliet, Stanza: chat("tybalt@example.com", juliet)})
		for _, account := range []string{"tybalt@example.com", "nurse@example.com"} {
			w := s.get(pageURL("find", "q", account))
			assert.NotContains(t, w.Header().Get("Location"), "juliet", account)
			assert.NotContains(t, plain(w.Body.String()), "alert accepted", account)
			s.enable(account, phone)
			assert.Equal(t, pageURL("account", "jid", account),
				s.get(pageURL("find", "q", account)).Header().Get("Location"))
		}
	})
}

// TestFindAddressInAnySpelling checks that an account is found in any spelling,
// even if the host does not bring its addresses into prepared form.
func TestFindAddressInAnySpelling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable("Anna@Example.com", phone)
		for _, asked := range []string{
			"Anna@Example.com", "anna@example.com", "ANNA@example.com/phone",
			"xmpp:anna@example.com",
		} {
			w := s.get(pageURL("find", "q", asked))
			assert.Equal(t, pageURL("account", "jid", "Anna@Example.com"),
				w.Header().Get("Location"), asked)
		}
		o := &operator{t: t, s: s}
		o.open(pageURL("account", "jid", "anna@example.com"))
		assert.Contains(t, plain(o.body), "phone")
	})
}

// TestSessionResource checks that the JSON of a session contains its resource.
// The Engine does not keep the resource if the session has a client ID.
func TestSessionResource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		id := push.SessionID{Account: juliet, ID: "s1"}
		s.raise(push.SessionOpen{Session: id, JID: juliet + "/phone", Client: "c1"},
			push.PushEnable{Session: id, Key: phone})
		assert.Contains(t,
			s.get(pageURL("session", "jid", juliet, "id", "s1"), asData).Body.String(),
			`"resource": "phone"`)
	})
}

// TestFindTime checks that the search accepts a time in common notations, and
// marks the entry of that time.
func TestFindTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(11*time.Hour + 25*time.Minute)
		s := newScene(t, Config{}, nil)
		s.asleep(juliet, phone)
		for i := range 5 {
			time.Sleep(time.Minute)
			s.raise(push.StanzaQueued{
				Session: push.SessionID{Account: juliet, ID: "session of " + juliet},
				Stanza:  chat(fmt.Sprint("n", i), juliet),
			})
		}
		for _, asked := range []string{
			"juliet@example.com 11:27", "juliet@example.com, 11:27", "juliet 11:27",
			"juliet at 11:27 am",
		} {
			w := s.get(pageURL("find", "q", asked))
			require.Equal(t, 303, w.Code, asked)
			o := &operator{t: t, s: s}
			o.open(w.Header().Get("Location"))
			assert.Equal(t, 1, strings.Count(o.body, `aria-current="true"`), asked)
			assert.Contains(t, plain(o.row("11:27").body),
				"The push service accepted the notification for phone at 11:27:0", asked)
		}
	})
}

// TestDoNotDisturb checks that a notification that waits because the user does
// not want to be disturbed is no problem, and has no next try.
func TestDoNotDisturb(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		laptop := push.SessionID{Account: juliet, ID: "laptop"}
		s.raise(push.SessionOpen{Session: laptop, JID: juliet + "/laptop"},
			push.SessionPresence{Session: laptop, DoNotDisturb: true})
		s.enable(juliet, phone)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Hour)
		assert.Contains(t, s.says(""), "All is well")
		page := s.get("account?jid=" + juliet).Body.String()
		assert.Contains(t, plain(page), "phone delayed")
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet), "phone: delayed on purpose")
		assert.NotContains(t, page, "2262",
			"the page shows the latest possible time as the next try")
		s.raise(push.SessionPresence{Session: laptop})
		time.Sleep(10 * time.Minute)
		assert.Contains(t, s.says(""), "All is well since 00:00")
		assert.Contains(t,
			s.says("story?stanza=m1&jid="+juliet), "This server delayed the notification until 01:00:00, because the user did not want to be disturbed.")
	})
}

// TestBusySender checks that each message counts once, although both the sender
// and the recipient have it in their archives.
func TestBusySender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		for i := range 7 {
			st := chat(fmt.Sprint("a", i), juliet)
			st.From = "flood@example.com/x"
			s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
			st.ID = fmt.Sprint("b", i)
			s.raise(push.ArchiveAdded{Account: "flood@example.com", Stanza: st})
		}
		assert.Contains(t, s.says(""), "Sendersflood@example.com 7 messages")
	})
}

// TestManyDevices checks the pages of an account with 500 devices. They must
// show only some devices, and the total number.
func TestManyDevices(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("has 500 devices")
	}
	synctest.Test(t, func(t *testing.T) {
		h := NewHistory(HistoryConfig{})
		e, err := push.New(push.Config{Host: "example.com", Observer: h.Observer(),
			Policy: push.Policy{MaxRegistrations: -1},
			Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
				if n.Node >= "n400" {
					return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
				}
				return nil
			})})
		require.NoError(t, err)
		p, err := New(Config{Engine: e, History: h, Authorize: anybody})
		require.NoError(t, err)
		s := &scene{t, e, h, p}
		for i := range 500 {
			s.enable(juliet, push.Key{Service: appServer, Node: fmt.Sprintf("n%03d", i)})
		}
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		page := s.get("account?jid=" + juliet).Body.String()
		assert.Equal(t, 3, strings.Count(page, `<span class="mark"`)+
			strings.Count(page, `<span class="mark `))
		assert.Contains(t, page, "and others, of 500 devices")
		assert.Equal(t, 12, strings.Count(page, "<article"))
		assert.Contains(t, page, "All 500 devices")
		assert.Contains(t, s.get("account?jid="+juliet+"&device="+appServer+"+n007").Body.String(),
			`id="device push.example.net n007"`)
		page = s.get("story?stanza=m1&jid=" + juliet).Body.String()
		assert.Equal(t, 12, strings.Count(page, `<li class="way`))
		assert.Contains(t, page, "All 500 devices")
	})
}

// TestRefusesAfterHours checks a push service that begins to refuse everything
// after hours of normal load. The pages must report that within two minutes.
func TestRefusesAfterHours(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("simulates hours of messages")
	}
	synctest.Test(t, func(t *testing.T) {
		var answer answering
		s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
			return answer.to(n.Service)
		})
		user := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
		for i := range 12 {
			s.enable(user(i), phone)
		}
		load := func(seconds int) {
			for m := range seconds {
				s.raise(push.Offline{
					Account: user(m % 12),
					Stanza:  chat(fmt.Sprint("m", time.Now().Unix()), user(m%12)),
				})
				time.Sleep(time.Second)
			}
		}
		load(3 * 3600)
		assert.Contains(t, s.says(""), "All is well since 00:00")
		answer.set(appServer, &push.ReplyError{Type: "auth", Condition: "forbidden"})
		begun := time.Now().UTC().Format("15:04")
		load(45)
		assert.Contains(t, s.says("service?name="+appServer), appServer+" answers with errors")
		load(60)
		assert.Contains(t, s.says(""),
			appServer+" has refused everything since "+begun+", which affects 12 users")
		answer.set(appServer, nil)
		load(1800)
		assert.Contains(t, s.says(""), "All is well since 03:")
	})
}

// stuck returns a Store that does not answer reads while hangs is set.
func stuck(hangs *atomic.Bool) push.Store {
	hang := double.Hanging(nil, "List", "Disabled", "Count")
	return double.NewStore(func(ctx context.Context, method, account string) error {
		if !hangs.Load() {
			return nil
		}
		return hang(ctx, method, account)
	}).Full()
}

// TestPagesWhileDatabaseHangs checks that pages do not wait long for a database
// that hangs, and still show the disabled registrations.
func TestPagesWhileDatabaseHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		store := stuck(&hangs)
		s := startOn(t, store, func(context.Context, *push.Notification) error {
			return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
		})
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(2 * time.Hour)
		assert.Contains(t, s.says("devices"), "1 device disabled")
		hangs.Store(true)
		time.Sleep(time.Minute)
		begun := time.Now()
		for range 5 {
			s.get("")
			s.get("devices")
		}
		assert.LessOrEqual(t, time.Since(begun), 6*time.Second)
		page := s.says("devices")
		assert.Contains(t, page, "1 device disabled")
		assert.Contains(t, page, "The database does not answer.")
		hangs.Store(false)
		time.Sleep(time.Minute)
		assert.NotContains(t, s.says("devices"), "does not answer")
	})
}

// watchful is an Engine whose methods fail the test if they are called while
// the history is locked.
type watchful struct {
	*push.Engine
	t *testing.T
	h *History
}

func (w watchful) free() {
	if assert.True(w.t, w.h.mu.TryLock(), "the Engine was called while the history was locked") {
		w.h.mu.Unlock()
	}
}

func (w watchful) Resumed() push.ResumeStatus     { w.free(); return w.Engine.Resumed() }
func (w watchful) Services() []push.ServiceStatus { w.free(); return w.Engine.Services() }
func (w watchful) Store() push.StoreStatus        { w.free(); return w.Engine.Store() }
func (w watchful) Waiting() []push.AccountStatus  { w.free(); return w.Engine.Waiting() }

// TestEngineCalledWithoutLock checks that pages do not lock the history while
// they call the Engine.
func TestEngineCalledWithoutLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.asleep(juliet, phone)
		p, err := New(Config{
			Engine: watchful{s.Engine, t, s.History}, History: s.History, Authorize: anybody,
		})
		require.NoError(t, err)
		s.pages = p
		for _, path := range []string{
			"", "account?jid=" + juliet, "service?name=" + appServer, "waiting",
		} {
			assert.Equal(t, 200, s.get(path).Code, path)
		}
	})
}

// TestStartWithoutDatabase checks that the overview reports a database that
// does not answer, even before the first event.
func TestStartWithoutDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		store := stuck(&hangs)
		hangs.Store(true)
		s := startOn(t, store, func(context.Context, *push.Notification) error { return nil })
		time.Sleep(time.Minute)
		page := s.says("")
		assert.NotContains(t, page, "All is well")
		assert.Contains(t, page, "The database does not answer")
		hangs.Store(false)
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "All is well")
	})
}

// A notification that is on its way for a moment is no trouble. One without an
// answer for longer is.
func TestOnItsWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		takes := 100 * time.Millisecond
		s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
			time.Sleep(takes)
			return nil
		})
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		takes = 20 * time.Second
		s.raise(push.Offline{Account: juliet, Stanza: chat("m2", juliet)})
		time.Sleep(50 * time.Millisecond)
		assert.Contains(t, s.says("service?name="+appServer), appServer+" answers")
		time.Sleep(15 * time.Second)
		assert.Contains(t, s.says("service?name="+appServer), appServer+" is busy")
		assert.Contains(t, s.says("waiting"), "waits for an answer")
		time.Sleep(time.Minute)
	})
}

// After a restart, the page of a push service still says that its devices were
// switched on again, although nothing else is known of the service then.
func TestReviveAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		refuse := func(context.Context, *push.Notification) error {
			return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
		}
		s := startOn(t, store, refuse)
		s.enable(juliet, phone)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		require.NoError(t, s.Close(t.Context()))
		s = startOn(t, store, refuse)
		w := s.post("revive",
			url.Values{"service": {appServer}, "cause": {"item-not-found"}, "since": {"24h"}})
		require.Equal(t, 303, w.Code)
		assert.Contains(t, s.says(w.Header().Get("Location")),
			"The devices of 1 user are enabled again.")
	})
}
