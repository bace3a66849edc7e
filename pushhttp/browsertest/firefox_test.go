package browsertest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
)

// TestFirefox runs the JavaScript of docs/webpush.md as it is printed. Firefox
// subscribes, decrypts and shows its banners itself. The test replaces only
// Mozilla's push service, and speaks XMPP for the page.
func TestFirefox(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	program := firefoxProgram(t)
	t.Parallel()
	service := newAutopush(t)
	server := startWebPush(t, service.endpoints)
	page := serveManual(t, "")
	f := startFirefox(t, program, "ws://"+service.socket.Listener.Addr().String())

	// The browser still has a subscription for an earlier key of the server.
	f.goTo(page)
	old := f.subscribe(device.New().Public())
	juliet := server.logIn(t, "juliet", "balcony")
	services := ask(t, juliet,
		`<iq type="get" id="1" to="localhost"><services xmlns="p1:push:webpush"/></iq>`)
	vapid := services.Find("service").Get("vapid")
	id := f.subscribe(vapid)
	require.NotEqual(t, old, id)
	require.Equal(t, id, f.subscribe(vapid), "the next login must keep the subscription")
	ask(t, juliet, `<iq type="set" id="2"><push xmlns="p1:push"><notification>`+
		`<type>webpush</type><id>`+id+`</id></notification></push></iq>`)
	juliet.Close()
	awaitSessionEnd(t, server.inspector)
	f.goTo("about:blank")

	// A text is shown, and a click on it opens the page.
	romeo := server.logIn(t, "romeo", "orchard")
	tellJuliet(t, romeo, "<body>It is the east</body>")
	f.awaitBanners("romeo@localhost: It is the east")
	f.clickBanner()
	f.awaitBanners()
	f.await(listTabs, "about:blank", page)

	// Three people write before the push service has answered.
	paris := server.logIn(t, "paris", "orchard")
	tybalt := server.logIn(t, "tybalt", "orchard")
	func() {
		service.busy.Lock()
		defer service.busy.Unlock()
		tellJuliet(t, romeo, "<body>Arise</body>")
		tellJuliet(t, paris, "<body>Thursday</body>")
		tellJuliet(t, tybalt, "<body>Draw</body>")
	}()
	f.awaitBanners("paris@localhost: Thursday", "romeo@localhost: Arise", "tybalt@localhost: Draw")
	f.closeBanners()

	// A private message in a room has its own banner. Romeo acts as the room.
	tellJuliet(t, romeo, `<body>Hush</body><x xmlns="http://jabber.org/protocol/muc#user"/>`)
	tellJuliet(t, romeo, "<body>Welcome</body>")
	f.awaitBanners("web (romeo@localhost): Hush", "romeo@localhost: Welcome")
	f.closeBanners()

	missCalls(f, service, romeo)
	rejectOnLaptop(f, service, server.logInOn(t, "laptop", "juliet", "balcony"), romeo)

	f.goTo(page)
	reuseCallIDs(f, romeo)

	// A logout ends the subscription.
	script[any](f, inPage, `return window.logOut()`)
	assert.Eventually(t, func() bool { return service.subscriptions() == 0 },
		patience, 50*time.Millisecond)
}

// TestCallsInExamplePage checks that the banner of a call goes when the call is
// over. Firefox runs the page and the service worker of examples/server.
func TestCallsInExamplePage(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	program := firefoxProgram(t)
	t.Parallel()
	service := newAutopush(t)
	server := startWebPush(t, service.endpoints)
	f := startFirefox(t, program, "ws://"+service.socket.Listener.Addr().String())
	romeo := server.logIn(t, "romeo", "orchard")

	f.logIn(server.page)
	script[any](f, inPage, `document.getElementById('notify').click()`)
	f.awaitText("You will be notified")
	f.goTo("about:blank")
	awaitSessionEnd(t, server.inspector)
	missCalls(f, service, romeo)
	laptop := server.logInOn(t, "laptop", "juliet", "balcony")
	rejectOnLaptop(f, service, laptop, romeo)

	// She opens the page while Romeo calls three times. The push service is slow
	// with two more calls. From then on, only the page learns of the ends.
	for _, id := range []string{"missed", "taken", "refused"} {
		held := service.hold()
		tellJuliet(t, romeo, propose(id))
		service.release(t, receive(t, held, "the call"))
	}
	f.awaitBanners(incomingCall, incomingCall, incomingCall)
	held := service.hold()
	tellJuliet(t, romeo, propose("slow"))
	slow := receive(t, held, "the call")
	tellJuliet(t, romeo, propose("siskin"))
	fromSiskin := receive(t, held, "the call")
	f.logIn(server.page)
	script[any](f, inPage, clearMessages)

	// Romeo can end his call, but Tybalt cannot.
	tybalt := server.logIn(t, "tybalt", "orchard")
	tellJuliet(t, tybalt, endCall("retract", "taken"))
	tellJuliet(t, romeo, endCall("retract", "slow"))
	tellJuliet(t, romeo, endCall("retract", "missed"))
	f.awaitText("romeo@localhost\nMissed call")
	f.awaitBanners(incomingCall, incomingCall)

	// She takes one call on her laptop, and refuses the other. Then Romeo
	// refuses a call of hers. She has missed none of them.
	script[any](f, inPage, clearMessages)
	tell(t, laptop, "romeo@localhost/web", endCall("proceed", "taken"))
	f.awaitBanners(incomingCall)
	tell(t, laptop, "romeo@localhost/web", endCall("reject", "refused"))
	f.awaitBanners()
	tell(t, laptop, "romeo@localhost", propose("hers"))
	tell(t, romeo, laptop.JID, endCall("reject", "hers"))

	// The page asks for carbon copies, so it must show their texts.
	tell(t, romeo, laptop.JID, "<body>For the laptop</body>")
	f.awaitText("romeo@localhost\nFor the laptop")
	assert.NotContains(t, script[string](f, inPage, `return document.body.innerText`), "Missed")

	// The slow call arrives after its end.
	script[any](f, inPage, clearMessages)
	service.release(t, slow)
	f.awaitText("Missed call")
	f.awaitBanners()

	// A caller on Siskin gives up with <reject/>.
	script[any](f, inPage, clearMessages)
	service.release(t, fromSiskin)
	f.awaitBanners(incomingCall)
	tellJuliet(t, romeo, endCall("reject", "siskin"))
	f.awaitText("romeo@localhost\nMissed call")
	f.awaitBanners()

	reuseCallIDs(f, romeo)
}

const (
	incomingCall  = "romeo@localhost: Incoming call"
	missedCall    = "romeo@localhost: Missed call"
	clearMessages = `document.getElementById('messages').replaceChildren()`
)

// missCalls checks that the end of a call takes the place of its banner. It
// needs several calls, because Firefox has three places for banners that stay.
func missCalls(f *firefox, service *autopush, romeo *peer.Client) {
	// The push service delivers these calls together with their ends.
	for _, id := range []string{"c1", "c2", "c3", "overtaken"} {
		held := service.hold()
		tellJuliet(f.t, romeo, propose(id))
		call := receive(f.t, held, "the call")
		tellJuliet(f.t, romeo, endCall("retract", id))
		end := receive(f.t, held, "the end of the call")
		if id == "overtaken" {
			service.release(f.t, end, call)
		} else {
			service.release(f.t, call, end)
		}
		f.awaitBanners(missedCall)
		// A later text gives Firefox the time to handle both.
		tellJuliet(f.t, romeo, "<body>Call me</body>")
		f.awaitBanners(missedCall, "romeo@localhost: Call me")
		f.closeBanners()
	}
	tellJuliet(f.t, romeo, propose("c4"))
	f.awaitBanners(incomingCall)
	tellJuliet(f.t, romeo, endCall("retract", "c4"))
	f.awaitBanners(missedCall)
	f.closeBanners()
}

// rejectOnLaptop checks that a call does not ring if Juliet's <reject/> arrives
// first. She sends that to her own account, so it does not name the caller.
func rejectOnLaptop(f *firefox, service *autopush, laptop, romeo *peer.Client) {
	held := service.hold()
	tellJuliet(f.t, romeo, propose("rejected"))
	call := receive(f.t, held, "the call")
	tellJuliet(f.t, laptop, endCall("reject", "rejected"))
	end := receive(f.t, held, "the end of the call")
	service.release(f.t, end, call)
	tellJuliet(f.t, romeo, "<body>Good night</body>")
	f.awaitBanners("juliet@localhost: The call is over", "romeo@localhost: Good night")
	f.closeBanners()
}

// reuseCallIDs checks that a call rings although an earlier call with the same
// ID has left a banner. A page of the site must be open, to show that banner.
func reuseCallIDs(f *firefox, romeo *peer.Client) {
	const showEnd = `const [tag, title, age] = arguments;
		const data = {type: 'call-end', title, body: 'Missed call', time: Date.now() - age};
		return navigator.serviceWorker.ready.then(
			r => r.showNotification(title, {body: data.body, data, tag}))`
	for id, earlier := range map[string]struct {
		caller string
		age    time.Duration
	}{
		"other caller": {caller: "tybalt@localhost"},
		"same caller":  {caller: "romeo@localhost", age: time.Hour},
	} {
		script[any](f, inPage, showEnd, id, earlier.caller, earlier.age.Milliseconds())
		f.awaitBanners(earlier.caller + ": Missed call")
		tellJuliet(f.t, romeo, propose(id))
		f.awaitBanners(incomingCall)
		f.closeBanners()
	}
}

const storeHint = `<store xmlns="urn:xmpp:hints"/>`

// propose returns the content of a message that begins a call (XEP-0353).
func propose(id string) string {
	return `<propose xmlns="urn:xmpp:jingle-message:0" id="` + id + `">` +
		`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>` + storeHint
}

// endCall returns the content of a message that ends the ringing of a call.
func endCall(action, id string) string {
	return `<` + action + ` xmlns="urn:xmpp:jingle-message:0" id="` + id + `"/>` + storeHint
}

var javaScriptBlock = regexp.MustCompile("(?s)```js\n(.*?)```")

// serveManual serves a site with the JavaScript of docs/webpush.md, and returns
// the address of its page. The service worker first runs the script prelude.
func serveManual(t *testing.T, prelude string) string {
	manual, err := os.ReadFile(filepath.Join("..", "..", "docs", "webpush.md"))
	require.NoError(t, err)
	var worker, subscribe, logOut string
	for _, m := range javaScriptBlock.FindAllStringSubmatch(string(manual), -1) {
		switch block := m[1]; {
		case strings.HasPrefix(block, "self."):
			worker += block
		case strings.Contains(block, ".subscribe("):
			subscribe += block
		default:
			logOut += block
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/worker.js", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/javascript")
		_, _ = io.WriteString(w, prelude+worker)
	})
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><title>Messages</title><script>
			async function subscribe(vapid) { %s return subscription.toJSON(); }
			async function logOut() { %s }
			</script>`, subscribe, logOut)
	})
	site := httptest.NewServer(mux)
	t.Cleanup(site.Close)
	return site.URL + "/"
}

func (s webServer) logIn(t *testing.T, user, password string) *peer.Client {
	return s.logInOn(t, "web", user, password)
}

func (s webServer) logInOn(t *testing.T, resource, user, password string) *peer.Client {
	conn, err := net.Dial("tcp", s.clients)
	require.NoError(t, err)
	c, err := peer.Connect(conn,
		peer.Login{Domain: "localhost", User: user, Password: password, Resource: resource})
	require.NoError(t, err)
	t.Cleanup(c.Drop)
	return c
}

// ask sends an IQ, and returns its result.
func ask(t *testing.T, c *peer.Client, iq string) *element.Element {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	reply, err := c.Ask(ctx, iq)
	require.NoError(t, err)
	require.Equal(t, "result", reply.Get("type"), "%s", reply)
	return reply
}

func tellJuliet(t *testing.T, c *peer.Client, content string) {
	t.Helper()
	tell(t, c, "juliet@localhost", content)
}

// tell sends a message, and waits until the server has handled it.
func tell(t *testing.T, c *peer.Client, to, content string) {
	t.Helper()
	message := `<message type="chat" to="` + to + `">` + content + `</message>`
	require.NoError(t, c.Raw([]byte(message)))
	ask(t, c, `<iq type="get" id="ping" to="localhost"><ping xmlns="urn:xmpp:ping"/></iq>`)
}

// subscribe runs step 3 of the manual, and returns the <id/> for step 4.
func (f *firefox) subscribe(vapid string) string {
	f.t.Helper()
	return script[string](f, inPage, `return window.subscribe(arguments[0]).then(
		s => [s.endpoint, s.keys.p256dh, s.keys.auth].join('#'))`, vapid)
}

// logIn opens the page of examples/server, and logs Juliet in.
func (f *firefox) logIn(page string) {
	f.t.Helper()
	f.goTo(page)
	script[any](f, inPage, `const form = document.getElementById('login');
		form.user.value = 'juliet';
		form.password.value = 'balcony';
		form.requestSubmit()`)
	f.awaitText("Logged in.")
}

// awaitText waits until the page contains a text.
func (f *firefox) awaitText(want string) {
	f.t.Helper()
	var got string
	for until := time.Now().Add(patience); time.Now().Before(until); {
		got = script[string](f, inPage, `return document.body.innerText`)
		if strings.Contains(got, want) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	f.t.Fatalf("the page shows %q, want %q", got, want)
}

// These scripts run in the browser. Each banner is a window of its own, with
// the code of toolkit/components/alerts/alert.js.
const (
	bannerWindows = `[...Services.wm.getEnumerator('alert:alert')]
		.filter(w => !w.closed && w.document.readyState == 'complete')`
	listBanners = `return ` + bannerWindows + `.map(w =>
		w.document.getElementById('alertTitleLabel')?.getAttribute('value') + ': ' +
		w.document.getElementById('alertTextLabel')?.textContent)`
	listTabs = `return window.gBrowser.tabs.map(t => t.linkedBrowser.currentURI.spec)`
)

// await waits until a script in the browser returns the given texts, in any
// order.
func (f *firefox) await(list string, want ...string) {
	f.t.Helper()
	slices.Sort(want)
	var got []string
	for until := time.Now().Add(patience); time.Now().Before(until); {
		got = script[[]string](f, inBrowser, list)
		slices.Sort(got)
		if slices.Equal(got, want) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	f.t.Fatalf("Firefox shows %q, want %q", got, want)
}

// awaitBanners waits until the screen has exactly the given banners.
func (f *firefox) awaitBanners(want ...string) {
	f.t.Helper()
	f.await(listBanners, want...)
}

// clickBanner clicks the only banner.
func (f *firefox) clickBanner() {
	f.t.Helper()
	script[any](f, inBrowser, bannerWindows+`[0].onAlertClick()`)
}

func (f *firefox) closeBanners() {
	f.t.Helper()
	script[any](f, inBrowser, bannerWindows+`.forEach(w => w.onAlertClose())`)
	f.awaitBanners()
}
