package browsertest

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// startDemo runs the demo of examples/server until its last event. It returns
// the address of the pages, and the output of the demo.
func startDemo(t *testing.T) (url, told string) {
	t.Helper()
	dir := filepath.Join("..", "..", "examples", "server")
	if _, err := os.Stat(dir); err != nil {
		testenv.Missing(t, "examples/server does not exist; run the test in the repository")
	}
	program := filepath.Join(t.TempDir(), "server")
	build := exec.Command("go", "build", "-o", program, ".")
	build.Dir = dir
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	cmd := exec.CommandContext(t.Context(), program, "-demo", "-v", "-quiet", "-inspect",
		"127.0.0.1:0")
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 10 * time.Second
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it ends with the test's context
	lines := bufio.NewScanner(stdout)
	for lines.Scan() {
		told += lines.Text() + "\n"
		if f := strings.Fields(lines.Text()); len(f) > 1 && f[0] == "inspector" {
			go func() {
				for lines.Scan() { // the server would block if its output were not read
				}
			}()
			return f[1], told
		}
	}
	t.Fatalf("the server did not print the address of its pages:\n%s", told)
	return "", ""
}

var answered = regexp.MustCompile(`(?m)^ +[0-9.]+  (ack-delayed|stanza-queued|archive-added|offline|ping) +\S+ +(no|plain|important|urgent) +(.+)$`)

// outside finds texts of drawings that leave the window.
const outside = `[...document.querySelectorAll("svg text")].filter((t) => {
	const r = t.getBoundingClientRect();
	return r.left < 0 || r.right > innerWidth;
}).map((t) => t.textContent)`

// TestServer checks that the pages show the Decisions that the demo of
// examples/server prints, and that their drawings are legible on a phone.
func TestServer(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	url, told := startDemo(t)
	s := &site{t: t, url: url}
	s.tab(ctx)
	s.do(goTo(s.url))
	s.see("juliet@localhost")
	for _, want := range []string{"push.localhost", "This server disabled"} {
		s.see(want)
	}
	s.follow(`#busy a[href$="juliet%40localhost"]`)
	s.see("call")
	stories := eval[[]string](s, `["read on another device", "failed", "disabled"].map(result =>
		[...document.querySelectorAll(".message")].find(m => m.innerText.includes(result)).querySelector("a").href)`)
	minute := eval[string](s,
		`document.querySelector(".message.trouble time").dateTime.slice(11, 16)`)
	assert.Equal(t, "or later", eval[string](s, `(() => {
		const note = document.querySelector(".message .when").appendChild(document.createElement("small"));
		note.textContent = "or later";
		times(document);
		return note.textContent;
	})()`), "the script must not take the note after a time for a date")
	widths := []int64{390}
	if testenv.Full || os.Getenv("PUSH_SCREENSHOTS") != "" {
		widths = append(widths, 1200)
	}
	for _, width := range widths {
		for name, address := range map[string]string{
			"overview": url, "account": url + "account?jid=juliet@localhost",
			"minute": url + "find?q=juliet+" + minute,
			"read":   stories[0], "failed": stories[1], "disabled": stories[2],
			"service": url + "service?name=push.localhost",
			"users":   url + "accounts", "services": url + "services", "waiting": url + "waiting",
			"devices": url + "devices",
		} {
			s.do(chromedp.EmulateViewport(width, 800), goTo(address), ready("main"))
			assert.Empty(t, eval[[]string](s, overlapping+".concat("+outside+")"), "%s at %d px",
				name, width)
			s.do(chromedp.EmulateViewport(width,
				eval[int64](s, `document.documentElement.scrollHeight`)))
			s.shot(fmt.Sprintf("server-%s-%d", name, width))
		}
	}
	s.do(goTo(s.url + "account?view=events&jid=juliet@localhost"))
	s.see("archive-added")
	page := s.text()
	for next := true; next; {
		if next = eval[bool](s, `document.querySelector("a[rel=next]") != null`); next {
			s.follow(`a[rel=next]`)
			page += s.text()
		}
	}
	story := answered.FindAllStringSubmatch(told, -1)
	require.Greater(t, len(story), 10, told)
	for _, m := range story {
		assert.Contains(t, page, m[1])
		assert.Contains(t, page, strings.TrimSpace(m[3]), "%s", m[0])
	}
	assert.Contains(t, page, "incoming call")
	assert.Contains(t, page, "for the device (item-not-found), so this server disabled")
	assert.Contains(t, page, "The app on the device switched notifications off")
	assert.NotContains(t, page, "sweet sorrow", "the page contains the text of a message")
	s.do(goTo(s.url + "account?view=events&only=trouble&jid=juliet@localhost"))
	s.see("resource-constraint")
	assert.NotContains(t, s.text(), "session-open")
	s.quiet()
}
