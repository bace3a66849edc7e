package browsertest

import (
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhttp"
)

// TestOpenPages keeps each live page open during a story. After each step, the
// page must say what it says after a new load.
func TestOpenPages(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	s := open(t, ctx, nil)
	nodes := new(threeNodes)
	s.serve(pushhttp.Config{Cluster: nodes})
	s.stopTimer()

	tabs := make(map[string]*site)
	keepOpen := func(paths ...string) {
		for _, path := range paths {
			tab := &site{t: t, url: s.url}
			tab.tab(ctx)
			tab.stopTimer()
			tab.load(path)
			tabs[path] = tab
		}
	}
	// step raises events, waits until Juliet's devices are done, and compares.
	step := func(name string, isDone func(push.RegistrationStatus) bool, evs ...push.Event) {
		s.raise(evs...)
		require.Eventually(t, func() bool {
			st, err := s.engine.Inspect(t.Context(), juliet)
			isBusy := func(r push.RegistrationStatus) bool { return r.InFlight || !isDone(r) }
			return err == nil && !slices.ContainsFunc(st.Registrations, isBusy)
		}, patience, 10*time.Millisecond, name)
		for path, tab := range tabs {
			want, got := tab.compareWith(s)
			assert.Equal(t, want, got, "the page %q after %s", path, name)
		}
	}
	isIdle := func(r push.RegistrationStatus) bool { return r.Waiting == 0 }
	hasFailed := func(r push.RegistrationStatus) bool { return r.Tries > 0 }
	isDisabled := func(r push.RegistrationStatus) bool { return !r.Health.Disabled.IsZero() }

	keepOpen("", "cluster", "waiting", "devices", "accounts", "services")
	s.raise(enable(juliet, phone))
	keepOpen("account?jid="+juliet, "account?view=events&jid="+juliet)
	step("the first message", isIdle, offline("first", juliet))
	keepOpen("service?name=" + phone.Service)
	step("a new device", isIdle, enable(juliet, tablet), offline("second", juliet))

	nodes.isOneMissing.Store(true)
	s.answerWith(errBusy)
	step("an outage", hasFailed, offline("third", juliet))
	keepOpen("story?stanza=third&jid=" + juliet)

	nodes.isOneMissing.Store(false)
	s.answerWith(nil)
	step("the recovery", isIdle)

	session := push.SessionID{Account: juliet, ID: "c2s-90"}
	s.raise(push.SessionOpen{Session: session, JID: juliet + "/phone"})
	keepOpen("session?id=c2s-90&jid=" + juliet)
	step("two messages in one event", isIdle, twoAtOnce(session)...)

	s.answerWith(errGone)
	step("disabled devices", isDisabled, offline("fourth", juliet))
	step("a removed device", isDisabled, disable(juliet, phone))
	for _, tab := range tabs {
		tab.quiet()
	}
}

// compareWith updates the open page, and returns its content as got. want is
// the content of a new load in the tab other. Retries and the clock can change
// the page meanwhile, so a difference counts only if two new loads agree.
func (s *site) compareWith(other *site) (want, got []string) {
	s.t.Helper()
	// With a fragment, the browser would not load the same page again.
	address := eval[string](s, `location.href.split("#")[0]`)
	var previous []string
	for range 20 {
		s.update()
		got = s.content()
		other.do(goTo(address), ready("main"))
		want = other.content()
		if slices.Equal(want, got) || slices.Equal(want, previous) {
			break
		}
		previous = want
	}
	return want, got
}

var durations = regexp.MustCompile(`(under )?[\d.]+ (ms|s|min)\b`)

// content returns all texts of main, even those in closed folds, without
// durations and the times on axes. It also returns each HTML element with its
// classes, which decide the column of a result, and the target of each link.
func (s *site) content() []string {
	s.t.Helper()
	text := eval[string](s, `(function describe(node) {
		if (node instanceof Text) return node.data.trim() ? [node.data] : [];
		if (node.matches("text[data-at]")) return [];
		const classes = [...node.classList].filter((name) => name != "new");
		const target = node.id == "ticket" ? "" : node.getAttribute("href"); // that one has a time
		const own = node instanceof HTMLElement ? [[node.nodeName, ...classes, target].join(" ")] : [];
		return own.concat(...[...node.childNodes].map(describe));
	})(document.querySelector("main")).join("\n")`)
	return strings.Split(durations.ReplaceAllString(text, "a while"), "\n")
}

// stopTimer lets the tab's later pages update themselves only once, when they
// are loaded. After that, only update does so.
func (s *site) stopTimer() {
	s.t.Helper()
	_, err := chromedp.Call(s.ctx, page.AddScriptToEvaluateOnNewDocument,
		page.AddScriptToEvaluateOnNewDocumentParams{Source: `window.setTimeout = () => 0`})
	require.NoError(s.t, err)
}

// load opens a live page, and waits for its first update.
func (s *site) load(path string) {
	s.t.Helper()
	s.do(goTo(s.url + path))
	s.awaitLive()
}

func (s *site) awaitLive() {
	s.t.Helper()
	s.is(`document.getElementById("state").textContent == "Live"`)
}

// update lets the open page update itself now, and waits for that.
func (s *site) update() {
	s.t.Helper()
	s.run(`window.updated = false; refresh().then(() => window.updated = true)`)
	s.is(`window.updated`)
}

// run runs JavaScript statements.
func (s *site) run(statements string) {
	s.t.Helper()
	eval[bool](s, statements+"; true")
}

var (
	errBusy = &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	errGone = &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
)

// answerWith sets the answer of all push services.
func (s *site) answerWith(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answer = func(*push.Notification) error { return err }
}

func enable(account string, k push.Key) push.Event {
	return push.PushEnable{Session: push.SessionID{Account: account}, Key: k}
}

func disable(account string, k push.Key) push.Event {
	return push.PushDisable{Session: push.SessionID{Account: account}, Key: k}
}

func offline(id, account string) push.Event {
	return push.Offline{Account: account, Stanza: message(id, account)}
}

// twoAtOnce returns events that give the list of messages two rows with the
// same ID. The session must be open.
func twoAtOnce(id push.SessionID) []push.Event {
	other := message("other", juliet)
	other.From = "nurse@example.com"
	return []push.Event{
		push.PushEnable{Session: id, Key: phone},
		push.HibernationStart{Session: id, Stanzas: []push.Stanza{message("one", juliet), other}},
	}
}

// threeNodes is a cluster with three nodes. A test can let one of them fail.
type threeNodes struct{ isOneMissing atomic.Bool }

func (c *threeNodes) Status() cluster.Status {
	if c.isOneMissing.Load() {
		return cluster.Status{Node: "a", Nodes: []string{"a", "b"}, Missing: []string{"c"}}
	}
	return cluster.Status{Node: "a", Nodes: []string{"a", "b", "c"}}
}
