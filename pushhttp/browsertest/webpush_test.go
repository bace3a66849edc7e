package browsertest

import (
	"bufio"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/backgroundservice"
	permissions "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/serviceworker"
	"github.com/chromedp/cdproto/storage"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// vendor takes the place of the push service that a browser's vendor runs.
// Tests cannot use the real one.
type vendor struct {
	*httptest.Server
	got chan []byte
}

func newVendor(t *testing.T) *vendor {
	v := &vendor{got: make(chan []byte, 16)}
	v.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		v.got <- body
		w.WriteHeader(http.StatusCreated)
	}))
	t.Cleanup(v.Close)
	return v
}

// webServer has the addresses of a running examples/server.
type webServer struct{ page, inspector, clients string }

// startWebPush runs examples/server for browsers whose push service is v.
func startWebPush(t *testing.T, v *httptest.Server) webServer {
	program := filepath.Join(t.TempDir(), "server")
	build := exec.Command("go", "build", "-o", program, ".")
	build.Dir = filepath.Join("..", "..", "examples", "server")
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	roots := filepath.Join(t.TempDir(), "roots.pem")
	require.NoError(t, os.WriteFile(roots,
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: v.Certificate().Raw}), 0o600))
	cmd := exec.CommandContext(t.Context(), program, "-webpush", "-websocket", "127.0.0.1:0",
		"-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0", "-inspect", "127.0.0.1:0",
		"-user", "juliet:balcony", "-user", "romeo:orchard", "-user", "paris:orchard",
		"-user", "tybalt:orchard", "-webpush-service", v.Listener.Addr().String(),
		"-webpush-network", "127.0.0.0/8")
	cmd.Env = append(os.Environ(), "SSL_CERT_FILE="+roots)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 10 * time.Second
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	urls := make(map[string]string) // by the first word of their line
	lines := bufio.NewScanner(stdout)
	for urls["page"] == "" || urls["inspector"] == "" || urls["clients"] == "" {
		require.True(t, lines.Scan(), "the server did not print its addresses")
		if words := strings.Fields(lines.Text()); len(words) > 1 {
			urls[words[0]] = words[1]
		}
	}
	go io.Copy(io.Discard, stdout) // the server would block if its output were not read
	return webServer{page: urls["page"], inspector: urls["inspector"], clients: urls["clients"]}
}

// awaitSessionEnd waits until the server has noticed the end of a session.
func awaitSessionEnd(t *testing.T, inspector string) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		reply, err := http.Get(inspector + "metrics")
		require.NoError(t, err)
		defer reply.Body.Close()
		metrics, err := io.ReadAll(reply.Body)
		require.NoError(t, err)
		assert.Contains(t, string(metrics), `push_events_total{event="session-close"} 1`)
	}, patience, 50*time.Millisecond)
}

// notifications returns a channel with the title and the text of each
// notification that the browser shows.
//
// A test cannot poll getNotifications instead. That call deletes a notification
// that Chromium has stored but not yet shown; see obsolete_notifications in its
// PlatformNotificationContextImpl.
func (s *site) notifications() <-chan string {
	shown := make(chan string, 16)
	require.NoError(s.t, chromedp.Listen(s.ctx, func(ev any) {
		received, ok := ev.(*backgroundservice.EventBackgroundServiceEventReceived)
		if !ok {
			return
		}
		event := received.BackgroundServiceEvent
		if event.Origin != s.url || event.EventName != "Notification displayed" {
			return
		}
		values := make(map[string]string)
		for _, m := range event.EventMetadata {
			values[m.Key] = m.Value
		}
		shown <- values["Title"] + ": " + values["Body"]
	}))
	const service = backgroundservice.ServiceNameNotifications
	call(s, backgroundservice.SetRecording,
		backgroundservice.SetRecordingParams{Service: service, ShouldRecord: true})
	call(s, backgroundservice.StartObserving,
		backgroundservice.StartObservingParams{Service: service})
	return shown
}

// receive waits for a value from c.
func receive[T any](t *testing.T, c <-chan T, what string) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(patience):
		t.Fatalf("%s did not arrive", what)
	}
	return v
}

// writeAs is a minimal client that sends one message. It runs in the browser,
// because package peer cannot connect over WebSocket.
const writeAs = `(async (user, password, to, text) => {
	const socket = new WebSocket(location.origin.replace('http', 'ws') + '/xmpp-websocket', 'xmpp');
	const until = what => new Promise((done, failed) => {
		socket.onmessage = e => { if (e.data.includes(what)) done(); };
		socket.onclose = () => failed(new Error('closed before ' + what));
	});
	const open = "<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' to='localhost' version='1.0'/>";
	await new Promise(done => { socket.onopen = done; });
	for (const [say, hear] of [
		[open, 'features'],
		["<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>" + btoa('\0' + user + '\0' + password) + '</auth>', 'success'],
		[open, 'features'],
		["<iq xmlns='jabber:client' type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", 'result'],
		["<message xmlns='jabber:client' type='chat' to='" + to + "'><body>" + text + '</body></message>', ''],
		["<iq xmlns='jabber:client' type='get' id='p' to='localhost'><ping xmlns='urn:xmpp:ping'/></iq>", 'result'],
	]) {
		const heard = hear ? until(hear) : null;
		socket.send(say);
		await heard;
	}
	socket.onclose = null;
	socket.close();
	return true;
})`

func call[P, R any](s *site, c cdp.Command[P, R], params P) {
	s.t.Helper()
	_, err := chromedp.Call(s.ctx, c, params)
	require.NoError(s.t, err)
}

// promised is like eval, but waits for the promise that the expression returns.
func promised[T any](s *site, expression string) T {
	s.t.Helper()
	v, err := chromedp.Run(s.ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	require.NoError(s.t, err, expression)
	return v
}

// TestWebPush clicks the button for notifications, closes the page, and checks
// that a message is shown as a notification. The test replaces the browser's
// subscription and the vendor's push service. The page, the server and the
// service worker are real.
func TestWebPush(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := full.context(t)
	v, d := newVendor(t), device.New()
	server := startWebPush(t, v.Server)
	url := server.page
	s := &site{t: t, url: url}
	s.tab(ctx)
	registration := make(chan string, 8)
	require.NoError(t, chromedp.Listen(s.ctx, func(ev any) {
		if u, ok := ev.(*serviceworker.EventWorkerRegistrationUpdated); ok {
			for _, r := range u.Registrations {
				if strings.HasPrefix(r.ScopeURL, url) {
					select {
					case registration <- string(r.RegistrationID):
					default:
					}
				}
			}
		}
	}))
	origin := strings.TrimSuffix(url, "/")
	call(s, serviceworker.Enable, cdp.Empty{})
	call(s, permissions.SetPermission, permissions.SetPermissionParams{
		Origin: origin, Permission: &permissions.PermissionDescriptor{Name: "notifications"},
		Setting: permissions.PermissionSettingGranted,
	})
	s.do(goTo(url))
	subscribe := fmt.Sprintf(`PushManager.prototype.subscribe = async function (options) {
		window.subscribedWith = options.applicationServerKey;
		return { toJSON: () => ({ endpoint: %q, keys: { p256dh: %q, auth: %q } }) };
	}; ''`, v.URL+"/for/juliet", d.Public(), d.Auth())
	s.run(subscribe)
	s.do(chromedp.SendKeys(chromedp.CSS("[name=user]"), "juliet"),
		chromedp.SendKeys(chromedp.CSS("[name=password]"), "balcony"+kb.Enter),
		ready("#notify:enabled"), click("#notify"))
	s.see("You will be notified")
	assert.Len(t, eval[string](s, `window.subscribedWith`), 87,
		"want the server's key, which is 65 bytes in base64url")
	s.shot("webpush-page")
	answerPings(s, server.logIn(t, "paris", "orchard"))

	s.do(goTo(url + "domain")) // the page is closed, and its connection with it
	awaitSessionEnd(t, server.inspector)
	promised[bool](s, writeAs+`('romeo', 'orchard', 'juliet@localhost', 'It is the east')`)
	plain, err := d.Read(receive(t, v.got, "the push message"))
	require.NoError(t, err)
	var m map[string]any
	require.NoError(t, json.Unmarshal([]byte(plain), &m))
	assert.Equal(t, "It is the east", m["body"])

	shown := s.notifications()
	message := serviceworker.DeliverPushMessageParams{
		Origin: origin, RegistrationID: serviceworker.RegistrationID(<-registration), Data: plain,
	}
	call(s, serviceworker.DeliverPushMessage, message)
	assert.Equal(t, "romeo@localhost: It is the east", receive(t, shown, "the notification"))
	s.do(goTo(url))
	s.see("It is the east")

	// At the login, the page registers again. The text then also arrives from
	// offline storage.
	s.run(subscribe)
	s.do(chromedp.SendKeys(chromedp.CSS("[name=user]"), "juliet"),
		chromedp.SendKeys(chromedp.CSS("[name=password]"), "balcony"+kb.Enter),
		ready("#notify:enabled"))
	s.see("You will be notified")
	promised[bool](s, writeAs+`('romeo', 'orchard', 'juliet@localhost', 'Arise')`)
	s.see("Arise")
	assert.Equal(t, 1, strings.Count(s.text(), "It is the east"))

	// A message is shown even if the service worker cannot store it.
	call(s, storage.OverrideQuotaForOrigin,
		storage.OverrideQuotaForOriginParams{Origin: origin, QuotaSize: new(1.0)})
	message.Data = `{"title": "tybalt@localhost", "body": "Draw"}`
	call(s, serviceworker.DeliverPushMessage, message)
	assert.Equal(t, "tybalt@localhost: Draw", receive(t, shown, "the notification"))
}

// answerPings checks that the open page stays connected. The server pings it
// after a message, but not again before it has accepted an answer. So further
// pings show the result without a wait for the server's timeout.
func answerPings(s *site, sender *peer.Client) {
	// The page sends no errors except its answers.
	eval[string](s, `window.answers = 0;
		const send = WebSocket.prototype.send;
		WebSocket.prototype.send = function (text) {
			send.call(this, text);
			window.socket = this;
			if (text.includes('service-unavailable')) window.answers++;
		}; ''`)
	for until := time.Now().Add(patience); eval[int](s, `window.answers`) < 3; {
		require.True(s.t, time.Now().Before(until), "the page has not answered three pings")
		text := rand.Text()
		tellJuliet(s.t, sender, "<body>"+text+"</body>")
		s.see(text)
	}
	assert.NotContains(s.t, s.text(), "Not connected")
	// The last ping may still be on its way. If the page were closed before it
	// has sent anything, the browser would be notified of the last text.
	eval[string](s, `window.socket.send('<presence xmlns="jabber:client"/>'); ''`)
}
