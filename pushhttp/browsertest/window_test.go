package browsertest

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhttp"
)

// This file checks what is inside the browser's window.

// shows reports whether the top of an element is inside the window.
func (s *site) shows(css string) bool {
	s.t.Helper()
	return eval[bool](s, fmt.Sprintf(`(top => top > -2 && top < innerHeight - 20)(
		document.querySelector(%q).getBoundingClientRect().top)`, css))
}

func (s *site) state() string {
	return eval[string](s, `document.getElementById("state").textContent`)
}

// replacePages lets h answer instead of the pages, and returns those.
func (s *site) replacePages(h http.Handler) http.Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	pages := s.pages
	s.pages = h
	return pages
}

// dead is a server that answers nothing.
var dead = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
	panic(http.ErrAbortHandler)
})

func TestBarShowsFailedUpdates(t *testing.T) {
	s := watchNight(t, "story?stanza=call-1&jid="+juliet)
	healthy := s.replacePages(nil)
	s.serve(pushhttp.Config{Authorize: func(*http.Request) (string, bool) { return "", false }})
	loggedOut := s.replacePages(nil)
	s.history = pushhttp.NewHistory(pushhttp.HistoryConfig{})
	s.serve(pushhttp.Config{})
	restarted := s.replacePages(nil)
	proxy := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `<!doctype html><main id="main">Log in</main>`)
	})
	unauthorized := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
	})

	for _, width := range []int64{390, 1280} {
		s.do(chromedp.EmulateViewport(width, 500))
		for _, c := range []struct {
			server http.Handler
			want   string
		}{
			{dead, "No connection to the server"},
			{proxy, "No connection to the server"},
			{http.NotFoundHandler(), "No connection to the server"}, // as Traefik answers
			{loggedOut, "You are logged out"},
			{unauthorized, "You are logged out"},
			{http.RedirectHandler("/login", http.StatusFound), "to a login"},
			{restarted, "The server no longer has this page"},
		} {
			s.replacePages(c.server)
			s.update()
			assert.False(t, s.shows("#state"), "one failed request needs no bar")
			s.update()
			assert.True(t, s.shows("#state"), "%s at %d pixels", c.want, width)
			assert.Contains(t, s.state(), c.want)
			assert.Contains(t, s.state(), "This page is from")
			assert.Contains(t, s.text(), "to juliet@example.com")

			s.replacePages(healthy)
			s.update()
			assert.Equal(t, "Live", s.state())
			assert.False(t, s.shows("#state"), "the bar stays")
		}
	}
}

// The server dies while the tab is hidden. Two days later, the operator looks.
func TestBarSaysHowOldThePageIs(t *testing.T) {
	s := watchNight(t, "")
	s.run(`window.today = "2020-02-02T12:00"; window.Date = class extends Date {
		constructor(...given) { super(...(given.length ? given : [today])) }
	}`)
	s.update()
	s.run(`today = "2020-02-04T12:00"`)
	s.replacePages(dead)
	s.update()
	assert.Contains(t, s.state(), "This page is from 2 Feb")
}

// The filter is closed in one list, and open in the other.
func TestHeldButtonMovesAndCoversNothing(t *testing.T) {
	const covered = `(a => [...document.querySelectorAll(
		"#messages :is(h2, summary, .heads bdi, .message), #filters[open] :is(select, input, button, a)"
	)].filter((e) => {
		const b = e.getBoundingClientRect();
		return a.left < b.right && b.left < a.right && a.top < b.bottom - 1 && b.top < a.bottom - 1;
	}).map((e) => e.outerHTML))(document.querySelector(".held").getBoundingClientRect())`
	const rowTop = `document.activeElement.getBoundingClientRect().top`
	for name, query := range map[string]string{"closed": "", "open": "&only=silent"} {
		t.Run(name, func(t *testing.T) {
			s := watch(t)
			s.raise(enable(juliet, phone), enable(juliet, tablet))
			s.write(0, 25)
			s.load("account?jid=" + juliet + query)
			s.do(withElement("#messages", "e.scrollIntoView()"),
				withElement(".message", "e.focus({preventScroll: true})"))
			before := eval[float64](s, rowTop)
			s.write(25, 37)
			s.update()
			require.Contains(t, s.text(), "Show 12 new entries")
			assert.InDelta(t, before, eval[float64](s, rowTop), 2)
			for _, width := range []int64{1280, 390, 320} {
				s.do(chromedp.EmulateViewport(width, 600),
					withElement("#messages", "e.scrollIntoView()"))
				assert.Empty(t, eval[[]string](s, covered), "at %d pixels", width)
			}
		})
	}
}

func TestBarLeavesFocusVisible(t *testing.T) {
	for _, width := range []int64{390, 1280} {
		t.Run(fmt.Sprint(width), func(t *testing.T) {
			s := watchNight(t, "account?jid="+juliet)
			s.do(chromedp.EmulateViewport(width, 500),
				withElement("#filters summary", `e.focus(); e.scrollIntoView({block: "end"})`))
			s.replacePages(dead)
			s.update()
			s.update()
			require.True(t, s.shows("#state"))
			const covered = `(e => e.matches(":is(main, footer p) *") &&
				e.getBoundingClientRect().bottom > document.querySelector(".live").offsetTop
				? e.outerHTML : "")(document.activeElement)`
			for range 30 {
				assert.Empty(t, eval[string](s, covered), "the bar covers the focus")
				s.do(chromedp.KeyEvent(kb.Tab))
			}
		})
	}
}

func TestListStaysInWindow(t *testing.T) {
	s := watch(t)
	s.night()
	for i := range 60 {
		s.raise(offline(fmt.Sprint("m", i), juliet))
	}
	s.do(chromedp.EmulateViewport(1280, 500))
	s.load("account?jid=" + juliet)
	require.False(t, s.shows("#messages"))
	for _, control := range []string{
		"#older", "#more a", "#reach a", "#reach a", // Older, Newest, Every event, Messages
		"#filter button", "#filter a",
	} {
		s.do(choose("[name=only]", "trouble"))
		s.follow(control)
		assert.True(t, s.shows("#messages"), "the list is below the window after %s", control)
	}

	// A ticket's reader needs the headline first.
	s.follow("#ticket")
	assert.True(t, s.shows("h1"))
}

func TestAnswerHasParagraphForEachDevice(t *testing.T) {
	s := watch(t)
	s.answerWith(errGone)
	s.raise(enable(juliet, lost), enable(juliet, phone), enable(juliet, tablet),
		offline("m1", juliet))
	s.settle()
	s.load("account?jid=" + juliet)
	text := eval[string](s, `document.querySelector(".answer > p").innerText`)
	paragraphs := strings.Split(text, "\n")
	require.Len(t, paragraphs, 4)
	for i, k := range []push.Key{lost, phone, tablet} {
		assert.Contains(t, paragraphs[i+1], k.Node)
	}
}

// On a phone, the links of a row are in lines of their own. WCAG 2.2 §2.5.8
// wants 24 pixels for each, whatever the font is.
func TestRowsHaveRoomForFinger(t *testing.T) {
	s := watchNight(t, "waiting")
	s.do(chromedp.EmulateViewport(390, 700))
	assert.GreaterOrEqual(t, eval[float64](s,
		`parseFloat(getComputedStyle(document.querySelector("tbody a")).lineHeight)`), 24.0)
}
