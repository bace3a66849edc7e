package pushhttp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// diagnosis is as long as the advice of package pushlink.
var diagnosis = fmt.Sprintf("connection refused%300s, so check the port", "")

// faultCases contains the ways in which a publish can fail, and what the pages
// say of each.
var faultCases = map[string]struct {
	err                     error
	overview, device, story string
	service                 string // the headline of its page
	listed                  string // in the lists of errors
	says                    string // the text of the error
}{
	"not reached": {
		err:      fmt.Errorf("%w: %s", push.ErrNotReached, diagnosis),
		overview: "push.example.net has not been reached since 00:00",
		device:   "This server has not reached its push service since 00:00.",
		story:    "This server could not reach the push service with the notification for phone.",
		service:  "has not been reached since",
		listed:   "not reached",
		says:     "so check the port",
	},
	"no answer": {
		err:      errors.New("timeout at https://user:password@example.net"),
		overview: "push.example.net has not answered since 00:00",
		device:   "Its push service has not answered since 00:00.",
		story:    "The push service did not answer the notification for phone.",
		service:  "has not answered since",
		listed:   "no answer",
	},
	"refuses": {
		err:      &push.ReplyError{Type: "auth", Condition: "forbidden", Text: "unknown server"},
		overview: "push.example.net answers with errors",
		device:   "Its push service has answered with errors since 00:00.",
		story:    "The push service refused the notification for phone",
		service:  "answers with errors",
		listed:   "auth/forbidden",
		says:     "unknown server",
	},
	"no way back": {
		err:      fmt.Errorf("%w: its certificate is not trusted", push.ErrNoWayBack),
		overview: "push.example.net has been unable to connect back since 00:00",
		device:   "Its push service has been unable to connect back to this server since 00:00.",
		story:    "The notification for phone went out, but the push service cannot connect",
		service:  "has been unable to connect back",
		listed:   "no way back",
		says:     "its certificate is not trusted",
	},
	"unsendable": {
		err:      fmt.Errorf("%w: too large", push.ErrUnsendable),
		overview: "1 user is waiting because this server cannot send the notification",
		device:   "This server has been unable to send its notifications since 00:00.",
		story:    "This server could not send the notification for phone.",
		service:  "gets nothing from this server",
		listed:   "not sent",
		says:     "too large",
	},
}

// faultPages are the pages that describe a failure.
var faultPages = []string{
	"", "account?jid=" + juliet, "story?stanza=m1&jid=" + juliet, "service?name=" + appServer,
}

// TestFaultsAreToldApart lets the only notification of a server fail in each
// way. Every page has to name that way, and no other.
func TestFaultsAreToldApart(t *testing.T) {
	for name, c := range faultCases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var replies answering
				replies.set("", c.err)
				s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
					return replies.to("")
				})
				s.asleep(juliet, phone)
				assert.Contains(t, s.says(""), c.overview)
				assert.Contains(t, s.says("account?jid="+juliet), c.device)
				assert.Contains(t, s.says("story?stanza=m1&jid="+juliet), c.story)
				assert.Contains(t, s.says("service?name="+appServer), appServer+" "+c.service)
				lists := []string{"waiting", "services", "accounts", "service?name=" + appServer}
				for _, path := range lists {
					assert.Contains(t, s.says(path), c.listed, path)
				}
				for _, path := range faultPages {
					page := s.says(path)
					if c.says != "" {
						html := s.get(path).Body.String()
						assert.Equal(t, 1, strings.Count(html, c.says), path)
						assert.Regexp(t, "<samp>[^<]*"+c.says, html, path)
					}
					assert.NotContains(t, page, "password", path)
					for other, o := range faultCases {
						if other != name {
							assert.NotContains(t, page, o.overview, path)
							assert.NotContains(t, page, o.device, path)
							assert.NotContains(t, page, o.story, path)
						}
					}
				}

				replies.set("", nil)
				time.Sleep(5 * time.Minute)
				var overview struct {
					Summary  string
					Services []struct{ State string }
				}
				s.data("", &overview)
				assert.Contains(t, overview.Summary, "All is well")
				assert.Equal(t, "answers", overview.Services[0].State)
				assert.NotContains(t, s.says("account?jid="+juliet), c.device)
			})
		})
	}
}

// TestErrorsOfServersOnTheWay checks that the pages do not claim both that a
// push service was not reached, and that it may have delivered the
// notification.
func TestErrorsOfServersOnTheWay(t *testing.T) {
	for condition, way := range map[string]string{
		"remote-server-not-found": "not reached",
		"remote-server-timeout":   "no answer",
	} {
		synctest.Test(t, func(t *testing.T) {
			var replies answering
			replies.set("", &push.ReplyError{Type: "wait", Condition: condition, Text: "no route"})
			s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
				return replies.to("")
			})
			s.asleep(juliet, phone)
			const story = "story?stanza=m1&jid=" + juliet
			assert.Contains(t, s.says(""), faultCases[way].overview)
			assert.Contains(t, s.says("account?jid="+juliet), faultCases[way].device)
			for _, path := range faultPages {
				assert.Contains(t, s.says(path), condition+")", path)
				assert.Contains(t, s.says(path), "no route", path)
			}
			replies.set("", nil)
			time.Sleep(time.Minute)
			assert.Equal(t, way == "no answer", strings.Contains(s.says(story), "message twice"))
			assert.Contains(t, s.says("service?name="+appServer),
				"The last failure was at 00:00 (wait/"+condition+").")
		})
	}
}

// TestUsedServiceIsNotUnused lets a service fail only in ways that do not count
// against it.
func TestUsedServiceIsNotUnused(t *testing.T) {
	now := time.Now()
	n := &push.Notification{Account: juliet, Key: phone}
	for failure, want := range map[push.Failure]string{
		0:                  "does not always answer",
		push.ErrNotReached: "is not always reached",
		push.ErrUnsendable: "gets nothing from this server",
	} {
		s := sums{services: make(map[string]*service)}
		reply := shownReply(push.Reply{Missing: true, Failure: failure})
		s.replied(now, n, reply, push.Result{Outcome: reply.Classify(), DeviceProblem: true}, 0)
		v := serviceOf(push.ServiceStatus{}, s.services[appServer], nil, new(givenUp), now)
		assert.Equal(t, want, v.state().String())
	}
}

// TestDiagnosisHasNoSecrets checks the pages for a Publisher whose diagnosis
// quotes the notification. With pseudonyms, they show no diagnosis at all.
func TestDiagnosisHasNoSecrets(t *testing.T) {
	for _, pseudonyms := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			publish := func(_ context.Context, n *push.Notification) error {
				return fmt.Errorf("%w: refused: %s", push.ErrNotReached, n.Options[0].Values[0])
			}
			s := newScene(t, Config{Pseudonyms: pseudonyms}, publish)
			s.asleep(juliet, phone)
			jid := s.pages.shownJID(juliet)
			for _, path := range []string{
				"", "account?jid=" + jid, "story?stanza=m1&jid=" + jid, "service?name=" + appServer,
			} {
				for _, page := range []string{s.says(path), s.get(path, asData).Body.String()} {
					assert.NotContains(t, page, secret, path)
					assert.Equal(t, !pseudonyms, strings.Contains(page, "refused: "), path)
				}
			}
		})
	}
}

// TestHeadlinesAgree checks headlines against what stands under them.
func TestHeadlinesAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var replies answering
		s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
			return replies.to(n.Account)
		})
		user := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
		send := func(i int, err error) {
			replies.set(user(i), err)
			s.enable(user(i), phone)
			s.raise(push.Offline{Account: user(i), Stanza: chat("m1", user(i))})
			time.Sleep(time.Second)
		}
		// These errors are not retried, so nobody waits.
		send(0, nil)
		for i := 1; i <= 3; i++ {
			send(i, &push.ReplyError{Type: "cancel", Condition: "feature-not-implemented"})
		}
		assert.NotContains(t, s.says(""), "All is well")
		assert.Contains(t, s.says(""), appServer+" answers with errors, which affects 3 users")
		assert.Contains(t, s.says("account?jid="+user(1)), "phone: failing")
		assert.NotContains(t, s.says("account?jid="+user(1)), "Notifications are on for")

		send(4, &push.ReplyError{Type: "wait", Condition: "resource-constraint"})
		assert.Contains(t, s.says("service?name="+appServer), "1 user is waiting")
		assert.Contains(t, s.says("waiting"), "1 device is waiting")
		assert.NotContains(t, s.says("waiting?q=romeo"), "Nobody is waiting")

		replies.set(user(4), nil)
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "Nobody is waiting, but 3 devices get errors")
		assert.NotContains(t, s.says(""), "answers with errors")
		for i := 1; i <= 3; i++ {
			replies.set(user(i), nil)
			s.raise(push.Ping{Account: user(i)})
		}
		time.Sleep(time.Minute)
		assert.Contains(t, s.says(""), "All is well")

		// A lost device is no problem of its service, nor of a user who has a
		// new one.
		for range 3 {
			s.enable(user(5), phone)
			replies.set(user(5), &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
			s.raise(push.Ping{Account: user(5)})
			time.Sleep(5 * time.Second)
		}
		s.enable(user(5), phone)
		assert.Contains(t, s.says(""), "All is well")
		assert.Contains(t, s.says("account?jid="+user(5)), "There is no problem now.")

		s.pages.cfg.Engine = panicked{s.Engine}
		assert.Contains(t, s.says(""), "Nobody is waiting, but the server’s program has had")
	})
}

// panicked is an Engine one of whose hooks has panicked.
type panicked struct{ *push.Engine }

func (panicked) Hooks() []push.HookStatus {
	return []push.HookStatus{{Hook: "Vetoer.VetoStanza", Panics: 1}}
}

// TestOverviewWithOneUser lets the notifications of a server's only user work,
// and then fail in each way. The overview has to agree with the user's page,
// also after the Engine has stopped trying.
func TestOverviewWithOneUser(t *testing.T) {
	errs := []error{&push.ReplyError{Type: "cancel", Condition: "item-not-found"},
		&push.ReplyError{Type: "cancel", Condition: "feature-not-implemented"},
		&push.ReplyError{Type: "wait", Condition: "resource-constraint"}}
	for _, c := range faultCases {
		errs = append(errs, c.err)
	}
	for _, err := range errs {
		synctest.Test(t, func(t *testing.T) {
			var replies answering
			s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
				return replies.to("")
			})
			session := s.asleep(juliet, phone)
			replies.set("", err)
			s.raise(push.StanzaQueued{Session: session, Stanza: chat("m2", juliet)})
			time.Sleep(time.Minute)
			assert.NotContains(t, s.says(""), "All is well", err)
			s.raise(push.HibernationEnd{Session: session}) // nobody waits any longer
			for _, wait := range []time.Duration{time.Second, time.Hour, 30 * aDay} {
				time.Sleep(wait)
				assert.Regexp(t, "phone: (failing|disabled)", s.says("account?jid="+juliet), err)
				assert.NotContains(t, s.says(""), "All is well", "%v, after %v", err, wait)
			}
			s.raise(push.PushDisable{Session: session, Key: phone})
			assert.Contains(t, s.says(""), "All is well", "%v, without the device", err)
		})
	}
}

// TestOverviewAfterPurge removes a failed device from the database, as the
// command pushstore does. The History is not told of that.
func TestOverviewAfterPurge(t *testing.T) {
	for _, err := range []error{
		push.ErrNotReached, &push.ReplyError{Type: "wait", Condition: "resource-constraint"},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := push.NewMemoryStore()
			s := startOn(t, store, func(context.Context, *push.Notification) error { return err })
			s.enable("romeo@example.com", phone)
			s.enable(juliet, phone)
			s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
			time.Sleep(30 * aDay) // the Engine forgets the account
			assert.NotContains(t, s.says(""), "All is well", err)
			_, removeErr := store.Remove(t.Context(), juliet, phone)
			require.NoError(t, removeErr)
			require.NoError(t, s.RefreshAll(t.Context()))
			time.Sleep(time.Minute)
			assert.Contains(t, s.says(""), "All is well", err)
		})
	}
}

// TestOverviewWithManyUsers lets the last notification of one user among many
// fail. The overview reports that as long as the operator may have to act.
func TestOverviewWithManyUsers(t *testing.T) {
	for _, c := range []struct {
		err           error
		othersGetSome bool // the push service then accepts other notifications
		isWell        bool
	}{
		{err: push.ErrUnsendable, othersGetSome: true},
		{err: push.ErrNotReached},
		{err: push.ErrNotReached, othersGetSome: true, isWell: true},
		{err: &push.ReplyError{Type: "wait", Condition: "resource-constraint"}, isWell: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var replies answering
			replies.set(juliet, c.err)
			s := newScene(t, Config{}, func(_ context.Context, n *push.Notification) error {
				return replies.to(n.Account)
			})
			for i := range 20 {
				s.enable(fmt.Sprintf("user%d@example.com", i), phone)
			}
			s.raise(push.HibernationEnd{Session: s.asleep(juliet, phone)})
			time.Sleep(2 * aDay)
			if c.othersGetSome {
				s.raise(push.Ping{Account: "user0@example.com"})
				time.Sleep(time.Minute)
			}
			want := "The last notification for " + juliet + " has failed"
			if c.isWell {
				want = "All is well"
			}
			assert.Contains(t, s.says(""), want, "%+v", c)
		})
	}
}

// TestFailedCommand checks that the pages show why an app could not register,
// until it has enabled push.
func TestFailedCommand(t *testing.T) {
	for _, pseudonyms := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t, Config{Pseudonyms: pseudonyms}, nil)
			s.raise(push.SessionOpen{Session: push.SessionID{Account: juliet, ID: "s"}})
			for i := range 2 * maxFailedCommands {
				s.CommandFailed(fmt.Sprint(i, "@example.com"), appServer, errors.New("too early"))
			}
			assert.Len(t, s.commands, maxFailedCommands)
			time.Sleep(aDay)
			s.CommandFailed(juliet, appServer, errors.New("the port is closed"))
			pages := []string{"", "account?jid=" + s.pages.shownJID(juliet)}
			for _, path := range pages {
				page := s.says(path)
				assert.Contains(t, page, "An app could not register at "+appServer)
				assert.Equal(t, !pseudonyms, strings.Contains(page, "the port is closed"))
				assert.Equal(t, !pseudonyms, strings.Contains(page, juliet))
			}
			s.enable(juliet, phone)
			for _, path := range pages {
				assert.NotContains(t, s.says(path), "could not register")
			}
		})
	}
}
