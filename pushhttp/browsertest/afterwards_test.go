package browsertest

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

// This file follows an operator who comes when a trouble has ended.

const appleToken = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"

var iPhone = push.Key{Service: phone.Service, Node: appleToken}

// secondTab opens a further tab with a page, in a window of 320 pixels.
func (s *site) secondTab(path string) *site {
	other := &site{t: s.t, url: s.url}
	other.tab(browser(s.t))
	other.do(chromedp.EmulateViewport(320, 900))
	other.stopTimer()
	other.load(path)
	return other
}

// fits checks the page's width and saves a screenshot.
func (s *site) fits(name string) {
	s.t.Helper()
	excess := eval[int](s, `document.documentElement.scrollWidth - innerWidth`)
	assert.LessOrEqual(s.t, excess, 0, name)
	s.shot(name)
}

// submit types a text into the search field of a form, and sends the form.
func (s *site) submit(form, text string) {
	s.t.Helper()
	s.do(withElement(form+" [name=q]", fmt.Sprintf("e.value = %q", text)))
	s.follow(form + " button")
}

func TestOpenPagesFollowRepair(t *testing.T) {
	s := watch(t)
	s.answerWith(errGone)
	for _, name := range []string{"benvolio", "juliet", "mercutio", "nurse", "tybalt"} {
		s.raise(enable(name+"@example.com", iPhone), offline("m1", name+"@example.com"))
	}
	s.settle()
	s.load("service?name=" + iPhone.Service)
	s.see("refused everything")
	s.fits("service-refuses")
	user := s.secondTab("account?jid=" + juliet)
	user.do(click("article > details > summary"), click("[id^=revive] summary"))
	user.fits("disabled-320")
	stale := s.secondTab("service?name=" + iPhone.Service)

	s.answerWith(nil)
	s.do(click("#revive summary"))
	s.follow("#revive button")
	s.see("5 users were enabled again")
	s.see("not been tried since")
	user.update()
	user.see("Notifications are on for 1 device")
	assert.NotContains(t, user.text(), "Enable again")
	stale.do(click("#revive summary"))
	stale.follow("#revive button")
	stale.see("No disabled device matched")

	s.raise(offline("m2", juliet))
	s.settle()
	for name, tab := range map[string]*site{"service-after": s, "service-after-320": stale} {
		tab.awaitLive()
		tab.update()
		tab.see("accepted a notification again")
		tab.do(click("#incidents summary"))
		tab.see("tybalt@example.com")
		tab.fits(name)
		tab.quiet()
	}
	height := eval[int](s, `document.querySelector("#incidents ul a").offsetHeight`)
	assert.Less(t, height, 40, "a name takes one line")
}

func TestNoticeEndsWhenDeviceReturns(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	stale := s.secondTab("account?jid=" + juliet)
	s.follow(card(tablet) + "form[action=disable] button")
	s.see("You have switched tablet off.")
	s.awaitLive()
	s.raise(enable(juliet, tablet))
	s.update()
	assert.NotContains(t, s.text(), "You have switched")

	s.bringNews()
	stale.follow(card(tablet) + "form[action=ping] button")
	stale.see("was not woken")
	stale.fits("stale-wake-320")
}

// The test's server stands for a proxy that logs each address.
func TestBrowserSendsNoTokenInAddress(t *testing.T) {
	s := watch(t)
	var mu sync.Mutex
	var log strings.Builder
	var pages http.Handler
	pages = s.replacePages(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		fmt.Fprintln(&log, r.URL, r.Referer())
		mu.Unlock()
		pages.ServeHTTP(w, r)
	}))
	s.answerWith(errGone)
	s.raise(enable(juliet, iPhone), enable("nurse@example.com", iPhone), offline("m1", juliet))
	s.settle()

	s.load("")
	s.shot("overview-after")
	s.submit(".find", appleToken)
	s.see("2 users")
	s.fits("holders")
	s.follow("main a")
	s.follow("#filter button")
	s.see("failed")
	s.fits("disabled")
	s.load("devices")
	s.submit("#filter", "node="+appleToken)
	s.see("1 device disabled")
	s.submit(".find", "0"+appleToken)
	s.see("Nothing is known")

	s.load("accounts?at=2026-01-31T14:02:00")
	s.submit("#filter", "juliet")
	assert.Contains(t, eval[string](s, `location.search`), "at=2026-01-31T14")

	mu.Lock()
	defer mu.Unlock()
	assert.Contains(t, log.String(), "7c1d0f")
	assert.NotContains(t, log.String(), appleToken[6:14])
}
