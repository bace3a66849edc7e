package sqlstore_test

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

func pushErrors(n int) push.Update { return push.Update{Errors: n} }

// process is this program in another role.
type process struct {
	*exec.Cmd
	in    io.WriteCloser
	lines chan string // lines of its standard output; closed at its end
}

func run(t *testing.T, d database, role string, env ...string) *process {
	t.Helper()
	return begin(t, exec.Command(os.Args[0]), append(d.env(role), env...))
}

// begin starts a command with pipes for its input and output.
func begin(t *testing.T, cmd *exec.Cmd, env []string) *process {
	t.Helper()
	if testenv.Race {
		t.Skip("runs only without -race, which does not see what several processes do")
	}
	p := &process{Cmd: cmd, lines: make(chan string, 10_000)}
	p.Env = env
	p.Stderr = t.Output()
	var err error
	p.in, err = p.StdinPipe()
	require.NoError(t, err)
	out, err := p.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, p.Start())
	t.Cleanup(func() {
		_ = p.in.Close()
		_ = p.Process.Kill()
		_ = p.Wait() // its output must not outlast the test
	})
	go func() {
		defer close(p.lines)
		for s := bufio.NewScanner(out); s.Scan(); {
			p.lines <- s.Text()
		}
	}()
	return p
}

// runTogether runs n processes that start at the same time, and returns their
// output.
func runTogether(t *testing.T, d database, role string, n int) (lines []string) {
	t.Helper()
	var ps []*process
	for i := range n {
		ps = append(ps, run(t, d, role, fmt.Sprint("PUSH_TEST_NUMBER=", i)))
	}
	for _, p := range ps {
		_ = p.in.Close()
	}
	for _, p := range ps {
		for line := range p.lines {
			lines = append(lines, line)
		}
		assert.NoError(t, p.Wait(), role)
	}
	return lines
}

const (
	competitors = 2
	competes    = 60
	sharedLimit = 3
)

func init() {
	// compete enables registrations of a few accounts and changes their
	// counters, like another process at the same time.
	roles["compete"] = func() {
		_, s := roleDatabase()
		number := os.Getenv("PUSH_TEST_NUMBER")
		rng := rand.New(rand.NewPCG(uint64(number[0]), 0)) // each process has its own times
		untilClosed()
		for i := range competes {
			r := registration(account(i%2), fmt.Sprint(number, "-", i),
				time.Duration(rng.IntN(1e6)))
			before, err := s.Enable(ctx, r, sharedLimit)
			if err != nil {
				log.Fatal(err)
			}
			_, _, evicted := push.Enroll(before, r, sharedLimit)
			fmt.Println("enabled", r.Node)
			for _, k := range evicted {
				fmt.Println("evicted", k.Node)
			}
			rs, err := s.List(ctx, r.Account)
			if err != nil || len(rs) > sharedLimit {
				log.Fatal(len(rs), err)
			}
			if err := s.Update(ctx, account(9), push.Key{
				Service: "push.example.net", Node: "counted",
			}, push.Update{Errors: 1, Refusals: 2}); err != nil {
				log.Fatal(err)
			}
		}
	}
	// survive enables registrations until it is killed, and prints each
	// success. With PUSH_TEST_DIE, it kills itself after a success and before
	// printing it.
	roles["survive"] = func() {
		_, s := roleDatabase()
		round, die := os.Getenv("PUSH_TEST_NUMBER"), os.Getenv("PUSH_TEST_DIE")
		for i := 1; ; i++ {
			if _, err := s.Enable(ctx, survivor(round, i), sharedLimit); err != nil {
				log.Fatal(err)
			}
			if strconv.Itoa(i) == die {
				self, _ := os.FindProcess(os.Getpid())
				_ = self.Kill()
			}
			if _, err := os.Stdout.WriteString(strconv.Itoa(i) + "\n"); err != nil {
				return
			}
		}
	}
}

func TestTwoProcesses(t *testing.T) {
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		mustEnable(t, s, registration(account(9), "counted", 0), 5)
		count := map[string]int{}
		for _, line := range runTogether(t, d, "compete", competitors) {
			verb, node, _ := strings.Cut(line, " ")
			switch verb {
			case "enabled":
				count[node]++
			case "evicted":
				count[node] += 10
			}
		}
		for i := range 2 {
			rs := mustList(t, s, account(i))
			if len(rs) != sharedLimit {
				t.Errorf("%d registrations are left, want %d", len(rs), sharedLimit)
			}
			for _, r := range rs {
				count[r.Node] += 100
			}
		}
		if len(count) != competitors*competes {
			t.Errorf("%d registrations were enabled, want %d", len(count), competitors*competes)
		}
		for node, n := range count {
			if n != 11 && n != 101 {
				t.Errorf("%s was enabled %d times, evicted %d times, and is stored %d times", node,
					n%10, n/10%10, n/100)
			}
		}
		h := mustList(t, s, account(9))[0].Health
		if h.Errors != competitors*competes || h.Refusals != 2*competitors*competes {
			t.Errorf("counters are %d and %d, want %d and %d", h.Errors, h.Refusals,
				competitors*competes, 2*competitors*competes)
		}
	})
}

// survivor returns a registration that contains its number in several columns,
// so that an incomplete row would be noticed.
func survivor(round string, i int) push.Registration {
	r := registration("round"+round+"@example.com", fmt.Sprintf("n%06d", i),
		time.Duration(i)*time.Second)
	r.Client = r.Node
	for j := range r.Options {
		r.Options[j].Values = []string{r.Node, strings.Repeat(r.Node, 50)}
	}
	return r
}

func TestKill(t *testing.T) {
	if testing.Short() {
		t.Skip("kills many processes")
	}
	if runtime.GOOS == "windows" {
		t.Skip("only Unix tells a killed process from one that has failed")
	}
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		kills := 100
		if d.dialect.Name() == "postgres" {
			// The database server is another process that is not killed; see
			// TestServerCrash.
			kills = 20
		}
		d.open(t, nil)
		answered, unanswered := 0, 0
		rng := testenv.Rand()
		for round := range kills {
			number := strconv.Itoa(round)
			last, kill := 0, 1+rng.IntN(10)
			env := []string{"PUSH_TEST_NUMBER=" + number}
			if round%4 == 0 {
				env, kill = append(env, "PUSH_TEST_DIE="+strconv.Itoa(kill)), -1
			}
			p := run(t, d, "survive", env...)
			for line := range p.lines {
				last++
				if line != strconv.Itoa(last) {
					t.Fatalf("round %d: got %q, want %d", round, line, last)
				}
				if last == kill {
					// Kill the process at a random moment.
					wait := time.Duration(rng.IntN(1000)) * time.Microsecond
					for begin := time.Now(); time.Since(begin) < wait; {
						runtime.Gosched()
					}
					_ = p.Process.Kill()
				}
			}
			if err := p.Wait(); p.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
				t.Fatalf("round %d: %v", round, err)
			}

			// The last three confirmed registrations must exist. If an
			// unconfirmed one exists, the first of them is gone.
			db, err := d.openHandle(d.where)
			require.NoError(t, err)
			s, err := d.tryOpen(db, nil)
			require.NoError(t, err)
			rs := mustList(t, s, survivor(number, 0).Account)
			_ = db.Close()
			slices.SortFunc(rs, func(a, b push.Registration) int { return a.Key.Compare(b.Key) })
			newest := last
			if len(rs) > 0 && rs[len(rs)-1].Node == survivor(number, last+1).Node {
				newest++
				unanswered++
			}
			var want []push.Registration
			for i := max(1, newest-sharedLimit+1); i <= newest; i++ {
				want = append(want, survivor(number, i))
			}
			if fmt.Sprint(rs) != fmt.Sprint(want) {
				t.Fatalf("round %d, %d answered\n have %+v\n want %+v", round, last, rs, want)
			}
			answered += last
		}
		if unanswered < kills/4 {
			t.Errorf("only %d enables were committed but not confirmed; the kills came at the wrong moments",
				unanswered)
		}
		t.Logf("%d kills, %d enables confirmed, %d more committed", kills, answered, unanswered)
	})
}
