package browsertest

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file presses each button twice.

// buttons describes each button for Juliet's disabled phone and working tablet.
var buttons = map[string]struct{ page, css, confirmation string }{
	"wake": {
		"account?jid=" + juliet, card(tablet) + "form[action=ping] button", "silent wake-up of",
	},
	"switch-off": {
		"account?jid=" + juliet, card(tablet) + "form[action=disable] button", "You have switched",
	},
	"enable-again":    {"account?jid=" + juliet, "#revive button", "You have enabled"},
	"enable-services": {"service?name=" + phone.Service, "#revive button", "1 user were enabled"},
}

// openButton opens a page, unfolds a button, and gives it the focus.
func openButton(t *testing.T, page, css string) *site {
	s := watch(t)
	s.answerWith(errGone)
	s.raise(enable(juliet, phone), offline("m1", juliet))
	s.settle()
	s.answerWith(nil)
	s.raise(enable(juliet, tablet))
	s.load(page)
	s.run(`document.querySelectorAll("details").forEach((d) => d.open = true)`)
	s.do(withElement(css, `e.scrollIntoView({block: "center"}); e.focus()`))
	return s
}

// middleOf returns the place of an element in the window.
func (s *site) middleOf(css string) [2]float64 {
	return eval[[2]float64](s, fmt.Sprintf(`(r => [r.x + r.width / 2, r.y + r.height / 2])`+
		`(document.querySelector(%q).getClientRects()[0])`, css))
}

// clickAt clicks with the mouse. count is 2 for the end of a double click.
func (s *site) clickAt(place [2]float64, count int64) {
	for _, typ := range []input.DispatchMouseEventType{
		input.DispatchMouseEventTypeMousePressed, input.DispatchMouseEventTypeMouseReleased,
	} {
		_, err := chromedp.Call(s.ctx, input.DispatchMouseEvent, input.DispatchMouseEventParams{
			Type: typ, X: place[0], Y: place[1], Button: input.MouseButtonLeft, ClickCount: count,
		})
		require.NoError(s.t, err)
	}
}

// The server acts at once, but answers only after the second press.
func TestDoubleClickActsOnce(t *testing.T) {
	for name, b := range buttons {
		for _, by := range []string{"mouse", "keyboard"} {
			t.Run(name+" by "+by, func(t *testing.T) {
				s := openButton(t, b.page, b.css)
				var posts atomic.Int32
				acted, answer := make(chan bool, 2), make(chan bool)
				var pages http.Handler
				slow := func(w http.ResponseWriter, r *http.Request) {
					pages.ServeHTTP(w, r) // the small answer stays in a buffer
					if r.Method == http.MethodPost {
						posts.Add(1)
						acted <- true
						<-answer
					}
				}
				pages = s.replacePages(http.HandlerFunc(slow))
				place := s.middleOf(b.css)
				for count := range int64(2) {
					if by == "mouse" {
						s.clickAt(place, count+1)
					} else {
						s.do(chromedp.KeyEvent(kb.Enter))
					}
					if count == 0 {
						<-acted
					}
				}
				close(answer)
				s.is(`document.querySelector("main [role=status], #refused") != null`)
				assert.Contains(t, s.text(), b.confirmation)
				assert.EqualValues(t, 1, posts.Load())
				s.shot("twice-" + name)
				s.quiet()
			})
		}
	}
}

// The operator does not wait for the answer, and presses another button.
func TestOtherButtonActsDuringWait(t *testing.T) {
	first, second := buttons["wake"], buttons["enable-again"]
	s := openButton(t, first.page, first.css)
	s.run(`addEventListener("submit", (e) => {
		window.sent = (window.sent ?? 0) + !e.defaultPrevented;
		e.preventDefault();
	})`)
	for _, css := range []string{first.css, second.css, second.css} {
		s.do(withElement(css, `e.click()`))
	}
	assert.Equal(t, 2, eval[int](s, `window.sent`))
}

// The server is so quick that the second click hits a link of the next page.
func TestDoubleClickStaysOnConfirmation(t *testing.T) {
	b := buttons["enable-again"]
	s := openButton(t, b.page, b.css)
	s.clickAt(s.middleOf(b.css), 1)
	s.see(b.confirmation)
	s.run(`navigation.addEventListener("navigate", () => window.left = true)`)
	link := s.middleOf("#devices h3 a")
	s.clickAt(link, 2)
	assert.False(t, eval[bool](s, `window.left == true || !location.search.includes("did=")`))
	s.clickAt(link, 1)
	s.see("Errors in the last hour")
}

func TestKeyUnfoldsHistoryOfMessage(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, push.Key{Service: phone.Service}), offline("m1", juliet))
	s.settle()
	s.load("story?stanza=m1&jid=" + juliet)
	s.do(chromedp.KeyEvent("n"))
	assert.True(t, eval[bool](s, `document.activeElement.matches(".entry")`))
}
