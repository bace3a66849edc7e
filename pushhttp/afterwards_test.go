package pushhttp

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/pushhttp/internal/incident"
	"github.com/xmpp-push/push/wishes"
)

// This file reads the pages after a trouble has ended.

const servicesPage = "service?name=" + appServer

var (
	errOverloaded = &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	errLost       = &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
	errBroken     = &push.ReplyError{Type: "cancel", Condition: "internal-server-error"}
)

type shownIncident struct {
	Began    time.Time `json:"began_at"`
	Ended    time.Time `json:"ended_at"`
	Error    string
	Users    int `json:"users_affected"`
	Accounts []link
}

func (s *scene) incidents() []shownIncident {
	s.t.Helper()
	var v struct{ Incidents []shownIncident }
	s.data(servicesPage, &v)
	return v.Incidents
}

// The Engine tries only a few of the users while the service does not answer.
func TestOutageIsKnownADayLater(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		const users = 120
		user := func(i int) string { return fmt.Sprintf("u%03d@example.com", i) }
		for i := range users + 1 {
			s.enable(user(i), phone)
		}
		time.Sleep(time.Hour)
		began := time.Now()
		s.replies.set(phone.Node, push.ErrNotReached)
		for i := range users {
			s.storeOffline("m", user(i), 2*time.Second)
		}
		s.replies.set(phone.Node, nil)
		repaired := time.Now()
		time.Sleep(time.Hour)
		s.storeOffline("m", user(users), aDay)

		all := s.incidents()
		require.Len(s.t, all, 1)
		assert.WithinDuration(s.t, began, all[0].Began, 2*time.Second)
		assert.WithinRange(s.t, all[0].Ended, repaired, repaired.Add(time.Minute))
		assert.Equal(s.t, notReached, all[0].Error)
		assert.Equal(s.t, users, all[0].Users)
		s.shows(servicesPage, "1 Jan 01:00", "120 users", user(0))
		s.shows(all[0].Accounts[0].To, "late")
		hiding := s.with(Config{History: s.History, Pseudonyms: true})
		assert.NotContains(s.t, hiding.says(servicesPage), user(0))
	})
}

func TestLostPhonesDisplaceNoIncident(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.enable(juliet, phone)
		for i := range 3 { // short troubles that follow each other are one incident
			s.replies.set(phone.Node, errOverloaded)
			s.storeOffline(fmt.Sprint("m", i), juliet, 2*time.Second)
			s.replies.set(phone.Node, nil)
			time.Sleep(10 * time.Minute)
		}
		s.replies.set("lost", errLost)
		for i := range 2 * incident.MaxIncidents {
			account := fmt.Sprint(i, "@example.com")
			s.enable(account, push.Key{Service: fmt.Sprint("push", i, ".example"), Node: "lost"})
			s.storeOffline("m", account, time.Minute)
		}
		require.Len(s.t, s.incidents(), 1)
		assert.Equal(s.t, "wait/resource-constraint", s.incidents()[0].Error)
		s.readSums(func(all *sums) {
			kept := all.incidents.Select(func(string) bool { return true })
			assert.Len(s.t, kept, incident.MaxIncidents)
		})
	})
}

// An incident can outlast the counts of its service.
func TestIncidentOfForgottenServiceEnds(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.enable(juliet, phone)
		s.replies.set(phone.Node, errLost)
		s.storeOffline("m", juliet, time.Minute)
		for i := range maxServices {
			account := fmt.Sprint(i, "@example.com")
			s.enable(account, push.Key{Service: fmt.Sprint("push", i, ".example"), Node: "works"})
			s.storeOffline("m", account, time.Minute)
		}
		s.enable(juliet, push.Key{Service: appServer, Node: "works"})
		s.storeOffline("n", juliet, time.Minute)
		assert.NotZero(s.t, s.incidents()[0].Ended)
	})
}

func TestErasedAccountLeavesEachPage(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", appleToken).Close()
		s.replies.set(appleToken, errLost)
		s.write()
		require.NoError(s.t, s.host.SignOut(s.t.Context(), juliet))
		time.Sleep(23 * time.Hour)
		s.shows(servicesPage, juliet)
		time.Sleep(2 * time.Hour)
		for _, page := range []string{"", servicesPage, "accounts", "devices"} {
			s.lacks(page, "juliet")
		}
		_, text := s.lookUp(appleToken)
		assert.NotContains(s.t, text, "juliet")
		assert.Equal(s.t, 1, s.incidents()[0].Users)
	})
}

// One phone still waits for its next try when the service works again.
func TestRecoveredServiceHasNoErrors(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		s.enable("nurse@example.com", phone)
		s.storeOffline("n1", "nurse@example.com", time.Second)
		s.replies.set("token", errOverloaded)
		s.write()
		s.replies.set("token", nil)
		s.shows(servicesPage, "answers with errors")
		s.storeOffline("n2", "nurse@example.com", 1500*time.Millisecond)
		s.shows(servicesPage, "1 user is waiting", "accepts notifications again")
		s.lacks("", "answers with errors")
	})
}

func TestOverviewLeadsToUsersAfterQuietHour(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		s.write()
		time.Sleep(time.Hour)
		assert.Contains(s.t, s.get("").Body.String(), accountAt(juliet, time.Time{}))
	})
}

// mutedRomeo says that Juliet has muted her chat with Romeo.
type mutedRomeo struct{}

func (mutedRomeo) Chat(_ context.Context, _, chat string) (info push.ChatInfo, err error) {
	if chat == "romeo@example.net" {
		info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
	}
	return info, nil
}

func TestFilterShowsEachSilence(t *testing.T) {
	onStage(t, push.Config{Chats: mutedRomeo{}}, func(s *stage) {
		const fromNurse = `type="chat" from="nurse@example.com/a"`
		c := s.login("phone", "token")
		s.writeAs(fromNurse, c) // the app is open
		time.Sleep(time.Hour)
		c.Close()
		s.write()
		s.writeAs(fromNurse)
		ids := func(query string) (all []string) {
			var v struct{ Messages []struct{ ID string } }
			s.data(userPage+query, &v)
			for _, m := range v.Messages {
				all = append(all, m.ID)
			}
			return all
		}
		assert.Equal(s.t, []string{"m3", "m2", "m1"}, ids(""))
		assert.Equal(s.t, []string{"m2", "m1"}, ids("&only=untold"))
		assert.Empty(s.t, ids("&only=trouble"))
		s.shows(userPage+"&only=untold&view=events", "m1", "m2")
	})
}

// The page must name the time at which the Engine really tries.
func TestPageOfDisabledDeviceNamesNextTry(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		s.replies.set("token", errBroken)
		for range 30 {
			s.write()
			time.Sleep(time.Hour)
		}
		var v struct {
			Devices []struct {
				RetryFrom time.Time `json:"retry_from"`
			}
		}
		for range 3 {
			s.data(userPage, &v)
			time.Sleep(time.Until(v.Devices[0].RetryFrom))
			s.shows(userPage, "with the next message")
			s.shows(s.write(), "1 try")
			s.data(userPage, &v)
			assert.Greater(s.t, time.Until(v.Devices[0].RetryFrom), 50*time.Minute)
			s.shows(userPage, "internal-server-error", v.Devices[0].RetryFrom.Format("15:04"))
			s.lacks(userPage, "switch push off and on")
		}
		s.replies.set("token", nil)
		time.Sleep(time.Until(v.Devices[0].RetryFrom))
		s.shows(s.write(), "accepted")
		s.shows(userPage, "Notifications are on for 1 device")
		s.lacks(servicesPage, "answers with errors", "is disabled")
		assertReplays(s.t, s.get("trace?jid="+juliet).Body.String())
	})
}

// press sends the first form of a page that has the given action.
func (s *scene) press(page, action string) (next string) {
	s.t.Helper()
	form := regexp.MustCompile(`(?s)action="` + action + `">.*?</form>`).FindString(page)
	values := url.Values{"since": {"0s"}} // chosen from a list on a service's page
	input := regexp.MustCompile(`name="(\w+)" value="([^"]*)"`)
	for _, m := range input.FindAllStringSubmatch(form, -1) {
		values.Add(m[1], html.UnescapeString(m[2]))
	}
	w := s.post(action, values)
	require.Equal(s.t, http.StatusSeeOther, w.Code)
	synctest.Wait()
	return w.Header().Get("Location")
}

// The account may have left memory when the operator comes. The nurse's phone is
// really lost, and has got the same error after Juliet's.
func TestEnableAgainOnUsersPage(t *testing.T) {
	for _, pause := range []time.Duration{0, 3 * aDay} {
		onStage(t, push.Config{}, func(s *stage) {
			s.replies.set(phone.Node, errLost)
			s.login("phone", phone.Node).Close()
			s.write()
			s.write()
			s.enable("nurse@example.com", phone)
			s.storeOffline("n", "nurse@example.com", time.Minute)
			s.replies.set(phone.Node, nil)
			time.Sleep(pause)
			s.shows(userPage, "after its next login")
			s.shows("", "2 devices are disabled")

			page := s.get(userPage).Body.String()
			s.shows(s.press(page, "revive"), "enabled phone again",
				"operator night watch enabled phone", "Notifications are on for 1 device")
			s.shows(userPage+"&view=events", "phone enabled again by night watch")
			s.shows("", "1 device is disabled")
			s.lacks(servicesPage, "not been tried since") // it still has a disabled device
			s.shows(s.press(s.get(servicesPage).Body.String(), "revive"), "not been tried since")
			s.shows(s.write(), "accepted")
			s.lacks(servicesPage, "not been tried since")
			assertReplays(s.t, s.get("trace?jid="+juliet).Body.String())
		})
	}
}

// A form with a pseudonym from before a restart must not stand for all users.
func TestEnableAgainForPseudonym(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", phone.Node).Close()
		s.replies.set(phone.Node, errLost)
		s.write()
		hiding := s.with(Config{History: s.History, Pseudonyms: true})
		form := url.Values{"jid": {pseudonymPrefix + "0"}, "service": {appServer}, "since": {"0s"}}
		assert.Equal(s.t, http.StatusBadRequest, hiding.post("revive", form).Code)
		s.shows(userPage, "disabled since")
		hiding.press(hiding.get(hiding.pages.userLink(juliet).To).Body.String(), "revive")
		s.lacks(userPage, "disabled since")
	})
}

// Another program changes the health, and the history lacks the first errors.
func TestDownloadReplaysEachChangeOfHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		s := startOn(t, store, failWith(errBroken))
		s.enable(juliet, phone)
		messages := 0
		write := func(n int) {
			for range n {
				messages++
				s.storeOffline(fmt.Sprint("m", messages), juliet, time.Hour+time.Minute)
				assertReplays(t, s.get("trace?jid="+juliet).Body.String())
			}
		}
		write(2)
		s.stop()
		// A replay cannot compare an account with a notification from a Keeper.
		s = startOn(t, struct{ push.Store }{store}, failWith(errBroken))
		defer s.stop()
		write(20)
		require.Contains(t, s.says(userPage), "disabled since")
		for range 2 {
			_, err := store.Revive(t.Context(), push.Revival{Service: appServer})
			require.NoError(t, err)
			require.NoError(t, s.Refresh(t.Context(), juliet))
			write(2)
			require.NotContains(t, s.says(userPage), "disabled since")
			u := push.Update{Disabled: time.Now(), Cause: "gone"}
			require.NoError(t, store.Update(t.Context(), juliet, phone, u))
			require.NoError(t, s.Refresh(t.Context(), juliet))
			write(1)
			require.Contains(t, s.says(userPage), "disabled since")
		}
	})
}

func TestStalePageTellsNoLie(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", appleToken).Close()
		page := s.get(userPage).Body.String()
		switchedOff := s.press(page, "disable")
		s.shows(switchedOff, "You have switched phone off")
		s.login("phone", appleToken).Close()
		s.lacks(switchedOff, "You have switched")

		s.replies.set(appleToken, errLost)
		s.write()
		form := url.Values{"jid": {juliet}, "service": {appServer}, "node": {appleToken}}
		assert.Equal(s.t, http.StatusConflict, s.post("ping", form).Code)
	})
}

func TestLinkToUnusedServiceWorks(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.login("phone", "token").Close()
		s.lacks(servicesPage, "Not found")
	})
}

func TestLookUpGoesByTimeOfArrival(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		time.Sleep(time.Hour)
		d := push.Decision{Account: juliet, Reason: push.ReasonNoRegistration}
		inside.Cluster.SetEventWaited(&d, 30*time.Minute)
		ev := push.Offline{Account: juliet, Stanza: chat("m", juliet)}
		s.History.Observer().Decided(1, time.Now(), ev, &d, 0)
		for _, q := range []string{"00:30", "romeo@example.net 00:30", "juliet 00:30"} {
			_, text := s.lookUp(q)
			assert.Contains(s.t, text, juliet, q)
		}
		s.shows(userPage, "00:30:00")
	})
}

// fixedCluster is a Cluster that always has the same status.
type fixedCluster cluster.Status

func (c fixedCluster) Status() cluster.Status { return cluster.Status(c) }

func TestOverviewSaysWhenNodeWasLost(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		loss := cluster.Loss{Node: "b", At: time.Now().Add(time.Hour)}
		loss.Back = loss.At.Add(7 * time.Minute)
		time.Sleep(aDay)
		nodes := fixedCluster{Node: "a", Nodes: []string{"a", "b"}, Losses: []cluster.Loss{loss}}
		text := s.with(Config{History: s.History, Cluster: nodes}).says("")
		assert.Regexp(s.t, `01:00:00 [^.]* node b\.[^.]*01:07`, text)
	})
}

func TestJoinedIncidentCountsItsParts(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		for i, reply := range []error{errLost, errLost, nil, errLost, nil, errLost, nil} {
			account := fmt.Sprint("user", i, "@example.com")
			s.replies.set(phone.Node, reply)
			s.enable(account, phone)
			s.storeOffline("m", account, 5*time.Minute)
			if i == 2 {
				s.lacks(servicesPage, "separate troubles")
			}
		}
		assert.Len(s.t, s.incidents(), 1)
		s.shows(servicesPage, "4 tries failed", "3 separate troubles")
	})
}

func TestEachTroubleKeepsItsText(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		texts := []string{"the queue is full", "the certificate has expired"}
		for i, reply := range []error{lostWith(texts[0]), nil, lostWith(texts[1]), nil} {
			account := fmt.Sprint("user", i, "@example.com")
			s.replies.set(phone.Node, reply)
			s.enable(account, phone)
			s.storeOffline("m", account, 5*time.Minute)
		}
		s.shows(servicesPage, texts...)
	})
}

// An error without a text must not seem to have the other's.
func TestEachErrorTextStandsAtItsUser(t *testing.T) {
	for _, texts := range [][]string{{"bad token", "bad topic"}, {"bad token", ""}} {
		onStage(t, push.Config{}, func(s *stage) {
			for i, text := range texts {
				account := fmt.Sprint("user", i, "@example.com")
				s.replies.set(phone.Node, lostWith(text))
				s.enable(account, phone)
				s.storeOffline("m", account, time.Minute)
			}
			_, section, _ := strings.Cut(s.says(servicesPage), "When notifications failed")
			parts := regexp.MustCompile(`user\d@`).Split(section, -1)
			require.Len(s.t, parts, 3)
			for i, want := range append([]string{""}, texts...) {
				got := regexp.MustCompile(`bad (token|topic)`).FindString(parts[i])
				assert.Equal(s.t, want, got)
			}
		})
	}
}

// The service puts an ID into each text, and the page lists only some users.
func TestLargeIncidentKeepsItsTexts(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		for i := range maxHit + 10 {
			account := fmt.Sprintf("user%03d@example.com", i)
			s.replies.set(phone.Node, lostWith(fmt.Sprint("bad topic #", i)))
			s.enable(account, phone)
			s.storeOffline("m", account, time.Minute)
		}
		s.replies.set(phone.Node, nil)
		s.enable(juliet, phone)
		s.write()
		for _, i := range []int{7, 8, 9} {
			s.shows(servicesPage, fmt.Sprint("bad topic #", maxHit+i))
		}
	})
}

// The push service first hangs, and then fails in another way.
func TestProblemsBeginWithFirstFailure(t *testing.T) {
	for _, later := range []error{push.ErrNotReached, errBroken} {
		synctest.Test(t, func(t *testing.T) {
			s := startOn(t, nil, func(ctx context.Context, _ *push.Notification) error {
				if sinceMidnight() >= 27*time.Minute {
					return later
				}
				<-ctx.Done()
				return ctx.Err()
			})
			defer s.stop()
			s.enable(juliet, phone)
			time.Sleep(25 * time.Minute)
			s.storeOffline("m1", juliet, 10*time.Minute)
			assert.Contains(t, s.says(userPage), "problems since 00:25")
		})
	}
}

func TestUnknownNamesAreExplained(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		for _, q := range []string{"nurse", "nurse@example.com"} {
			_, text := s.lookUp(q)
			assert.Contains(s.t, text, s.pages.whyUnknown(), q)
		}
		_, text := s.lookUp(appleToken)
		assert.NotContains(s.t, text, s.pages.whyUnknown(), "a token is no user")
		s.shows("service?name=psuh.example.net", "spelling")
	})
}

// Phones get lost all day, and the service puts an ID into each error's text.
func TestChangingTextsMakeOneIncident(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		for i := range 10 {
			for j, reply := range []error{lostWith(fmt.Sprint("request #", i)), nil} {
				account := fmt.Sprint("user", i, "-", j, "@example.com")
				s.replies.set(phone.Node, reply)
				s.enable(account, phone)
				s.storeOffline("m", account, 5*time.Minute)
			}
		}
		assert.Len(s.t, s.incidents(), 1)
		s.shows(servicesPage, "request #9")
		s.lacks(servicesPage, "request #5")
		pages := s.with(Config{History: s.History, Pseudonyms: true})
		assert.NotContains(s.t, pages.says(servicesPage), "request #")
	})
}

// Juliet's phone is gone. Then the service fails for three other users.
func TestOverviewAndServiceCountTheSameUsers(t *testing.T) {
	for _, failure := range []error{push.ErrNotReached, errOverloaded} {
		onStage(t, push.Config{}, func(s *stage) {
			s.lose(appServer, phone.Node, errLost)
			s.replies.set(phone.Node, failure)
			for i := range 3 {
				account := fmt.Sprint("user", i, "@example.com")
				s.enable(account, phone)
				s.storeOffline("m", account, time.Minute)
			}
			s.shows("", "which affects 3 users")
			s.shows(servicesPage, "which affects 3 users", "3 users are waiting")
			assert.Equal(s.t, 3, s.incidents()[0].Users)
		})
	}
}
