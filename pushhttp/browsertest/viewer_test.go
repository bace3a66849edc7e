package browsertest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/performance"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file checks that an update undoes nothing that the viewer has done.

// watch returns a site whose pages only the test updates.
func watch(t *testing.T) *site {
	testenv.Slow(t)
	t.Parallel()
	s := open(t, browser(t), nil)
	s.stopTimer()
	return s
}

// watchNight is like watch, but opens a page after the events of a night.
func watchNight(t *testing.T, path string) *site {
	s := watch(t)
	s.night()
	s.load(path)
	return s
}

// bringNews gives Juliet a further device, disables her devices, and updates
// the page.
func (s *site) bringNews() {
	s.t.Helper()
	s.answerWith(&push.ReplyError{Type: "cancel", Condition: "gone"})
	s.raise(enable(juliet, push.Key{Service: phone.Service, Node: "a new phone"}),
		offline("news", juliet))
	s.settle()
	s.update()
}

// write sends Juliet the messages with these numbers.
func (s *site) write(from, to int) {
	for i := from; i < to; i++ {
		s.raise(offline(fmt.Sprint("m", i), juliet))
	}
	s.settle()
}

// card returns the beginning of a selector for something in a device's card.
func card(k push.Key) string { return fmt.Sprintf(`[id="device %s %s"] `, k.Service, k.Node) }

// selectText waits for an element, and selects its text as with a mouse.
func selectText(css string) action {
	return withElement(css, `
		const walker = document.createTreeWalker(e, NodeFilter.SHOW_TEXT);
		const first = walker.firstChild();
		while (walker.nextNode());
		getSelection().setBaseAndExtent(first, 0, walker.currentNode, walker.currentNode.length)`)
}

func (s *site) selection() string { return eval[string](s, `getSelection().toString()`) }
func (s *site) focused() string   { return eval[string](s, `document.activeElement.textContent`) }

func TestUpdateKeepsChoices(t *testing.T) {
	s := watchNight(t, "service?name="+lost.Service)
	s.do(click("#revive summary"), choose("[name=cause]", "item-not-found"),
		choose("[name=since]", "1h"))
	s.run(`document.activeElement.blur()`)
	s.raise(disable(juliet, lost)) // a new load no longer offers the chosen cause
	s.bringNews()
	assert.Equal(t, "service=push.example.net&cause=item-not-found&since=1h", eval[string](s,
		`new URLSearchParams(new FormData(document.querySelector("#revive[open] form"))) + ""`))
}

func TestUpdateKeepsFilter(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.do(click("#filters summary"), choose("[name=device]", "push.example.org tablet"),
		withElement("#filter [name=from]", `e.value = "2020-02-02T02:02"`))
	s.bringNews()
	assert.Equal(t, []string{"push.example.org tablet", "2020-02-02T02:02"}, eval[[]string](s,
		`["device", "from"].map((name) => document.forms.filter[name].value)`))
}

// The update comes between the keys of a time, while the field has no value.
// The fields of the time are in the order of American English.
func TestUpdateKeepsHalfTypedTime(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.do(click("#filters summary"), withElement("#filter [name=from]", "e.focus()"),
		chromedp.KeyEvent("0203"))
	s.bringNews()
	s.do(chromedp.KeyEvent("2020\t040506A"))
	s.update()
	s.follow("#filter button")
	assert.Contains(t, eval[string](s, `location.search`), "from=2020-02-03T04%3A05%3A06")
}

// Further devices are disabled while the operator reads the question.
func TestUpdateRenewsQuestion(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.do(click("#revive summary"), withElement("#revive button", "e.focus()"))
	s.fits("enable-one")
	s.bringNews()
	assert.Contains(t, eval[string](s, `document.activeElement.form.innerText`), "a new phone")
	s.fits("enable-several")
	s.follow("#revive button")
	s.see("You have enabled a new phone")
	s.fits("enabled")
	assert.Equal(t, []string{"Enable tablet again…"}, eval[[]string](s,
		`[...document.querySelectorAll("#revive summary")].map((e) => e.textContent)`))
}

// The form of a list is in no fold, so the update does not skip it.
func TestUpdateKeepsTypedText(t *testing.T) {
	s := watchNight(t, "devices")
	s.do(withElement("#filter input", `e.focus(); e.value = "jul"; e.setSelectionRange(1, 2)`))
	s.bringNews()
	assert.Equal(t, "jul 1 2", eval[string](s,
		`(e => [e.value, e.selectionStart, e.selectionEnd].join(" "))(document.activeElement)`))
}

func TestUpdateKeepsZone(t *testing.T) {
	s := watch(t)
	s.night()
	s.moveTo("Asia/Tokyo")
	s.load("account?at=2020-02-02T02:02&from=2020-02-02T02:02&jid=" + juliet)
	s.bringNews()
	assert.Equal(t, []string{"Asia/Tokyo", "2020-02-02T11:02"}, eval[[]string](s,
		`["tz", "from"].map((name) => new FormData(document.forms.filter).get(name).slice(0, 16))`))
	assert.True(t, eval[bool](s, `(before => (times(document), axes(document),
		before == document.body.innerHTML))(document.body.innerHTML)`), "times are in UTC again")
}

// The last card moves to the top, because its device is disabled. The focus is
// in that card, and the selection is in the same card or in another one.
func TestUpdateFollowsCardThatMoves(t *testing.T) {
	for _, selected := range []push.Key{tablet, phone} {
		t.Run(selected.Node, func(t *testing.T) {
			s := watch(t)
			s.raise(enable(juliet, phone), enable(juliet, tablet))
			s.load("account?jid=" + juliet)
			const firstCard = `document.querySelector("article").id`
			require.Contains(t, eval[string](s, firstCard), phone.Node)
			s.do(click(card(tablet)+"summary"), click(card(tablet)+".sure summary"),
				withElement(card(tablet)+".sure button", "e.focus()"),
				selectText(card(selected)+"h3 .device"))
			s.mu.Lock()
			s.answer = func(n *push.Notification) error {
				if n.Key == tablet {
					return errGone
				}
				return nil
			}
			s.mu.Unlock()
			before := s.selection()
			require.NotEmpty(t, before)

			s.raise(offline("m1", juliet))
			s.settle()
			s.update()
			require.Contains(t, eval[string](s, firstCard), tablet.Node)
			assert.Equal(t, before, s.selection())
			assert.Equal(t, tablet.Node,
				eval[string](s, `document.activeElement.form?.node.value ?? ""`))
			assert.Equal(t, 2, eval[int](s, `document.querySelectorAll("details[open]").length`))
		})
	}
}

// The viewer is at Bert's row. His row changes and moves, Anna's row goes, and
// Cleo's row comes.
func TestUpdateFollowsRowOfUser(t *testing.T) {
	const anna, bert, cleo = "anna@example.com", "bert@example.com", "cleo@example.com"
	for name, c := range map[string]struct {
		path, list string
		answer     error
	}{
		"users":    {"accounts", "#list", nil},
		"waiting":  {"waiting", "#list", errBusy},
		"disabled": {"devices", "#list", errGone},
		"busiest":  {"", "#busy", nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := watch(t)
			s.answerWith(c.answer)
			for _, user := range []string{bert, anna} {
				s.raise(enable(user, phone), offline("m1", user))
				s.settle()
			}
			s.load(c.path)
			link := c.list + ` a[href*="bert"]`
			s.do(withElement(link, "e.focus()"), selectText(link))

			s.raise(disable(anna, phone), enable(cleo, phone), offline("m1", cleo))
			for i := range 3 {
				s.raise(offline(fmt.Sprint("later", i), bert))
			}
			s.settle()
			s.update()
			require.Contains(t, s.text(), cleo)
			assert.Equal(t, bert, s.focused())
			assert.Equal(t, bert, s.selection())
		})
	}
}

// A device disconnects, so its card gets a further line above the client ID.
func TestUpdateKeepsSelectionBelowNewLine(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.do(click(card(phone)+"summary"), withElement(card(phone)+"dl", `
		const term = [...e.children].find((c) => c.textContent == "client ID");
		getSelection().selectAllChildren(term.nextElementSibling.firstChild)`))
	s.raise(push.SessionClose{Session: push.SessionID{Account: juliet, ID: "c2s-71"}})
	s.update()
	require.Contains(t, s.text(), "seen last")
	assert.Equal(t, "d4565fa7", s.selection())
}

func TestUpdateKeepsSelectionInChangingText(t *testing.T) {
	s := watchNight(t, "service?name="+phone.Service)
	const sentence = "main > p:last-of-type"
	s.do(withElement(sentence, `getSelection().setBaseAndExtent(e.firstChild, 0, e.firstChild, 13)`))
	const text = `document.querySelector("` + sentence + `").textContent`
	before := eval[string](s, text)
	s.bringNews()
	require.NotEqual(t, before, eval[string](s, text))
	assert.Equal(t, "Notifications", s.selection())
}

func TestUpdateKeepsRowsWithSameID(t *testing.T) {
	s := watch(t)
	session := push.SessionID{Account: juliet, ID: "c2s-90"}
	s.raise(push.SessionOpen{Session: session, JID: juliet + "/phone"})
	s.raise(twoAtOnce(session)...)
	s.load("account?jid=" + juliet)
	s.do(withElement(".message", "e.focus()"))
	const senders = `[...document.querySelectorAll(".from")].map((e) => e.textContent)`
	before := eval[[]string](s, senders)
	require.Len(t, before, 2)
	s.bringNews()
	assert.Contains(t, s.text(), "Show 1 new entry")
	assert.Equal(t, before, eval[[]string](s, senders))
}

func TestUpdateKeepsPlaceInLongList(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, phone))
	s.write(0, 60)
	s.load("account?jid=" + juliet)
	s.do(withElement(".message:nth-child(20)", "e.scrollIntoView(); window.row = e.id"))
	const top = `document.getElementById(row).getBoundingClientRect().top`
	before := eval[float64](s, top)
	s.write(60, 120) // none of the rows is on the first page any longer
	s.bringNews()
	assert.InDelta(t, before, eval[float64](s, top), 2)

	s.do(withElement(".held", "e.focus(); scrollTo(0, 0)"))
	s.write(120, 121)
	s.update()
	assert.Equal(t, "Show 50 new entries", s.focused())
	s.do(click(".held"))
	assert.True(t, eval[bool](s, `document.querySelector(".message a").href.endsWith("m120")`))
	s.quiet()
}

// The selected row moves to the top of the list. The window must not follow it.
func TestUpdateKeepsPlaceAmongUsers(t *testing.T) {
	s := watch(t)
	for i := range 48 {
		s.raise(enable(fmt.Sprint("user", i, "@example.com"), phone))
	}
	s.load("accounts")
	const link = "tbody tr:nth-child(20) a"
	s.do(withElement(link, "e.scrollIntoView()"), selectText(link))
	user := s.selection()
	before := eval[float64](s, `scrollY`)
	s.raise(offline("m1", user))
	s.update()
	require.Equal(t, user, eval[string](s, `document.querySelector("tbody a").textContent`))
	assert.InDelta(t, before, eval[float64](s, `scrollY`), 2)
}

// The last card is still in the window, above the list that the viewer reads.
func TestUpdateKeepsPlaceBelowCards(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, phone), enable(juliet, tablet))
	for i := range 25 {
		s.raise(offline(fmt.Sprint("m", i), juliet))
	}
	s.load("account?jid=" + juliet)
	s.do(withElement("article:last-of-type", "e.scrollIntoView()"))
	const top = `document.querySelector("#devices").getBoundingClientRect().bottom`
	before := eval[float64](s, top)
	s.raise(enable(juliet, push.Key{Service: tablet.Service, Node: "watch"}))
	s.update()
	require.Equal(t, 3, eval[int](s, `document.querySelectorAll("article").length`))
	assert.InDelta(t, before, eval[float64](s, top), 2)
}

// The viewer reads an open card, and the list is in the window too.
func TestUpdateKeepsPlaceInOpenCard(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, phone))
	for i := range 25 {
		s.raise(offline(fmt.Sprint("m", i), juliet))
	}
	s.settle()
	s.load("account?jid=" + juliet)
	s.do(click(card(phone)+"summary"), withElement(card(phone), "e.scrollIntoView()"))
	const top = `document.querySelector("article").getBoundingClientRect().top`
	before := eval[float64](s, top)
	s.raise(enable(juliet, tablet))
	s.update()
	require.Equal(t, 2, eval[int](s, `document.querySelectorAll("article").length`))
	assert.InDelta(t, before, eval[float64](s, top), 2)
}

func TestUpdateKeepsPlaceAtEndOfWaiting(t *testing.T) {
	s := watch(t)
	s.answerWith(errBusy)
	addWaiting := func(from, to int) {
		for i := from; i < to; i++ {
			user := fmt.Sprint("user", i, "@example.com")
			s.raise(enable(user, phone), offline("m1", user))
		}
		s.is(fmt.Sprintf(`refresh(), document.querySelectorAll("tbody tr").length == %d`, to))
	}
	s.load("waiting")
	addWaiting(0, 30)
	s.run(`scrollTo(0, document.body.scrollHeight)`)
	before := eval[float64](s, `scrollY`)
	require.Positive(t, before)
	addWaiting(30, 33)
	assert.InDelta(t, before, eval[float64](s, `scrollY`), 2)
}

// A triple click selects up to the beginning of the next block. A new headline
// then comes before that block.
func TestUpdateKeepsTripleClick(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.do(withElement("h1 .of", `getSelection().setBaseAndExtent(
		e.firstChild.firstChild, 0, e.nextElementSibling, 0)`))
	s.bringNews()
	assert.Equal(t, juliet, strings.TrimSpace(s.selection()))
}

// The next three tests give the script markup of their own, because few stories
// cause these changes.

// change shows one content of main, runs statements, and shows another.
func (s *site) change(before, statements, after string) {
	s.t.Helper()
	s.run(fmt.Sprintf(`const fresh = document.cloneNode(true);
		document.querySelector("main").innerHTML = %q;
		fresh.querySelector("main").innerHTML = %q;
		%s; show(fresh)`, before, after, statements))
}

// A move would close the open list of a <select>, and lose the scroll position.
func TestUpdateMovesNothingBelowRemovedPart(t *testing.T) {
	s := watchNight(t, "")
	s.change("\n<p id=a></p>\n<p id=b></p>\n", `
		new MutationObserver((all) => window.removed = all.flatMap((r) => [...r.removedNodes]))
			.observe(document.querySelector("main"), {childList: true})`, "\n<p id=b></p>\n")
	assert.Equal(t, []string{"a"}, eval[[]string](s, `removed.flatMap((node) => node.id ?? [])`))
}

func TestUpdateFindsLinkInOtherParagraph(t *testing.T) {
	s := watchNight(t, "")
	s.change(`<p>1 at <a href="a">A</a></p>`, `document.querySelector("main a").focus()`,
		`<p>1 at <a href="b">B</a></p><p>2 at <a href="a">A</a></p>`)
	assert.Equal(t, "A", s.focused())
}

// The second paragraph moves to the top. The viewer has selected it from right
// to left, up to the end of the first one.
func TestUpdateKeepsSelectionFromRightToLeft(t *testing.T) {
	s := watchNight(t, "")
	s.change(`<p id=a>other</p><p id=b>tablet</p>`,
		`getSelection().setBaseAndExtent($("b").firstChild, 6, $("a").firstChild, 5)`,
		`<p id=b>tablet</p><p id=a>other</p>`)
	assert.Equal(t, "tablet", strings.TrimSpace(s.selection()))
}

// A second device gives each of 30 rows a further column.
func TestUpdateLaysOutFewTimes(t *testing.T) {
	s := watch(t)
	s.raise(enable(juliet, phone))
	s.write(0, 30)
	s.load("account?jid=" + juliet)
	s.raise(enable(juliet, tablet))
	s.write(30, 31)
	call(s, performance.Enable, performance.EnableParams{})
	layouts := func() float64 {
		all, err := chromedp.Call(s.ctx, performance.GetMetrics, struct{}{})
		require.NoError(t, err)
		isCount := func(m *performance.Metric) bool { return m.Name == "LayoutCount" }
		return all.Metrics[slices.IndexFunc(all.Metrics, isCount)].Value
	}
	before := layouts()
	s.update()
	assert.LessOrEqual(t, layouts()-before, 6.0)
}

// The operator switches off a second device in another tab.
func TestUpdateKeepsNotice(t *testing.T) {
	s := watchNight(t, "account?jid="+juliet)
	s.follow(card(tablet) + ".sure button")
	s.awaitLive()
	other := &site{t: t, url: s.url}
	other.tab(browser(t))
	other.load("account?jid=" + juliet)
	other.follow(card(phone) + ".sure button")
	s.update()
	assert.Contains(t, s.text(), "You have switched tablet off.")
}
