package browsertest

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// asker opens pages and counts the clicks. A search and a link count as one
// click each.
type asker struct {
	*site
	clicks int
}

func (a *asker) lookUp(what string) {
	a.t.Helper()
	a.clicks++
	eval[bool](a.site, `window.left = true`)
	a.do(chromedp.SendKeys(chromedp.CSS("#q"), what+kb.Enter))
	a.is(`!window.left && document.readyState == "complete"`)
}

func (a *asker) click(css string) {
	a.t.Helper()
	a.clicks++
	a.follow(css)
}

// TestOperatorsQuestions checks the answers to operators' questions about the
// day of aDay. Each answer must be on a page that is at most two clicks away
// from the overview.
func TestOperatorsQuestions(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	day := aDay(t)
	s := day.show(t, ctx)
	for _, q := range []struct {
		question string
		ask      func(a *asker)
		answers  []string
		not      string
	}{
		{"Why did her phone not ring at 14:03?", func(a *asker) {
			a.lookUp("juliet@example.com 14:03")
			a.click(`.message .what a`)
		},
			[]string{"Phone: disabled", "its push service no longer accepted notifications for it",
				"Ask the user to open the app."}, ""},
		{"Which of her devices get nothing, and since when?", func(a *asker) {
			a.lookUp("juliet@example.com")
		},
			[]string{"Phone: disabled since 09:41", "Tablet: waiting since 14:03"}, "Laptop: "},
		{"Since when does this push service fail?", func(a *asker) {
			a.click(`#picture a[href*="push.example.net"]`)
		}, []string{"push.example.net has not answered since 14:03"}, ""},
		{"Did that message notify anybody?", func(a *asker) {
			a.lookUp("m-2310")
		}, []string{"3 devices were notified", "Alert accepted"}, "late"},
		{"Who is affected now?", func(a *asker) {
			a.click(`nav a[href="waiting"]`)
		}, []string{"2 devices are waiting", "juliet@example.com", "nurse@example.com"},
			"paris@example.com"},
		{"Why did it ring twice?", func(a *asker) {
			a.lookUp("paris@example.com 11:00")
			a.click(`.message .what a`)
		},
			[]string{"The device may have shown this message twice. The push service did not answer the notification of 11:00:00"}, ""},
		{"Why did it come late?", func(a *asker) {
			a.lookUp("m-1403")
			// The picture of screenshot.sh ends after the third device.
			const bottom = `document.querySelectorAll("li.way")[2].getBoundingClientRect().bottom`
			a.do(chromedp.EmulateViewport(1200, int64(eval[float64](a.site, bottom))))
			a.shot("readme")
			a.do(chromedp.EmulateViewport(1200, 900))
		},
			[]string{"Work phone: 11 s late", "2 tries failed: wait/resource-constraint."}, ""},
		{"Why does it say only “New Message!”?", func(a *asker) {
			a.lookUp("m-0700")
		}, []string{"The notification only said “New Message!” or something similar"}, ""},
		{"Is it us, or the app’s push service?", func(a *asker) {
			a.click(`#first a[href^="service"]`)
		},
			[]string{"Other push services answer, so the problem is at this one, or on the way."}, ""},
	} {
		s.do(goTo(s.url), ready("#picture"))
		a := &asker{site: s}
		q.ask(a)
		assert.LessOrEqual(t, a.clicks, 2, q.question)
		text := strings.Join(strings.Fields(s.text()), " ")
		for _, want := range q.answers {
			assert.Contains(t, text, want, q.question)
		}
		if q.not != "" {
			main := strings.Join(strings.Fields(eval[string](s,
				`document.querySelector("main").innerText`)), " ")
			assert.NotContains(t, main, q.not, q.question)
		}
		t.Logf("%d  %s", a.clicks, q.question)
	}
	s.quiet()
}

// TestDifferencesAfterUpgrade runs pushreplay with a recording of an earlier
// version. The first page must show which Decisions are different in this
// version.
func TestDifferencesAfterUpgrade(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	recording := string(aDay(t).recording)
	require.Contains(t, recording, `"rule":"urgent","reason":"call"`)
	program := filepath.Join(t.TempDir(), "pushreplay")
	build := exec.Command("go", "build", "-o", program, "./cmd/pushreplay")
	build.Dir = filepath.Join("..", "..")
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	serve := func(text string) *site {
		file := filepath.Join(t.TempDir(), "recording.jsonl")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		cmd := exec.CommandContext(t.Context(), program, "-serve", "127.0.0.1:0", file)
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
		cmd.WaitDelay = 10 * time.Second
		stderr, err := cmd.StderrPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		for lines := bufio.NewScanner(stderr); lines.Scan(); {
			if f := strings.Fields(lines.Text()); len(f) > 0 && strings.HasPrefix(f[0], "http://") {
				s := &site{t: t, url: f[0]}
				s.tab(ctx)
				s.do(goTo(s.url), ready("#first"))
				return s
			}
		}
		t.Fatal("pushreplay did not print the address of its pages")
		return nil
	}
	s := serve(recording)
	s.see("This version makes the same decisions as the recording")

	// Change the recording as if an earlier version had held back the call for
	// the connected device.
	s = serve(strings.ReplaceAll(recording,
		`"node":"juliet.Laptop","notify":true,"class":"urgent","rule":"urgent","reason":"call"`,
		`"node":"juliet.Laptop","class":"urgent","rule":"csi","reason":"held-back"`))
	s.see("This version makes a different decision in 1 place")
	a := &asker{site: s}
	a.click("#differences a")
	s.see("incoming call")
	assert.LessOrEqual(t, a.clicks, 2)
}
