package sqlstore_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/xmpp-push/push"
)

const (
	fsyncRate     = 40            // messages per second
	fsyncMessages = 6 * fsyncRate // each for a different account
	fsyncDelay    = 300 * time.Millisecond
)

func init() {
	// latency runs an Engine with this Store, and publishes messages at a
	// constant rate. Each result must be stored. It prints the time for each
	// write and for each publish, in microseconds.
	roles["latency"] = func() {
		_, s := roleDatabase()
		var mu sync.Mutex
		due := map[string]time.Time{}
		var latencies []time.Duration
		published := make(chan struct{}, fsyncMessages)
		e, err := push.New(push.Config{
			Host:   "example.com",
			Store:  s,
			Policy: push.Policy{MinInterval: -1},
			Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
				mu.Lock()
				latencies = append(latencies, time.Since(due[n.Account]))
				k := len(latencies)
				mu.Unlock()
				published <- struct{}{}
				if k%2 == 0 {
					// Disables the registration.
					return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
				}
				return nil
			}),
		})
		if err != nil {
			log.Fatal(err)
		}
		begin := time.Now()
		for i := range fsyncMessages {
			at := begin.Add(time.Second * time.Duration(i) / fsyncRate)
			time.Sleep(time.Until(at))
			a := account(i)
			mu.Lock()
			due[a] = at
			mu.Unlock()
			st := push.Stanza{
				ID: fmt.Sprint("m", i), Kind: push.KindMessage, To: a, From: "romeo@example.net",
				Class: push.ClassImportant,
			}
			if _, err := e.Handle(ctx, push.Offline{Account: a, Stanza: st}); err != nil {
				log.Fatal(err)
			}
		}
		timeout := time.After(30 * time.Second)
		for range fsyncMessages {
			select {
			case <-published:
			case <-timeout:
				log.Fatal("not all messages were published within 30 s")
			}
		}
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := e.Close(ctx); err != nil {
			log.Fatal(err)
		}
		write := time.Now()
		if _, err := s.Enable(ctx, registration(account(fsyncMessages), "n1", 0), 5); err != nil {
			log.Fatal(err)
		}
		fmt.Println(time.Since(write).Microseconds())
		for _, l := range latencies {
			fmt.Println(l.Microseconds())
		}
	}
}

// TestPublishWithSlowFsync uses strace to delay each fsync by 300 ms.
// Publishes must not wait for that, and all results must be stored.
func TestPublishWithSlowFsync(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	if raceEnabled {
		t.Skip("measures a process, see begin")
	}
	strace, err := exec.LookPath("strace")
	if err != nil {
		const how = "this test needs strace to delay writes (Debian: apt-get install strace)"
		if os.Getenv("PUSH_REQUIRE_PEERS") == "1" {
			t.Fatal(how)
		}
		t.Skip(how)
	}
	inject := fmt.Sprint("inject=fsync,fdatasync:delay_enter=", fsyncDelay.Microseconds())
	slow := []string{
		strace, "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync",
		"-e", inject,
	}
	if err := exec.Command(slow[0], append(slow[1:], "true")...).Run(); err != nil {
		t.Skip("strace is not allowed to trace here: ", err)
	}
	if os.Getenv("PUSH_TEST_FULL") == "1" {
		publishTimes(t, nil) // the page compares with this
	}
	// A busy machine can delay publishes, too. Publishes that wait for the disk
	// do so every time.
	for try := 1; ; try++ {
		write, p99 := publishTimes(t, slow)
		if write < fsyncDelay {
			t.Fatalf("a write took %v, so strace does not delay it", write)
		}
		if p99 <= fsyncDelay/2 {
			return
		}
		if try == 3 {
			t.Fatalf("with a slow disk p99 is %v: publishes wait for it", p99)
		}
	}
}

// publishTimes runs the role latency, with a command that runs it if wrapper is
// not empty. It returns how long a write took, and 99 of 100 publishes at most.
func publishTimes(t *testing.T, wrapper []string) (write, p99 time.Duration) {
	t.Helper()
	d := newSQLite(t)
	s := d.fast().open(t, nil)
	for i := range fsyncMessages {
		mustEnable(t, s, registration(account(i), "n1", 0), 5)
	}
	args := append(slices.Clone(wrapper), os.Args[0])
	p := begin(t, exec.Command(args[0], args[1:]...), d.env("latency"))
	var all []time.Duration
	for line := range p.lines {
		var us int64
		if _, err := fmt.Sscan(line, &us); err != nil {
			t.Fatal(line, err)
		}
		all = append(all, time.Duration(us)*time.Microsecond)
	}
	if err := p.Wait(); err != nil || len(all) != fsyncMessages+1 {
		t.Fatalf("%v, %d messages were published", err, len(all))
	}
	write, all = all[0], all[1:]
	slices.Sort(all)
	p99 = all[len(all)*99/100]
	t.Logf("a write %v; publishes p50 %v, p99 %v, at most %v", write, all[len(all)/2], p99,
		all[len(all)-1])
	disabled, succeeded := 0, 0
	for i := range fsyncMessages {
		for _, r := range mustList(t, s, account(i)) {
			switch {
			case !r.Health.Disabled.IsZero():
				disabled++
			case !r.Health.Succeeded.IsZero():
				succeeded++
			}
		}
	}
	if disabled+succeeded < fsyncMessages {
		t.Errorf("the store has %d registrations that are disabled and %d that have worked, of %d",
			disabled, succeeded, fsyncMessages)
	}
	return write, p99
}
