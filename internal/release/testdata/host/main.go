// A host of ef830c8 that uses every package, as an outsider's program would. It
// may only use the API of that commit, because such programs must keep working.
// It prints what others rely on besides the API: names of metrics and their
// labels, the inspector's routes and fields. .ci/hosts runs it, and looks for
// each line that it printed then.
//
// The names depend on what has happened. So the program waits for the results
// of each event before it raises the next one.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/mellium"
	pushotel "github.com/xmpp-push/push/metrics/otel"
	pushprometheus "github.com/xmpp-push/push/metrics/prometheus"
	"github.com/xmpp-push/push/pushhttp"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
	"github.com/xmpp-push/push/store/sql/sqlite"
	"github.com/xmpp-push/push/trace"
	"github.com/xmpp-push/push/wishes"
)

const juliet = "juliet@example.com"

// publishes is how many notifications were sent.
var publishes atomic.Int32

// inCluster is set when the node takes its turn.
var inCluster atomic.Bool

// abilities is what a host may have besides.
type abilities struct{ advised atomic.Int32 }

func (a *abilities) ResumeTimeout(push.SessionID, time.Duration, push.Reason) { a.advised.Add(1) }
func (*abilities) Unread(context.Context, string) (int, error)                { return 7, nil }
func (*abilities) PendingSubscriptions(context.Context, string) (int, error)  { return 1, nil }
func (*abilities) Contact(context.Context, string, string) (bool, error)      { return true, nil }
func (*abilities) Elsewhere(context.Context, string) ([]push.Key, error)      { return nil, nil }
func (*abilities) VetoPublish(context.Context, *push.Notification) string     { return "" }
func (*abilities) VetoStanza(_ *push.Registration, st push.Stanza) string {
	if st.ID == "vetoed" {
		return "the host does not want it"
	}
	return ""
}
func (*abilities) Chat(context.Context, string, string) (push.ChatInfo, error) {
	return push.ChatInfo{Nick: "Juliet", Settings: []wishes.ChatSetting{{Notify: wishes.NotifyAlways}}}, nil
}

func main() {
	ctx := context.Background()
	dir := must(os.MkdirTemp("", "host"))
	defer os.RemoveAll(dir)

	store := must(sqlstore.Open(ctx, must(sqlite.Open(filepath.Join(dir, "push.db"))), sqlstore.SQLite, &sqlstore.Options{Owner: "host"}))
	if db, err := postgres.Open("postgres://nobody@127.0.0.1:1/none"); err == nil {
		db.Close() // it is there to be linked
	}
	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
	prom := pushprometheus.New(pushprometheus.Config{Services: []string{"push.example.net"}})
	reader := sdkmetric.NewManualReader()
	otel := must(pushotel.New(pushotel.Config{Meter: sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)).Meter("host")}))
	recorder := must(trace.NewRecorder(trace.RecorderConfig{Dir: filepath.Join(dir, "recording")}))

	a := new(abilities)
	router := &push.Router{Host: "example.com"}
	router.Send = func(_ context.Context, to string, iq []byte) error {
		_, id, _ := strings.Cut(string(iq), ` id="`)
		id, _, _ = strings.Cut(id, `"`)
		reply := `<iq type="result" from="` + to + `" to="example.com" id="` + id + `"/>`
		// A device that is gone stays gone, also for the try after its login.
		if publishes.Add(1) > 2 && !inCluster.Load() {
			reply = `<iq type="error" from="` + to + `" to="example.com" id="` + id + `"><error type="cancel"><item-not-found xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`
		}
		go router.HandleReply([]byte(reply))
		return nil
	}
	engine := must(push.New(push.Config{
		Host: "example.com", Publisher: router, Store: store, Policy: push.Policy{Delay: -1, MinInterval: -1, IncludeSender: true},
		Resumption: a, Unread: a, Subscriptions: a, Contacts: a, Chats: a, Liveness: a, Veto: a,
		Observer: push.Observers(history.Observer(), prom.Observer(), otel.Observer(), recorder.Observer()),
	}))

	srv := must(embedded.Start(embedded.Config{}))
	node := must(jetstream.Join(ctx, jetstream.Config{Conn: srv.Conn(), Node: "n1", Partitions: 2, Wait: true, Push: push.Config{Host: "example.com", Publisher: router}}))

	prom.Watch(engine)
	prom.WatchRegistrations(store)
	prom.WatchRecorder(recorder)
	prom.WatchHistory(history)
	prom.WatchCluster(node)
	otel.Watch(engine)
	otel.WatchRegistrations(store)
	otel.WatchRecorder(recorder)
	otel.WatchHistory(history)
	otel.WatchCluster(node)
	registry := prometheus.NewRegistry()
	registry.MustRegister(prom)

	// mellium's mux takes the handlers.
	mux.New("", mellium.HandleRequests(mellium.RequestHandler{Engine: engine, Session: func(stanza.IQ) (push.SessionID, bool) { return push.SessionID{}, false }}),
		mellium.HandleAffiliations(mellium.AffiliationHandler{Engine: engine}))

	live(ctx, engine)
	await("a device is disabled in the store", func() bool { return must(store.Count(ctx)).Disabled > 0 })
	inCluster.Store(true)
	live(ctx, node)
	if a.advised.Load() == 0 {
		panic("no advice on a resumption")
	}

	var lines []string
	say := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	await("the history has a message", func() bool { return len(history.Explain("m2")) > 0 })
	await("the registrations are counted", func() bool {
		for _, f := range must(registry.Gather()) {
			if f.GetName() == "push_registrations" {
				return true
			}
		}
		return false
	})
	for _, f := range must(registry.Gather()) {
		labels := ""
		for _, l := range f.GetMetric()[0].GetLabel() {
			labels += " " + l.GetName()
		}
		say("prometheus %s %s%s", f.GetName(), f.GetType(), labels)
	}
	var rm metricdata.ResourceMetrics
	check(reader.Collect(ctx, &rm))
	for _, scope := range rm.ScopeMetrics {
		for _, m := range scope.Metrics {
			say("otel %s %s", m.Name, m.Unit)
			for _, name := range attributes(m.Data) {
				say("otel %s with %s", m.Name, name)
			}
		}
	}

	pages := must(pushhttp.New(pushhttp.Config{Engine: engine, History: history, Cluster: node, Authorize: func(*http.Request) (string, bool) { return "operator", true }}))
	for _, route := range []string{"", "find?q=" + juliet, "account?jid=" + juliet, "story?stanza=m2&jid=" + juliet, "session?jid=" + juliet + "&id=s1", "service?name=push.example.net", "services", "accounts", "devices", "cluster",
		"trace?jid=" + juliet, "style.css", "script.js", "icon.svg"} {
		r := httptest.NewRequest("GET", "/admin/"+route, nil)
		r.Header.Set("Accept", "application/json")
		w := httptest.NewRecorder()
		pages.ServeHTTP(w, r)
		name, _, _ := strings.Cut(route, "?")
		say("route /%s %d", name, w.Code)
		var v any
		if json.Unmarshal(w.Body.Bytes(), &v) == nil {
			fields(v, func(path string) { say("json /%s %s", name, path) })
		}
	}

	check(node.Close(ctx))
	srv.Close()
	check(engine.Close(ctx))
	check(recorder.Close())
	files := must(filepath.Glob(filepath.Join(dir, "recording", "*.jsonl")))
	recorded := must(os.Open(files[0]))
	replay := trace.NewReplay(func(l *trace.Line) { say("replay %s %s", l.Kind, l.Type) })
	if err := replay.Run(trace.NewReader(recorded)); err != io.EOF {
		panic(err)
	}
	if n := replay.Differences(); n > 0 {
		panic(fmt.Sprint(n, " differences in the replay"))
	}
	slices.Sort(lines)
	for _, l := range slices.Compact(lines) {
		fmt.Println(l)
	}
}

// await waits until done returns true, and ends the program if it never does.
func await(what string, done func() bool) {
	for end := time.Now().Add(5 * time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			panic("waited in vain until " + what)
		}
	}
}

// handler is an Engine or a Node.
type handler interface {
	push.EventHandler
	Inspect(context.Context, string) (push.AccountStatus, error)
}

// live has every event happen.
func live(ctx context.Context, h handler) {
	isBusy := func(r push.RegistrationStatus) bool {
		return r.InFlight || r.Waiting > 0 && time.Until(r.NextTry) < time.Second/10
	}
	do := func(ev push.Event) push.Decision {
		d := must(h.Handle(ctx, ev))
		await("the notifications of "+ev.Name()+" are answered", func() bool {
			return !slices.ContainsFunc(must(h.Inspect(ctx, juliet)).Registrations, isBusy)
		})
		return d
	}
	message := func(id, from string) push.Stanza {
		return must(push.ParseStanza(id, []byte(`<message from="`+from+`" to="`+juliet+`" id="c-`+id+`" type="chat"><body>Art thou not Romeo?</body></message>`)))
	}
	phone, laptop, old := push.SessionID{Account: juliet, ID: "s1"}, push.SessionID{Account: juliet, ID: "s2"}, push.SessionID{Account: juliet, ID: "s0"}
	do(push.SessionRestored{Session: old, JID: juliet + "/tablet", Hibernated: true})
	do(push.SessionOpen{Session: phone, JID: juliet + "/phone", Client: "c1"})
	req := must(push.ParseRequest(phone, []byte(`<iq type="set" id="e1"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n1"/></iq>`)))
	if reply := string(req.Answer(ctx, h).AppendXML(nil)); !strings.Contains(reply, `type="result"`) {
		panic(reply)
	}
	do(push.PushEnable{Session: old, Key: push.Key{Service: "push.example.net", Node: "n0"}, Options: []push.Field{{Var: "secret", Values: []string{"s"}}}, Wishes: &wishes.Wishes{Priority: true, Name: "tablet"}})
	do(push.SessionOpen{Session: laptop, JID: juliet + "/laptop"})
	do(push.SessionPresence{Session: laptop, Away: true})
	do(push.AckDelayed{Session: phone, Stanzas: []push.Stanza{message("m1", "romeo@example.net/orchard")}})
	do(push.HibernationStart{Session: phone})
	before := publishes.Load()
	if d := do(push.StanzaQueued{Session: phone, Stanza: message("m2", "romeo@example.net/orchard")}); !slices.ContainsFunc(d.Verdicts, func(v push.Verdict) bool { return v.Notify }) {
		panic(fmt.Sprintf("not notified: %+v", d))
	}
	await("a message is published", func() bool { return publishes.Load() > before })
	do(push.ArchiveAdded{Account: juliet, Stanza: message("m3", "nurse@example.com")})
	do(push.Offline{Account: juliet, Stanza: message("vetoed", "paris@example.net")})
	do(push.Groupchat{Account: juliet, Stanza: must(push.ParseStanza("g1", []byte(`<message from="ball@rooms.example.com/Tybalt" to="`+juliet+`" type="groupchat"><body>Juliet: hi</body></message>`)))})
	do(push.ChatChanged{Account: juliet, Chat: "ball@rooms.example.com"})
	do(push.Displayed{Account: juliet, Chat: "romeo@example.net"})
	do(push.HibernationEnd{Session: phone})
	do(push.Acknowledged{Session: phone, IDs: []string{"m2"}})
	do(push.SessionActive{Session: phone})
	do(push.Ping{Account: juliet})
	do(push.AffiliationNone{Account: juliet, Key: push.Key{Service: "push.example.net", Node: "n0"}})
	do(push.PushDisable{Session: laptop, Key: push.Key{Service: "push.example.org"}})
	do(push.SessionClose{Session: laptop})
	do(push.SessionOpen{Session: push.SessionID{Account: "gone@example.com", ID: "s9"}, JID: "gone@example.com/x"})
	do(push.AccountRemoved{Account: "gone@example.com"})
}

// attributes are the names of those of a metric.
func attributes(data metricdata.Aggregation) (names []string) {
	var sets []attribute.Set
	switch d := data.(type) {
	case metricdata.Sum[int64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	case metricdata.Gauge[int64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	case metricdata.Histogram[float64]:
		for _, p := range d.DataPoints {
			sets = append(sets, p.Attributes)
		}
	}
	for _, set := range sets {
		for _, kv := range set.ToSlice() {
			names = append(names, string(kv.Key))
		}
	}
	return names
}

// fields tells the paths of what JSON has.
func fields(v any, tell func(path string)) {
	switch v := v.(type) {
	case map[string]any:
		for k, of := range v {
			tell(k)
			fields(of, func(path string) { tell(k + "." + path) })
		}
	case []any:
		for _, of := range v {
			fields(of, tell)
		}
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
