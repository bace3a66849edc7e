// Package watchtest tests how exporters of metrics handle sources that fail.
package watchtest

import (
	"context"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// Source implements all interfaces that an exporter can watch.
type Source struct {
	broken atomic.Value // name of the method that fails
	fault  func()       // called by that method
}

func (s *Source) call(name string) {
	if name == s.broken.Load() {
		s.fault()
	}
}

func (s *Source) Services() []push.ServiceStatus {
	s.call("Services")
	return []push.ServiceStatus{{Service: "push.example.net", InFlight: 1}}
}

func (s *Source) Hooks() []push.HookStatus {
	s.call("Hooks")
	return []push.HookStatus{{Hook: "Publisher.Publish", Panics: 1}}
}

func (s *Source) Waiting() []push.AccountStatus {
	s.call("Waiting")
	return nil
}

func (s *Source) Stats() trace.RecorderStats {
	s.call("Stats")
	return trace.RecorderStats{}
}

func (s *Source) Reach() pushhttp.Reach {
	s.call("Reach")
	return pushhttp.Reach{}
}

func (s *Source) Status() cluster.Status {
	s.call("Status")
	return cluster.Status{}
}

func (s *Source) Count(context.Context) (push.RegistrationCounts, error) {
	s.call("Count")
	return push.RegistrationCounts{}, nil
}

// faults contains the ways in which a method can fail. A method that hangs
// returns when free is closed.
var faults = map[string]func(free chan struct{}){
	"panics": func(chan struct{}) { panic("the host's") },
	"exits":  func(chan struct{}) { runtime.Goexit() },
	"hangs":  func(free chan struct{}) { <-free },
}

// Run tests an exporter with a Source. In turn, it makes each method of the
// Source panic, end its goroutine, and hang.
//
// metrics maps the name of each method to a metric that depends on the method.
// While the method fails, the exporter may omit only this metric. When the
// method works again, the exporter must export the metric again.
//
// start starts an exporter for s, and returns a function that collects the
// names of all metrics.
func Run(
	t *testing.T, metrics map[string]string, start func(t *testing.T, s *Source) func() []string,
) {
	for method := range metrics {
		for how, fault := range faults {
			t.Run(method+" "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					free := make(chan struct{})
					s := &Source{fault: func() { fault(free) }}
					s.broken.Store(method)
					collect := start(t, s)
					checkFault(t, collect, metrics, metrics[method])
					s.broken.Store("")
					close(free)
					checkRecovery(t, collect, metrics)
				})
			})
		}
	}
}

// checkFault checks that an exporter omits only the missing metric, and that it
// waits only once for a method that hangs.
func checkFault(t *testing.T, collect func() []string, metrics map[string]string, missing string) {
	collect() // start to count registrations in the background
	for range 2 {
		time.Sleep(time.Minute)
		began := time.Now()
		checkNames(t, collect(), metrics, missing)
		if took := time.Since(began); took > 0 {
			t.Errorf("a function that hangs is called again: %v", took)
		}
	}
}

// checkRecovery checks that an exporter has all metrics again after a fault.
func checkRecovery(t *testing.T, collect func() []string, metrics map[string]string) {
	for range 2 {
		time.Sleep(time.Minute)
		collect()
		synctest.Wait()
	}
	checkNames(t, collect(), metrics, "")
}

// checkNames checks that names contains all metrics but the missing one.
func checkNames(t *testing.T, names []string, metrics map[string]string, missing string) {
	t.Helper()
	for _, m := range metrics {
		want := m != missing
		if got := slices.Contains(names, m); got != want {
			t.Errorf("%s: got %t, want %t", m, got, want)
		}
	}
}
