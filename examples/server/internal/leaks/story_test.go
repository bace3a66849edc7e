package leaks

import (
	"context"
	"fmt"
	"html"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	pushprometheus "github.com/xmpp-push/push/metrics/prometheus"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushhttp"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/trace"
)

// This file plays the story on a single server.

const juliet = "juliet@example.com"

func debugLogger(to *double.Log) *slog.Logger {
	return slog.New(slog.NewTextHandler(to, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// sleepingPhone logs the app in, lets it enable push, and cuts its connection.
func sleepingPhone(t *testing.T, host *pushhost.Host, a *app) *pushhost.Session {
	phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
	if !a.isOwn {
		answer := phone.FromClient(pushhost.XML(`<iq type="set" id="e">` + a.enable + `</iq>`))
		require.NotNil(t, answer)
		require.Nil(t, answer.Refusal)
	}
	phone.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="x"/>`))
	phone.Disconnected()
	return phone
}

// send delivers a stanza that no archive has given an ID.
func send(host *pushhost.Host, phone *pushhost.Session, typ, from, id, content string) {
	const format = `<message type=%q from=%q to=%q id=%q>%s</message>`
	m := pushhost.XML(fmt.Sprintf(format, typ, from, juliet, id, content))
	host.Message(juliet, "", m)
	phone.ToClient(m)
}

// sendCode delivers the code twice: from a bot, and from the server itself.
// It calls wait after the first message, so that the second cannot overtake it.
func sendCode(host *pushhost.Host, phone *pushhost.Session, id, code string, wait func()) {
	body := "<body>" + textWith(code) + "</body>"
	send(host, phone, "chat", sender+"@example.net/bot", id, body)
	wait()
	send(host, phone, "headline", "example.com", id, body)
}

// copyOf returns a Store with the content of old, which can be nil.
func copyOf(t *testing.T, old *push.MemoryStore) *push.MemoryStore {
	store := push.NewMemoryStore()
	if old == nil {
		return store
	}
	all, err := old.List(t.Context(), juliet)
	require.NoError(t, err)
	for _, r := range all {
		_, err := store.Enable(t.Context(), r, 0)
		require.NoError(t, err)
	}
	for kept, err := range old.Kept(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, store.Keep(t.Context(), kept.Account, kept.State))
	}
	return store
}

func get(t *testing.T, h http.Handler, path string) []byte {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	require.Equal(t, http.StatusOK, w.Code, w.Body.String())
	return w.Body.Bytes()
}

// play starts a server with a copy of the Store earlier. Juliet's phone gets a
// call and a code. Then its push service fails, the code comes again, and the
// server stops. play returns what has left the process, and the Store.
//
// Time is virtual and randomness is fixed, so two runs differ only by the code.
func play(t *testing.T, a *app, digits string, earlier *push.MemoryStore) (
	got places, store *push.MemoryStore) {
	cryptotest.SetGlobalRandom(t, 1)
	synctest.Test(t, func(t *testing.T) {
		if earlier != nil {
			time.Sleep(5 * time.Minute)
		}
		var log, recording double.Log
		recorder, err := trace.NewRecorder(trace.RecorderConfig{
			Create: func(string) (io.WriteCloser, error) { return &recording, nil },
		})
		require.NoError(t, err)
		history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
		metrics := pushprometheus.New(pushprometheus.Config{})
		store = copyOf(t, earlier)
		var vendors services
		host, engine, register := vendors.start(t, a, push.Config{
			Host: "example.com", Store: store, Logger: debugLogger(&log),
			Observer: push.Observers(recorder.Observer(), history.Observer(), metrics.Observer()),
		})
		time.Sleep(time.Minute)

		register()
		phone := sleepingPhone(t, host, a)
		call := time.Now().Format("c1504") // the Keeper knows an earlier call
		send(host, phone, "chat", sender+"@example.net/a", call,
			`<propose xmlns="urn:xmpp:jingle-message:0" id="`+call+`"/>`)
		time.Sleep(2 * time.Minute)
		sendCode(host, phone, "1", digits, synctest.Wait)
		time.Sleep(time.Minute)
		vendors.fail.Store(true)
		sendCode(host, phone, "2", digits, synctest.Wait)
		time.Sleep(time.Second / 4) // ownapp chooses the time of a retry at random

		got = places{inState: phone.State()}
		pages := inspector(t, engine, history)
		got[inDownload] = get(t, pages, "/trace?jid="+juliet)
		if digits == code { // once is enough, and it takes long
			got[inAddresses] = crawl(t, pages)
		}
		got[inMetrics] = scrape(t, engine, metrics)
		got[inErrors] = errorsOf(t, engine)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/4)
		defer cancel()
		got[inErrors] = fmt.Appendln(got[inErrors], host.Close(ctx))
		require.NoError(t, recorder.Close())
		synctest.Wait()
		for kept, err := range store.Kept(t.Context()) {
			require.NoError(t, err)
			got[inKeeper] = append(got[inKeeper], kept.State...)
		}
		got[inRequests] = []byte(vendors.requests.String())
		got[inErrors] = append(got[inErrors], vendors.errors.String()...)
		got[inLog] = []byte(log.String())
		got[inRecording] = []byte(recording.String())
		time.Sleep(2 * time.Hour) // until the timers of ownapp have ended
	})
	return got, store
}

func inspector(t *testing.T, engine *push.Engine, history *pushhttp.History) http.Handler {
	pages, err := pushhttp.New(pushhttp.Config{
		Engine: engine, History: history,
		Authorize: func(*http.Request) (string, bool) { return "operator", true },
	})
	require.NoError(t, err)
	return pages
}

// addressIn matches the links and the form fields that end up in an address.
var addressIn = regexp.MustCompile(`(?:href|action|<option value)="([^"]+)`)

// crawl searches the token in the inspector, follows all links, and returns each
// address that it has met.
func crawl(t *testing.T, pages http.Handler) (met []byte) {
	todo := []string{"./"}
	visit := func(r *http.Request) {
		w := httptest.NewRecorder()
		pages.ServeHTTP(w, r)
		todo = append(todo, w.Header().Values("Location")...)
		for _, m := range addressIn.FindAllStringSubmatch(w.Body.String(), -1) {
			todo = append(todo, html.UnescapeString(m[1]))
		}
	}
	for _, form := range []string{"/find", "/waiting", "/devices", "/accounts", "/services"} {
		r := httptest.NewRequest(http.MethodPost, form, strings.NewReader("q="+deviceToken))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		visit(r)
	}
	seen := make(map[string]bool)
	for i := 0; i < len(todo); i++ {
		address := todo[i]
		if seen[address] {
			continue
		}
		seen[address] = true
		met = fmt.Appendln(met, address)
		if page, _, _ := strings.Cut(address, "#"); !strings.Contains(page, " ") {
			visit(httptest.NewRequest(http.MethodGet, "/"+page, nil))
		}
	}
	require.Contains(t, string(met), "story?")
	return met
}

func scrape(t *testing.T, engine *push.Engine, metrics *pushprometheus.Metrics) []byte {
	metrics.Watch(engine)
	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics)
	return get(t, promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), "/")
}

// errorsOf returns the errors for two faulty events with planted values.
func errorsOf(t *testing.T, engine *push.Engine) (text []byte) {
	key := push.Key{Service: "nurse@example.com", Node: deviceToken}
	options := []push.Field{{Var: "secret", Values: []string{secret}}}
	for _, ev := range []push.Event{
		push.PushEnable{Session: push.SessionID{Account: juliet}, Key: key, Options: options},
		push.Offline{Stanza: push.Stanza{From: sender + "@example.net", Body: textWith(code)}},
	} {
		_, err := engine.Handle(t.Context(), ev)
		require.Error(t, err)
		text = fmt.Appendln(text, err)
	}
	corrupt := &sqlstore.CorruptError{Account: juliet, Key: key, Err: sqlstore.ErrKey}
	return fmt.Appendln(text, corrupt)
}
