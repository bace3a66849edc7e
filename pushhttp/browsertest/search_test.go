package browsertest

import (
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhttp"
)

// This file checks that the browser can return to the result of a form.

// navigate runs a statement that leaves the page, and waits for the next page.
// The browser may have kept that page, with its variables.
func (s *site) navigate(statement string) {
	s.t.Helper()
	s.run(`window.left = true; addEventListener("pageshow", () => window.left = false)`)
	// The page can be gone before it has answered.
	_, _ = chromedp.Run(s.ctx, chromedp.Evaluate[bool](statement+"; true"))
	s.is(`!window.left && ` + loaded)
}

func TestBackAndReloadAfterSearch(t *testing.T) {
	const shared = "5be07d31c9a2486f81d4e6a07b3c95f2d8164a0e7c3b92f5a61d08e4c7b2f9a3"
	s := watch(t)
	s.night()
	s.raise(enable(juliet, iPhone))
	for _, account := range []string{juliet, "nurse@example.com"} {
		s.raise(enable(account, push.Key{Service: phone.Service, Node: shared}))
	}
	searches := []struct{ page, form, text, want string }{
		{"", ".find", "juliet", "Connections"},
		{"", ".find", "juliet 2020-02-02T02:02:02", "the time that you looked up"},
		{"", ".find", "romeo@example.net", "from romeo@example.net to"},
		{"", ".find", "28482-98726-73623", "from romeo@example.net to"},
		{"", ".find", "c2s-71", "c2s-71"},
		{"", ".find", phone.Service, "Errors in the last hour"},
		{"", ".find", appleToken, juliet},
		{"", ".find", shared, "2 users"},
		{"", ".find", "0" + appleToken, "Nothing is known"},
		{"", ".find", "nobody 2020-02-02T02:02:02", "“nobody”"},
		{"accounts", "#filter", "nurse", "1 row"},
		{"devices", "#filter", appleToken, "Nothing matches"},
	}
	for _, cfg := range []pushhttp.Config{{}, {Cluster: new(threeNodes)}} {
		s.serve(cfg)
		for _, search := range searches {
			if cfg.Cluster != nil && search.text != appleToken && search.text != "0"+appleToken {
				continue // a node differs only in the search for a token
			}
			s.do(goTo(s.url + search.page))
			s.submit(search.form, search.text)
			assert.Contains(t, s.text(), search.want, search.text)
			s.follow(`nav a[href=waiting]`)
			s.navigate(`history.back()`)
			assert.Contains(t, s.text(), search.want, "back to %s", search.text)
			s.navigate(`location.reload()`)
			assert.Contains(t, s.text(), search.want, "reload of %s", search.text)
		}
	}
}

// The device is removed while the operator reads the page.
func TestBackAndReloadAfterRefusal(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, tablet))
	refuse := func() {
		s.raise(enable(juliet, phone))
		s.load("account?jid=" + juliet)
		s.raise(disable(juliet, phone))
		s.follow(card(phone) + "[action=ping] button")
		s.see("no longer has this device")
	}
	refuse()
	s.follow(`nav a[href=waiting]`)
	s.navigate(`history.back()`)
	assert.Contains(t, s.text(), juliet)
	refuse()
	s.navigate(`location.reload()`)
	assert.Contains(t, s.text(), "Connections")
}
