// Command server is a small XMPP server with push notifications. It is the
// quick start of package push, and an example of how to use the package in a
// server.
//
//	go run ./examples/server -demo            the demo, in ten seconds
//	go run ./examples/server -demo -nodes 3   several servers in a cluster, one of which is killed
//	go run ./examples/server                  accounts juliet and romeo, for real clients
//	go run ./examples/server -load            its speed, compared with a real Prosody
//
// The server is for reading and experiments, not for production. It connects to
// other servers only for push notifications. The files:
//
//   - push.go: the connection between the server and package pushhost
//   - link.go: push services on other domains, with package pushlink
//   - account.go, sm.go: sessions, and how they end, hibernate and are resumed
//   - route.go, address.go, archive.go, offline.go: delivery of messages
//   - successor.go: messages for a client that has died and logs in again
//   - backlog.go, quota.go, forged.go: what protects users from each other
//   - storage.go, owners.go: data that survives a restart, and whose it is
//   - server.go, stream.go, tls.go, login.go, sasl.go, bind2.go, websocket.go,
//     component.go, strangers.go: connections of clients and components
//   - webpush.go and webpage/: Web Push for browsers, and a client for it
//   - iq.go, presence.go, pep.go, events.go, upload.go: other features that
//     clients need
//   - cluster.go, nodes.go: several servers in a cluster
//   - demo.go, timeline.go, load.go: the flags -demo and -load
//   - try.go: what readers need to log in after the demo
//
// stories_test.go runs the same scenarios with this server and with a real
// Prosody, and compares the publishes.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/metrics"
	pushprometheus "github.com/xmpp-push/push/metrics/prometheus"
	"github.com/xmpp-push/push/pushhttp"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
	"github.com/xmpp-push/push/store/sql/sqlite"
	"github.com/xmpp-push/push/trace"
	"mellium.im/xmpp/jid"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// users contains the names and passwords given on the command line.
type users = [][2]string

// cutPassword parses the value of the flag -user.
func cutPassword(s string) ([2]string, error) {
	name, password, _ := strings.Cut(s, ":")
	if name == "" || password == "" {
		return [2]string{}, errors.New("want NAME:PASSWORD")
	}
	return [2]string{name, password}, nil
}

// options contains the values of the flags.
type options struct {
	Config
	c2s, component    string
	certificate, key  string
	websocket, upload string
	checks            []string // push services to test at the start
	webpush           bool
	database          string
	record, inspect   string
	history           *pushhttp.History
	metrics           *pushprometheus.Metrics
	recorder          *trace.Recorder
	timeline          *timeline // set with -demo
	verbose           bool
	users             users
	demo, once        bool
	// movable contains the addresses whose ports were not chosen with a flag.
	movable                   []*string
	load                      bool
	loadClients, loadMessages int
	loadRate, loadSeconds     int
	loadOnly                  string
	nodes                     int
	routes                    string
	quiet                     bool
}

// policyEnv is the prefix of the environment variables that set the policy.
const policyEnv = "PUSH_POLICY_"

// appendTo returns the function for a flag that can be repeated.
func appendTo[T any](list *[]T, parse func(string) (T, error)) func(string) error {
	return func(s string) error {
		v, err := parse(s)
		*list = append(*list, v)
		return err
	}
}

// verbatim is the parser for a flag that takes any text.
func verbatim(s string) (string, error) { return s, nil }

func parse(args []string, stderr io.Writer) (*options, error) {
	o := &options{Config: Config{ServiceSecrets: make(map[string]string)}}
	if err := o.Policy.SetEnv(policyEnv, os.Environ()); err != nil {
		return nil, err
	}
	f := flag.NewFlagSet("server", flag.ContinueOnError)
	f.SetOutput(stderr)
	f.StringVar(&o.Domain, "domain", "localhost", "the server's domain")
	f.StringVar(&o.c2s, "c2s", "127.0.0.1:5222", "the address for clients; port 0 means any free port")
	f.StringVar(
		&o.websocket, "websocket", "",
		"accept clients with WebSocket (RFC 7395) too, at ws://`ADDR`/xmpp-websocket",
	)
	f.StringVar(&o.upload, "upload", "", "let clients share files (XEP-0363), with HTTPS at `ADDR` (with -demo, 127.0.0.1:5281)")
	f.BoolVar(
		&o.webpush, "webpush", false,
		"notify browsers too (Web Push), and serve an example client at http://ADDR/ of -websocket (default 127.0.0.1:5280)",
	)
	f.StringVar(
		&o.WebPush.Contact, "webpush-contact", "",
		"with -webpush: the mailto: or https: `ADDRESS` at which push services can reach the operator",
	)
	f.StringVar(
		&o.WebPush.KeyFile, "webpush-key", "",
		"with -webpush: the `FILE` with the server's key, created if necessary; the same on all servers of a cluster (default in -data)",
	)
	f.Func("webpush-service", "with -webpush: a `HOST` that clients can use as their push service; others are then refused; can be repeated",
		appendTo(&o.WebPush.Config.Services, verbatim))
	f.Func("webpush-network", "with -webpush: a private `NETWORK` that has a push service, such as 192.168.1.0/24; can be repeated",
		appendTo(&o.WebPush.Config.Networks, netip.ParsePrefix))
	f.Func("webpush-proxy", "with -webpush: the `URL` of an HTTP proxy for connections to push services, such as http://proxy.example.com:3128", func(s string) (err error) {
		o.WebPush.Config.Proxy, err = url.Parse(s)
		return err
	})
	f.StringVar(
		&o.component, "component", "127.0.0.1:5347",
		"the address for components (XEP-0114), such as push services",
	)
	f.StringVar(
		&o.ComponentSecret, "component-secret", "",
		"the password for components; if empty, the server creates and prints one",
	)
	f.Func("service", "a component with its own password, as `DOMAIN:PASSWORD`; no other component can use this domain; can be repeated", func(s string) error {
		name, password, _ := strings.Cut(s, ":")
		domain, err := jid.New("", name, "")
		if err != nil || password == "" {
			return errors.New("want DOMAIN:PASSWORD")
		}
		o.ServiceSecrets[domain.String()] = password
		return nil
	})
	f.StringVar(
		&o.certificate, "certificate", "",
		"the `FILE` with the certificate, its chain and its key, read again when it changes; without -key and -s2s, a missing file is created (default in -data)",
	)
	f.StringVar(&o.key, "key", "", "the `FILE` with the key of -certificate, if that is a separate file")
	f.StringVar(&o.S2S, "s2s", "", "reach push services on other domains, whose servers connect back to `ADDR`, such as :5269; needs -certificate")
	f.Func("s2s-network", "with -s2s: a private `NETWORK` that has a push service, such as 192.168.1.0/24; can be repeated",
		appendTo(&o.Link.Networks, netip.ParsePrefix))
	f.Func("s2s-service", "with -s2s: the `DOMAIN` of an allowed push service; others are then refused; can be repeated",
		appendTo(&o.Link.Services, verbatim))
	f.Func("s2s-check", "after the start, test the way to the push service `DOMAIN` and back; can be repeated",
		appendTo(&o.checks, verbatim))
	f.Func(
		"user",
		"an account, as `NAME:PASSWORD`; can be repeated; a name that was missing at a start and returns with another password loses its data (default juliet and romeo)",
		appendTo(&o.users, cutPassword),
	)
	f.StringVar(
		&o.Data, "data", "",
		"a `FOLDER` for data that must survive a restart: messages, contacts, sessions and push registrations",
	)
	f.StringVar(
		&o.database, "database", "",
		"keep the push registrations in this PostgreSQL database, as `postgres://USER@HOST/NAME`",
	)
	f.StringVar(
		&o.record, "record", "",
		"record the push engine's events in this `FILE`, for cmd/pushreplay; an existing file is renamed",
	)
	f.StringVar(
		&o.inspect, "inspect", "",
		"an address on this machine for pages that show why a phone did not ring, and for /metrics (with -demo, 127.0.0.1:5288)",
	)
	f.DurationVar(
		&o.AckDelay, "ack-delay", 30*time.Second,
		"how long a client can take to acknowledge a stanza before its device is notified",
	)
	f.DurationVar(
		&o.ResumeTimeout, "resume-timeout", 10*time.Minute, "how long a session can be resumed",
	)
	f.Func(
		"policy", "a setting of the push policy, as `NAME=VALUE`, such as min-interval=30s; can be repeated; "+
			"overrides the variable "+policyEnv+"NAME; docs/operators.md lists the settings", o.Policy.Set,
	)
	for _, name := range []string{"max-resume", "max-errors", "min-interval"} {
		f.Func(name, "short for -policy "+name+"=`VALUE`, except that 0 means the default", func(value string) error {
			if d, err := time.ParseDuration(value); err == nil && d == 0 {
				value = "default"
			}
			return o.Policy.Set(name + "=" + value)
		})
	}
	f.IntVar(
		&o.StrangersPerAddress, "strangers", 0,
		"how many connections from one address can log in at the same time, except from this machine (default 100; negative: any number)",
	)
	f.BoolVar(
		&o.demo, "demo", false,
		"show how push works, with scripted clients and a push service, on free ports; then keep running",
	)
	f.BoolVar(
		&o.once, "once", false,
		"exit after -demo or -s2s-check, with code 1 if that failed",
	)
	f.BoolVar(
		&o.load, "load", false,
		"measure the speed, CPU and memory of this server, and of Prosody and ejabberd if they are installed, and exit",
	)
	f.IntVar(&o.loadClients, "load-clients", 500, "with -load: the number of clients")
	f.IntVar(
		&o.loadMessages, "load-messages", 5000, "with -load: the number of messages to offline clients",
	)
	f.IntVar(&o.loadRate, "load-rate", 100, "with -load: messages per second in the phase with a fixed rate")
	f.IntVar(&o.loadSeconds, "load-seconds", 20, "with -load: the length of that phase in seconds")
	f.StringVar(
		&o.loadOnly, "load-only", "",
		"with -load: measure only servers whose name contains this text, such as ours, Prosody or SQLite",
	)
	f.IntVar(
		&o.nodes, "nodes", 1,
		"with -demo: the number of servers, each in its own process; with 2 or more, the demo shows a cluster, and exits",
	)
	f.StringVar(&o.Cluster.Node, "node", "", "the `NAME` of this server in a cluster")
	f.StringVar(&o.Cluster.Listen, "cluster", "", "with -node: the address for the other servers")
	f.StringVar(
		&o.routes, "routes", "",
		"with -node: the addresses of all other servers, as `HOST:PORT,…`",
	)
	f.StringVar(
		&o.Cluster.Secret, "cluster-secret", "", "with -node: the password that all servers share; with -s2s it also signs dialback keys, so use a long random one",
	)
	f.DurationVar(
		&o.Cluster.Lease, "cluster-lease", 0,
		"with -node: how long a server can be silent before it counts as failed (default 4s)",
	)
	f.BoolVar(&o.quiet, "quiet", false, "log only errors")
	f.BoolVar(&o.verbose, "v", false, "log more, and let -demo show each event and decision")
	if err := f.Parse(args); err != nil {
		return nil, err
	}
	given := map[string]bool{}
	f.Visit(func(f *flag.Flag) { given[f.Name] = true })
	for name := range given {
		other, _, _ := strings.Cut(strings.TrimPrefix(f.Lookup(name).Usage, "with -"), ":")
		if f.Lookup(other) != nil && !given[other] {
			fmt.Fprintf(stderr, "server: -%s has no effect without -%s\n", name, other)
		}
	}
	if o.demo {
		o.inspect, o.upload = cmp.Or(o.inspect, "127.0.0.1:5288"), cmp.Or(o.upload, "127.0.0.1:5281")
		for name, addr := range map[string]*string{
			"c2s": &o.c2s, "component": &o.component, "inspect": &o.inspect, "upload": &o.upload,
		} {
			if !given[name] {
				o.movable = append(o.movable, addr)
			}
		}
	}
	if o.webpush {
		o.websocket = cmp.Or(o.websocket, "127.0.0.1:5280")
		o.WebPush.Contact = cmp.Or(o.WebPush.Contact, "mailto:postmaster@"+o.Domain)
	} else {
		o.WebPush = WebPush{}
	}
	if o.routes != "" {
		o.Cluster.Routes = strings.Split(o.routes, ",")
	}
	if f.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	}
	switch {
	case o.checks != nil && o.S2S == "":
		return nil, errors.New("-s2s-check needs -s2s")
	case o.key+o.S2S != "" && o.certificate == "":
		return nil, errors.New("-key and -s2s need -certificate")
	case o.key != "":
		o.Certificate = []string{o.certificate, o.key}
	case o.S2S != "":
		o.Certificate = []string{o.certificate}
	}
	if o.load && (o.loadClients < 1 || min(o.loadMessages, o.loadRate, o.loadSeconds) < 0) {
		return nil, errors.New("-load-clients must be at least 1, and -load-messages, -load-rate and -load-seconds not negative")
	}
	if o.ComponentSecret == "" {
		o.ComponentSecret = rand.Text()[:12]
	}
	if len(o.users) == 0 {
		password := rand.Text()[:8]
		if at, _ := netip.ParseAddrPort(o.c2s); o.demo && at.Addr().IsLoopback() {
			password = "demo" // easy to type, and the same after a restart
		}
		o.users, o.DefaultAccounts = users{{"juliet", password}, {"romeo", password}}, true
	}
	return o, nil
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	o, err := parse(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(stderr, "server:", err)
		return 2
	}
	level := slog.LevelInfo
	if o.demo {
		level = slog.LevelWarn // the timeline shows all other records
	}
	if o.verbose {
		level = slog.LevelDebug
	}
	if o.quiet {
		level = slog.LevelError
	}
	o.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))
	if o.load {
		if err := load(ctx, stdout, o); err != nil {
			fmt.Fprintln(stderr, "server:", err)
			return 1
		}
		return 0
	}
	if o.demo && o.nodes > 1 {
		if err := nodesDemo(ctx, stdout, o.nodes); err != nil {
			fmt.Fprintln(stderr, "server: the demo failed:", err)
			return 1
		}
		return 0
	}
	if o.inspect != "" {
		o.history = pushhttp.NewHistory(pushhttp.HistoryConfig{})
	}
	if o.demo {
		o.timeline = newTimeline(stdout)
		o.timeline.brief = !o.verbose
		err := runDemo(ctx, o.timeline, o.history.Observer())
		if ctx.Err() != nil {
			return 1 // interrupted
		}
		code := 0
		if err != nil {
			fmt.Fprintln(stderr, "server: the demo failed:", err)
			code = 1
		}
		if o.once {
			return code
		}
		for _, addr := range o.movable {
			*addr = freeAddress(*addr)
		}
		o.Observer = o.timeline.observer()
	}
	if err := serve(ctx, o, stdout); err != nil {
		fmt.Fprintln(stderr, "server:", err)
		return 1
	}
	return 0
}

// record starts a recording of the push Engine. It does not contain the text of
// messages and the secrets of push services. If the file already exists, record
// renames it.
func record(o *options) (*trace.Recorder, error) {
	if st, err := os.Stat(o.record); err == nil && st.Mode().IsRegular() && st.Size() > 0 {
		if err := os.Rename(o.record, o.record+
			st.ModTime().UTC().Format(".20060102T150405.000")); err != nil {
			return nil, err
		}
	}
	file, err := os.OpenFile(o.record, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	recorder, err := trace.NewRecorder(trace.RecorderConfig{
		MaxBytes: math.MaxInt64,
		Logger:   o.Logger,
		Create: func(string) (io.WriteCloser, error) {
			if f := file; f != nil {
				file = nil
				return f, nil
			}
			return os.OpenFile(o.record, os.O_WRONLY|os.O_APPEND, 0o600) // reopen the file after the disk was full
		},
	})
	if err != nil {
		return nil, err
	}
	o.Observer = push.Observers(o.Observer, recorder.Observer())
	return recorder, nil
}

// inspect serves the pages of package pushhttp and metrics. The pages show who
// talks to whom, so they can only be opened on this machine.
func inspect(s *Server, o *options) (*http.Server, error) {
	cfg := pushhttp.Config{
		Engine: s.push.engine, History: o.history, LoopbackDevelopment: true, Logger: o.Logger,
	}
	o.metrics.Watch(s.push.engine)
	o.metrics.WatchHistory(o.history)
	if r, ok := o.Store.(metrics.Registrations); ok {
		o.metrics.WatchRegistrations(r)
	}
	if o.recorder != nil {
		o.metrics.WatchRecorder(o.recorder)
	}
	if s.cluster != nil {
		cfg.Cluster = s.cluster.node
		o.metrics.WatchCluster(s.cluster.node)
	}
	pages, err := pushhttp.New(cfg)
	if err != nil {
		return nil, err
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		o.metrics, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	mux := http.NewServeMux()
	mux.Handle("/", pages)
	exposition := promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		if !pushhttp.FromLoopback(r) {
			http.Error(w, "only for programs on this machine", http.StatusForbidden)
			return
		}
		exposition.ServeHTTP(w, r)
	})
	l, err := net.Listen("tcp", o.inspect)
	if err != nil {
		return nil, err
	}
	h := &http.Server{Addr: l.Addr().String(), Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go h.Serve(l)
	return h, nil
}

// openStore opens the database for the push registrations: PostgreSQL with the
// flag -database, and otherwise SQLite in the data folder.
func openStore(ctx context.Context, o *options) (*sql.DB, error) {
	dialect := sqlstore.Postgres
	open := func() (*sql.DB, error) { return postgres.Open(o.database) }
	if o.database == "" {
		if err := os.MkdirAll(o.Data, 0o700); err != nil {
			return nil, err
		}
		dialect = sqlstore.SQLite
		open = func() (*sql.DB, error) { return sqlite.Open(filepath.Join(o.Data, "push.db")) }
	}
	db, err := open()
	if err != nil {
		return nil, err
	}
	store, err := sqlstore.Open(ctx, db, dialect, nil)
	if err != nil {
		db.Close()
		if dialect == sqlstore.SQLite {
			err = fmt.Errorf("%s: %w", filepath.Join(o.Data, "push.db"), err)
		}
		return nil, err
	}
	o.Store = store
	return db, nil
}

// listen notifies the Engine when another program, such as the command
// pushstore, changes the database. It returns when ctx is done.
func listen(ctx context.Context, o *options, store *sqlstore.Store, e *push.Engine) {
	problem := func(err error) { o.Logger.Warn("changes of the database are not heard of at present", "err", err) }
	changed := func(ctx context.Context, account string) {
		refresh := e.RefreshAll
		if account != "" {
			refresh = func(ctx context.Context) error { return e.Refresh(ctx, account) }
		}
		if err := refresh(ctx); err != nil && ctx.Err() == nil {
			problem(err)
		}
	}
	if o.database != "" {
		_ = (&postgres.Listener{
			URL: o.database, Store: store, Changed: changed, Problem: problem,
		}).Run(ctx)
	} else {
		_ = (&sqlite.Listener{Store: store, Changed: changed, Problem: problem}).Run(ctx)
	}
}

// serve runs the server until ctx is done.
func serve(ctx context.Context, o *options, stdout io.Writer) error {
	if o.record != "" {
		recorder, err := record(o)
		if err != nil {
			return err
		}
		o.recorder = recorder
		defer func() {
			if err := recorder.Close(); err != nil {
				o.Logger.Error("recording failed", "file", o.record, "err", err)
			}
		}()
	}
	if o.Data != "" || o.database != "" {
		db, err := openStore(ctx, o)
		if err != nil {
			return err
		}
		defer db.Close()
	}
	if o.history != nil {
		if o.Store == nil {
			o.Store = push.NewMemoryStore() // the Engine's default, but here the metrics can count its registrations
		}
		o.metrics = pushprometheus.New(pushprometheus.Config{})
		o.Observer = push.Observers(o.Observer, o.history.Observer(), o.metrics.Observer())
	}
	// Without a folder, the database takes memory too. A flood then stays
	// within 200 MB only if the heap has less room to grow.
	if o.Data == "" && os.Getenv("GOGC") == "" {
		defer debug.SetGCPercent(debug.SetGCPercent(50))
	} else {
		// The collector counts this untouched memory as live, so it runs less
		// often while the heap is small. A higher GOGC would multiply a large
		// heap too.
		defer runtime.KeepAlive(make([]byte, 16<<20))
	}
	s, err := NewServer(o.Config)
	if err != nil {
		return err
	}
	for _, u := range o.users {
		if err := s.AddAccount(u[0], u[1]); err != nil {
			return err
		}
	}
	if err := useTLS(s, o); err != nil {
		return err
	}
	if err := s.restore(); err != nil {
		return fmt.Errorf("%s: %w", filepath.Join(o.Data, "server.db"), err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			o.Logger.Warn("closed", "err", err)
		}
	}()
	engine, alone := s.push.engine.(*push.Engine) // a cluster stores its registrations itself
	if store, ok := o.Store.(*sqlstore.Store); ok && alone {
		listening, leave := context.WithCancel(ctx)
		var listener sync.WaitGroup
		listener.Go(func() { listen(listening, o, store, engine) })
		defer listener.Wait()
		defer leave()
	}
	if o.upload != "" {
		if err := s.ListenUploads(o.upload); err != nil {
			return err
		}
	}
	clients, err := s.ListenClients(o.c2s)
	if err != nil {
		return err
	}
	components, err := s.ListenComponents(o.component)
	if err != nil {
		return err
	}
	if o.websocket != "" {
		at, err := s.ListenWebSocket(o.websocket)
		if err != nil {
			return err
		}
		fmt.Fprintf(
			stdout,
			"websocket   ws://%s/xmpp-websocket   from this machine only; a proxy with TLS makes it reachable\n",
			at,
		)
		if o.webpush {
			fmt.Fprintf(
				stdout, "page        http://%s/   a client that is notified after you close it\n", at,
			)
		}
	}
	if o.demo {
		phones, err := givePhones(s, o, components)
		if err != nil {
			return err
		}
		defer phones.Close()
		phones.Answer(o.timeline.ring)
	}
	if o.inspect != "" {
		pages, err := inspect(s, o)
		if err != nil {
			return err
		}
		defer pages.Close()
		fmt.Fprintf(
			stdout,
			"inspector   http://%s/   why a phone did not ring: look up juliet@%s (on this machine); /metrics for Prometheus\n",
			pages.Addr, s.domain,
		)
	}
	fmt.Fprintf(stdout, "domain      %s\n", s.domain)
	fmt.Fprintf(stdout, "clients     %s   STARTTLS with %s; without TLS from this machine only\n",
		clients, s.certificate)
	if s.link != nil {
		fmt.Fprintf(stdout, "s2s         %s   port 5269 of the domain, or its SRV record _xmpp-server, must lead here\n",
			s.linkListener.Addr())
	}
	fmt.Fprintf(stdout, "components  %s   secret %s\n", components, o.ComponentSecret)
	for _, u := range o.users {
		if o.DefaultAccounts {
			fmt.Fprintf(stdout, "account     %s@%s   password %s\n", u[0], s.domain, u[1])
		} else {
			fmt.Fprintf(stdout, "account     %s@%s\n", u[0], s.domain)
		}
	}
	if o.demo {
		invite(stdout, s, o, clients)
	}
	if err := s.checkLink(ctx, stdout, o.checks); o.once && o.checks != nil {
		return err
	}
	<-ctx.Done()
	return nil
}
