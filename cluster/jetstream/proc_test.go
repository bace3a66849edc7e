package jetstream

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file starts processes, each with an embedded server and a node. The test
// controls them over HTTP, and contains the push service.

var kills = flag.Int("kills", 0,
	"repetitions of tests that kill or suspend processes; 0 means once, or more with PUSH_TEST_FULL=1")

// rounds returns the number of repetitions for a test: full with
// PUSH_TEST_FULL=1, and otherwise fewer.
func rounds(full int) int {
	switch {
	case *kills > 0:
		return *kills
	case testenv.Full:
		return full
	}
	return 1
}

// childConfig is passed to a process in its environment.
type childConfig struct {
	Name, Dir, Cluster string
	Routes             []string
	Parent             string // URL of the push service
	Alone, Sync        bool
	Lease              time.Duration
	Partitions         int
	Slow               time.Duration // how long a publish takes
	Version            int           // version that the program claims to have; 0 means its own
	Program            string        // another build of this test, or empty for this one
}

const childEnv = "PUSH_CLUSTER_CHILD"

func TestMain(m *testing.M) {
	if text := os.Getenv(childEnv); text != "" {
		child(text)
		return
	}
	flag.Parse()
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		parallel := "5" // the tests mostly wait for leases and elections
		if testing.Short() {
			parallel = "30" // these tests start no processes
		}
		_ = p.Value.Set(parallel)
	}
	os.Exit(m.Run())
}

// child is the main function of a process. text is its childConfig.
func child(text string) {
	var cfg childConfig
	check(json.Unmarshal([]byte(text), &cfg))
	if cfg.Version > 0 {
		partition.Version = cfg.Version
	}
	opts := &slog.HandlerOptions{}
	if os.Getenv("PUSH_CLUSTER_LOG") != "" {
		opts.Level = slog.LevelDebug
	}
	log := slog.New(slog.NewJSONHandler(os.Stderr, opts))
	srv, err := embedded.Start(embedded.Config{
		Dir: cfg.Dir, Node: cfg.Name, Cluster: cfg.Cluster, Routes: cfg.Routes, Secret: "s3cret",
		Sync: cfg.Sync, Logger: log,
	})
	check(err)
	publish := push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
		body, _ := json.Marshal(published{cfg.Name, n.Account, n.Key, n.Count, n.Class.String()})
		req, _ := http.NewRequestWithContext(ctx, "POST", cfg.Parent, bytes.NewReader(body))
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != 200 {
			return errors.New(resp.Status)
		}
		return nil
	})
	// Long enough for an overloaded machine.
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	node, err := Join(ctx, Config{
		Conn: srv.Conn(), Node: cfg.Name, Alone: cfg.Alone, Lease: cfg.Lease,
		Partitions: cfg.Partitions, SnapshotEvery: 200,
		Push: push.Config{
			Host: "example.com", Publisher: publish, Logger: log, Veto: noVeto{},
			Policy: push.Policy{MinInterval: -1},
		},
	})
	check(err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	http.HandleFunc("/handle", func(w http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		b, err := partition.ReadBatch(data)
		check(err)
		ctx := r.Context()
		if d, err := time.ParseDuration(r.URL.Query().Get("for")); err == nil && d > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, d)
			defer cancel()
		}
		d, err := node.Handle(ctx, b.Events[0])
		res := handled{Decision: d.Reason.String(), Changes: len(d.Changes)}
		if err != nil {
			res.Err = err.Error()
			res.Unreachable, res.Alone, res.Outdated = errors.Is(err, ErrUnreachable),
				errors.Is(err, ErrAlone), errors.Is(err, ErrVersion)
		}
		_ = json.NewEncoder(w).Encode(res)
	})
	http.HandleFunc("/status", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(node.Status())
	})
	http.HandleFunc("/sessions", func(w http.ResponseWriter, r *http.Request) {
		st, _ := node.Inspect(r.Context(), r.URL.Query().Get("account"))
		_ = json.NewEncoder(w).Encode(len(st.Sessions))
	})
	http.HandleFunc("/close", func(w http.ResponseWriter, r *http.Request) {
		err := node.Close(r.Context())
		_ = json.NewEncoder(w).Encode(fmt.Sprint(err))
		go func() {
			srv.Close()
			os.Exit(0)
		}()
	})
	fmt.Println(l.Addr())
	check(http.Serve(l, nil))
}

// noVeto makes a node put the answers of a Vetoer into the log.
type noVeto struct{}

func (noVeto) VetoStanza(*push.Registration, push.Stanza) string      { return "" }
func (noVeto) VetoPublish(context.Context, *push.Notification) string { return "" }

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(1)
	}
}

type published struct {
	From    string
	Account string
	Key     push.Key
	Count   int
	Class   string
}

type handled struct {
	Decision, Err      string
	Changes            int
	Unreachable, Alone bool
	Outdated           bool
}

// fleet consists of several processes and the push service that they publish
// to.
type fleet struct {
	t     *testing.T
	procs []*proc
	url   string

	mu        sync.Mutex
	told      map[string]int // notified stanzas by account
	last      map[string]time.Time
	publishes int
	took      []time.Duration
	resent    int
	slow      atomic.Int64
}

type proc struct {
	f    *fleet
	cfg  childConfig
	cmd  *exec.Cmd
	mu   sync.Mutex
	addr string
}

// freeAddrs returns addresses for servers that listen later.
func freeAddrs(n int) (addrs []string) {
	for range n {
		addrs = append(addrs, freeport.Addr().String())
	}
	return addrs
}

// newFleet prepares n processes. If link is not nil, it returns the address at
// which one process reaches the cluster port of another.
func newFleet(t *testing.T, n int, change func(*childConfig), link func(from, to int,
	addr string) string) *fleet {
	t.Helper()
	if testing.Short() {
		t.Skip("starts several processes")
	}
	if testenv.Race {
		t.Skip("runs only without -race, which would not report the races of processes that are killed")
	}
	f := &fleet{t: t, told: make(map[string]int), last: make(map[string]time.Time)}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f.url = "http://" + l.Addr().String()
	srv := &http.Server{Handler: http.HandlerFunc(f.publish)}
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close() })
	addrs := freeAddrs(n)
	for i := range n {
		cfg := childConfig{
			Name: fmt.Sprint("n", i), Dir: t.TempDir(), Parent: f.url, Partitions: 16,
		}
		if n > 1 {
			cfg.Cluster = addrs[i]
			for j := range n {
				if j != i {
					a := addrs[j]
					if link != nil {
						a = link(i, j, a)
					}
					cfg.Routes = append(cfg.Routes, a)
				}
			}
		}
		if change != nil {
			change(&cfg)
		}
		f.procs = append(f.procs, &proc{f: f, cfg: cfg})
	}
	t.Cleanup(func() {
		for _, p := range f.procs {
			p.kill()
		}
	})
	return f
}

func (f *fleet) publish(w http.ResponseWriter, r *http.Request) {
	var p published
	if json.NewDecoder(r.Body).Decode(&p) != nil {
		return
	}
	f.mu.Lock()
	f.told[p.Account] += p.Count
	f.last[p.Account] = time.Now()
	f.publishes++
	f.mu.Unlock()
	if d := f.slow.Load(); d > 0 {
		time.Sleep(time.Duration(d))
	}
}

func (f *fleet) toldOf(account string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.told[account]
}

// start starts all processes and waits until they have joined.
func (f *fleet) start() {
	var wg sync.WaitGroup
	for _, p := range f.procs {
		wg.Go(p.start)
	}
	wg.Wait()
}

// start starts the process and waits until it has joined.
func (p *proc) start() {
	if err := p.tryStart(); err != nil {
		p.f.t.Errorf("%s did not join: %v", p.cfg.Name, err)
	}
}

// tryStart is like start, but returns the output of a process that does not
// join as an error.
func (p *proc) tryStart() error {
	text, err := json.Marshal(p.cfg)
	require.NoError(p.f.t, err)
	program := p.cfg.Program
	if program == "" {
		program = os.Args[0]
	}
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), childEnv+"="+string(text))
	out, err := cmd.StdoutPipe()
	require.NoError(p.f.t, err)
	// With StderrPipe, Wait would discard the last lines of a killed process.
	logs, stderr, err := os.Pipe()
	require.NoError(p.f.t, err)
	cmd.Stderr = stderr
	require.NoError(p.f.t, cmd.Start())
	require.NoError(p.f.t, stderr.Close())
	said := make(chan string, 1)
	go func() {
		defer logs.Close()
		said <- p.read(logs)
	}()
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		text := <-said
		_ = cmd.Wait()
		return errors.New(text)
	}
	p.mu.Lock()
	p.cmd, p.addr = cmd, strings.TrimSpace(line)
	p.mu.Unlock()
	return nil
}

// leave closes the process's node and ends the process.
func (p *proc) leave() {
	resp, err := http.Get("http://" + p.url() + "/close")
	if err == nil {
		_ = resp.Body.Close()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd != nil {
		_ = p.cmd.Wait()
	}
	p.cmd, p.addr = nil, ""
}

// read reads the process's log. It counts the lines that tests check, and
// returns the last other line.
func (p *proc) read(r io.Reader) (last string) {
	sc := bufio.NewScanner(r)
	for sc.Scan() {
		var l struct {
			Msg   string
			Took  time.Duration
			Again int
			Err   string `json:"error"`
		}
		if json.Unmarshal(sc.Bytes(), &l) != nil {
			last = sc.Text()
			fmt.Fprintln(os.Stderr, p.cfg.Name, last)
			continue
		}
		if strings.HasSuffix(l.Msg, "taken over") {
			p.f.mu.Lock()
			p.f.took = append(p.f.took, l.Took)
			p.f.resent += l.Again
			p.f.mu.Unlock()
		}
		if os.Getenv("PUSH_CLUSTER_LOG") != "" {
			fmt.Fprintln(os.Stderr, time.Now().Format("05.000"), p.cfg.Name, sc.Text())
		}
	}
	return last
}

func (p *proc) signal(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd != nil {
		_ = p.cmd.Process.Signal(s)
	}
}

// kill ends the process like kill -9.
func (p *proc) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Signal(syscall.SIGCONT)
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
	p.cmd, p.addr = nil, ""
}

func (p *proc) url() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addr
}

var errDown = errors.New("the process does not answer")

// handle passes an event to the process's node.
func (p *proc) handle(ctx context.Context, ev push.Event) (handled, error) {
	return p.handleFor(ctx, 0, ev)
}

// must passes an event to this process's node, and fails the test if the node
// does not accept it.
func (p *proc) must(t *testing.T, ev push.Event) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := p.handle(ctx, ev)
	require.NoError(t, err)
}

// handleFor is like handle, with a timeout for the node.
func (p *proc) handleFor(ctx context.Context, d time.Duration, ev push.Event) (handled, error) {
	var h handled
	addr := p.url()
	if addr == "" {
		return h, errDown
	}
	data, err := (&partition.Batch{Events: []push.Event{ev}}).AppendBinary(nil)
	if err != nil {
		return h, err
	}
	req, err := http.NewRequestWithContext(ctx, "POST", "http://"+addr+"/handle?for="+d.String(),
		bytes.NewReader(data))
	if err != nil {
		return h, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return h, fmt.Errorf("%w: %w", errDown, err)
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&h); err != nil {
		return h, fmt.Errorf("%w: %w", errDown, err)
	}
	if h.Err != "" {
		return h, errors.New(h.Err)
	}
	return h, nil
}

func (p *proc) status() (st Status, err error) {
	resp, err := http.Get("http://" + p.url() + "/status")
	if err != nil {
		return st, err
	}
	defer resp.Body.Close()
	return st, json.NewDecoder(resp.Body).Decode(&st)
}

// sessions returns how many sessions of an account its owner knows. It returns
// 0 if there is no answer.
func (p *proc) sessions(account string) (n int) {
	resp, err := http.Get("http://" + p.url() + "/sessions?account=" + account)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	_ = json.NewDecoder(resp.Body).Decode(&n)
	return n
}

// must passes an event to one process after another until one accepts it, as a
// host's clients and servers would.
func (f *fleet) must(first int, ev push.Event) handled {
	for try, until := 0, time.Now().Add(2*time.Minute); ; try++ {
		// With a constant timeout, a busy machine would get more and more
		// retries.
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(3+try)*time.Second)
		h, err := f.procs[(first+try)%len(f.procs)].handle(ctx, ev)
		cancel()
		if err == nil {
			return h
		}
		if time.Now().After(until) {
			f.t.Errorf("%s: no node accepted the event: %v", ev.Name(), err)
			return h
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// owned waits until every partition has one owner. The timeout is long enough
// for a busy machine.
func (f *fleet) owned() {
	f.t.Helper()
	for until := time.Now().Add(2 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		n := 0
		var said []string
		for _, p := range f.procs {
			if p.url() == "" {
				continue
			}
			st, err := p.status()
			if err != nil {
				said = append(said, fmt.Sprintf("%s: %v", p.cfg.Name, err))
				continue
			}
			said = append(said, fmt.Sprintf("%s sees %v, misses %v, behind %v, outdated %v",
				p.cfg.Name, st.Nodes, st.Missing, st.Behind, st.Outdated))
			for _, ps := range st.Partitions {
				if ps.Owned {
					n++
				}
				if ps.Owned || ps.Phase != cluster.PhaseIdle {
					said = append(said, fmt.Sprintf("%s %+v", p.cfg.Name, ps))
				}
			}
		}
		if n == f.procs[0].cfg.Partitions {
			return
		}
		if time.Now().After(until) {
			f.t.Fatalf("partitions without an owner:\n%s", strings.Join(said, "\n"))
		}
	}
}
