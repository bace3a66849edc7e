package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/examples/server/internal/peer"
)

// load compares this server with a real Prosody with mod_cloud_notify and a
// real ejabberd with mod_push. It starts one server after the other, each in
// its own process, and runs the same script with it. load measures the rate of
// publishes, the time from sending a message to its publish, the processor time
// and the memory. It measures once at the maximum rate, and once at a much
// lower rate. This server and Prosody are also measured with storage that
// survives a crash.
func load(ctx context.Context, w io.Writer, o *options) error {
	l := &loadScript{clients: o.loadClients, messages: o.loadMessages, rate: o.loadRate, seconds: o.loadSeconds, w: w}
	fmt.Fprintf(w, loadLegend, l.clients, loadInFlight, l.messages, l.rate, l.seconds)
	fmt.Fprintf(w, "%-28s %-10s %8s %9s %9s %9s %9s %9s %9s %8s\n", "server", "phase", "messages",
		"publishes", "a second", "p50", "p99", "CPU", "load", "memory")
	for i, name := range []string{"ours, in memory", "ours, SQLite", "ours, SQLite and PostgreSQL"} {
		if !strings.Contains(name, o.loadOnly) || i == 2 && o.database == "" {
			continue
		}
		dir, err := os.MkdirTemp("", "load")
		if err != nil {
			return err
		}
		storage := []string{"-data=" + dir, "-database=" + o.database}
		err = l.measureOurs(ctx, name, storage[:i]...)
		os.RemoveAll(dir)
		if err != nil {
			return err
		}
	}
	const sqlite = `
default_storage = "sql"
sql = { driver = "SQLite3", database = "prosody.sqlite" }
`
	prosody := func(settings string) func() (*peer.Program, error) {
		return func() (*peer.Program, error) {
			return peer.StartProsody(loadDomain, loadSecret, loadSecret, "limits = {}\n"+settings, l.users()...)
		}
	}
	for _, v := range []struct {
		name  string
		start func() (*peer.Program, error)
	}{
		{"Prosody, files", prosody("")},
		{"Prosody, SQLite", prosody(sqlite)},
		{"Prosody, SQLite, gen. GC", prosody(sqlite + `gc = { mode = "generational" }`)},
		{"ejabberd, Mnesia", func() (*peer.Program, error) {
			return peer.StartEjabberd(loadDomain, loadSecret, loadSecret, l.users()...)
		}},
	} {
		if !strings.Contains(v.name, o.loadOnly) {
			continue
		}
		p, err := v.start()
		if errors.Is(err, peer.ErrNoProsody) || errors.Is(err, peer.ErrNoEjabberd) {
			fmt.Fprintf(w, "missing: %v\n", err)
			continue
		}
		if err != nil {
			return err
		}
		l.c2s, l.component, l.pid = p.Clients, p.Components, p.PID()
		err = l.run(ctx, v.name)
		log := p.Log()
		p.Stop()
		if err != nil {
			return fmt.Errorf("%w\n%s", err, log)
		}
	}
	return nil
}

const loadLegend = `hibernated: each of %[1]d hibernated clients gets a message, all at once. Prosody waits a second for more messages before it publishes.
first: each of %[1]d offline clients gets its first message, %[2]d at a time. The server has to read the data of the client.
offline: the same clients get %[3]d messages, %[2]d at a time.
at rate: they get %[4]d messages per second for %[5]d s. The latency counts from the time at which a message was due.
No server waits between two publishes to a client. By default, this server would wait for a second.
CPU is the server's processor time for a publish, and load that of this program. Memory is that of the server at the end.

`

const (
	loadDomain = "push.localhost"
	loadSecret = "load"
	// loadInFlight limits the number of messages to offline clients whose
	// publish has not arrived yet.
	loadInFlight = 64
)

// loadScript measures servers.
type loadScript struct {
	w                 io.Writer
	clients, messages int                   // see the flags -load-clients and -load-messages
	rate, seconds     int                   // see the flags -load-rate and -load-seconds
	c2s, component    string                // addresses of the measured server
	pid               int                   // process ID of the measured server
	meter             atomic.Pointer[meter] // of the current phase
}

// measureOurs measures this server, with the given flags.
func (l *loadScript) measureOurs(ctx context.Context, name string, args ...string) error {
	stop, err := l.startServer(ctx, args...)
	if err != nil {
		return err
	}
	defer stop()
	return l.run(ctx, name)
}

// senders returns the number of accounts that send the messages. Each has to
// stay below maxSent, because nobody fetches the messages.
func (l *loadScript) senders() int {
	return max(4, (2*l.clients+l.messages+l.rate*l.seconds)/5000+1)
}

// users returns the names of the accounts. They begin with h for clients that
// will be hibernated, o for clients that will be offline, and s for senders.
func (l *loadScript) users() []string {
	var users []string
	for i := range l.clients {
		users = append(users, "h"+strconv.Itoa(i), "o"+strconv.Itoa(i))
	}
	for i := range l.senders() {
		users = append(users, "s"+strconv.Itoa(i))
	}
	return users
}

// startServer runs this program as a server.
func (l *loadScript) startServer(ctx context.Context, more ...string) (stop func(), err error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	for _, addr := range []*string{&l.c2s, &l.component} {
		if *addr, err = peer.FreePort(); err != nil {
			return nil, err
		}
	}
	args := append(more, "-c2s", l.c2s, "-component", l.component, "-component-secret", loadSecret,
		"-policy", "min-interval=off")
	for _, u := range l.users() {
		args = append(args, "-user", u+":"+loadSecret)
	}
	cmd := exec.CommandContext(ctx, program, args...)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	l.pid = cmd.Process.Pid
	stop = func() {
		cmd.Process.Signal(os.Interrupt)
		cmd.Wait()
	}
	for range 1200 { // wait up to a minute, because a slow disk needs time to create the accounts
		if conn, err := net.Dial("tcp", l.component); err == nil {
			conn.Close()
			return stop, nil
		}
		time.Sleep(50 * time.Millisecond)
	}
	stop()
	return nil, errors.New("the server does not start")
}

func (l *loadScript) login(user string, resumable bool) (*peer.Client, error) {
	conn, err := net.Dial("tcp", l.c2s)
	if err != nil {
		return nil, err
	}
	return peer.Connect(
		conn,
		peer.Login{
			Domain: "localhost", User: user, Password: loadSecret, Resource: "r",
			Resumable: resumable,
		},
	)
}

// run measures the server at l.c2s.
func (l *loadScript) run(ctx context.Context, name string) error {
	conn, err := net.Dial("tcp", l.component)
	if err != nil {
		return err
	}
	service, err := peer.ConnectSink(conn, loadDomain, loadSecret, func(node string) {
		if m := l.meter.Load(); m != nil {
			m.published(node)
		}
	})
	if err != nil {
		return err
	}
	defer service.Close()
	var senders []*peer.Client
	for i := range l.senders() {
		c, err := l.login("s"+strconv.Itoa(i), false)
		if err != nil {
			return err
		}
		defer c.Drop()
		senders = append(senders, c)
	}
	if err := l.prepare(ctx, "h", (*peer.Client).Drop); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := l.prepare(ctx, "o", (*peer.Client).Close); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	time.Sleep(time.Second) // until the server has noticed that the clients have disconnected
	for _, p := range []phase{
		{"hibernated", "h", l.clients, l.clients, 0},
		{"first", "o", l.clients, min(loadInFlight, l.clients), 0},
		{"offline", "o", l.messages, min(loadInFlight, l.clients), 0},
		{"at rate", "o", l.rate * l.seconds, l.clients, l.rate},
	} {
		if p.messages == 0 {
			continue
		}
		if err := l.measure(ctx, name, p, senders); err != nil {
			return err
		}
	}
	return nil
}

// phase is a part of the measurement.
type phase struct {
	name     string
	prefix   string // of the names of the clients that receive messages
	messages int    // number of messages
	inFlight int    // maximum number of messages whose publish has not arrived yet
	rate     int    // messages per second, or 0 for the maximum rate
}

func (l *loadScript) measure(ctx context.Context, name string, p phase, senders []*peer.Client) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	m := newMeter(p.prefix, l.clients, p.inFlight)
	l.meter.Store(m)
	cpu, _ := usage(l.pid)
	own, _ := usage(os.Getpid())
	began := time.Now()
	var sending sync.WaitGroup
	for s, c := range senders {
		sending.Go(func() {
			for k := s; k < p.messages; k += len(senders) {
				due := time.Now()
				if p.rate > 0 {
					due = began.Add(time.Second * time.Duration(k) / time.Duration(p.rate))
					time.Sleep(time.Until(due))
				}
				user, err := m.next(ctx, due)
				if err != nil {
					return
				}
				c.Chat(user+"@localhost", "message "+strconv.Itoa(k))
			}
		})
	}
	sending.Wait()
	err := m.finish(ctx)
	latencies, publishes, last := m.result()
	cpuAfter, memory := usage(l.pid)
	ownAfter, _ := usage(os.Getpid())
	each := func(spent time.Duration) string {
		if len(latencies) == 0 || cpuAfter == 0 {
			return "-"
		}
		return (spent / time.Duration(len(latencies))).Round(time.Microsecond).String()
	}
	fmt.Fprintf(l.w, "%-28s %-10s %8d %9d %9.0f %9s %9s %9s %9s %8s\n", name, p.name, p.messages, publishes,
		float64(len(latencies))/last.Sub(began).Seconds(), percentile(latencies, 50),
		percentile(latencies, 99), each(cpuAfter-cpu), each(ownAfter-own), memory)
	if err != nil {
		return fmt.Errorf(
			"%s: %d of %d messages were never notified", name, p.messages-len(latencies),
			p.messages,
		)
	}
	return nil
}

// usage returns the processor time and the memory of a process. It only works
// on Linux.
func usage(pid int) (cpu time.Duration, memory string) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, "-"
	}
	_, rest, _ := strings.Cut(string(stat), ") ") // the program's name may contain spaces
	f := strings.Fields(rest)
	if len(f) < 22 {
		return 0, "-"
	}
	user, _ := strconv.Atoi(f[11])
	system, _ := strconv.Atoi(f[12])
	pages, _ := strconv.Atoi(f[21])
	// The times are in ticks of 10 ms on Linux (man 5 proc).
	return time.Duration(user+system) * 10 * time.Millisecond, fmt.Sprintf(
		"%d MB", pages*os.Getpagesize()>>20,
	)
}

// prepare connects the clients whose names begin with prefix, and enables push
// for them. Then it calls disconnect for each client.
func (l *loadScript) prepare(ctx context.Context, prefix string, disconnect func(*peer.Client)) error {
	var group sync.WaitGroup
	errs := make([]error, 8)
	for worker := range errs {
		group.Go(func() {
			for i := worker; i < l.clients && errs[worker] == nil; i += len(errs) {
				user := prefix + strconv.Itoa(i)
				c, err := l.login(user, true)
				if err == nil {
					c.Available()
					err = c.EnablePush(ctx, loadDomain, user, "")
				}
				if err == nil {
					time.Sleep(5 * time.Millisecond) // for the last acknowledgement
					disconnect(c)
				}
				errs[worker] = err
			}
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// meter measures the time from each message to its publish. To know which
// publish belongs to which message, it lets each client have only one message
// without a publish.
type meter struct {
	idle  chan string   // clients to which a message can be sent
	slots chan struct{} // contains a value for each message whose publish has not arrived yet

	mu          sync.Mutex
	sentAt      map[string]time.Time // when the message to each client was sent
	latencies   []time.Duration
	publishes   int
	lastPublish time.Time
}

func newMeter(prefix string, clients, inFlight int) *meter {
	m := &meter{
		idle: make(chan string, clients), slots: make(chan struct{}, inFlight),
		sentAt: make(map[string]time.Time),
	}
	for i := range clients {
		m.idle <- prefix + strconv.Itoa(i)
	}
	return m
}

// next waits until another message may be sent, and returns its recipient. The
// latency of the message is measured from the time due.
func (m *meter) next(ctx context.Context, due time.Time) (string, error) {
	select {
	case m.slots <- struct{}{}:
	case <-ctx.Done():
		return "", ctx.Err()
	}
	user := <-m.idle
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sentAt[user] = due
	return user, nil
}

// published records a publish for a client.
func (m *meter) published(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.publishes++
	if at, ok := m.sentAt[node]; ok {
		delete(m.sentAt, node)
		m.lastPublish = time.Now()
		m.latencies = append(m.latencies, m.lastPublish.Sub(at))
		<-m.slots
		m.idle <- node
	}
}

// finish waits until the publishes of all messages have arrived, and then a
// little longer for superfluous publishes.
func (m *meter) finish(ctx context.Context) error {
	for range cap(m.slots) {
		select {
		case m.slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	time.Sleep(1500 * time.Millisecond)
	return nil
}

func (m *meter) result() (latencies []time.Duration, publishes int, last time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	slices.Sort(m.latencies)
	return m.latencies, m.publishes, m.lastPublish
}

func percentile(sorted []time.Duration, p int) string {
	if len(sorted) == 0 {
		return "-"
	}
	return sorted[min(len(sorted)-1, len(sorted)*p/100)].Round(100 * time.Microsecond).String()
}
