package dispatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/core/sendqueue"
	"github.com/xmpp-push/push/internal/core/waitfor"
	"github.com/xmpp-push/push/internal/shell/dispatch/feedback"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

const (
	serviceName = "push.example.net"
	ms          = time.Millisecond
	// Each publish has this time limit, and its notification expires this long
	// after the start of the test.
	replyTimeout = 30 * time.Second
	expire       = time.Hour
)

// The Endings of the tests.
var (
	accepted = Ending{Result: sendqueue.Accepted}
	refused  = Ending{Result: sendqueue.Refused, MayBeOutage: true}
	missing  = Ending{Result: sendqueue.Missing, NoReply: true, MayBeOutage: true}
)

// A publisher sends the notification of an account.
type publisher func(ctx context.Context, account string) Ending

// after returns a publisher that gets a reply after the given time.
func after(d time.Duration, e Ending) publisher {
	return func(ctx context.Context, _ string) Ending {
		select {
		case <-time.After(d):
			return e
		case <-ctx.Done():
			return missing
		}
	}
}

// An source is the Source in a test. It logs what its Jobs do.
type source struct {
	*Scheduler
	start   time.Time
	ops     hostcall.Operations
	f       hostcall.Func
	publish publisher
	hooks   map[string]time.Duration // how long the hooks of an account take

	mu      sync.Mutex
	log     []string
	waited  map[string]waitfor.Cause // by account
	reports []Report
}

// run runs a test in virtual time. A service is broken after two accounts have
// got no reply, and its first pause takes ten seconds.
func run(t *testing.T, slots int, publish publisher, test func(t *testing.T, o *source)) {
	synctest.Test(t, func(t *testing.T) {
		o := &source{start: time.Now(), publish: publish, waited: make(map[string]waitfor.Cause)}
		o.ops.Idle = make(chan struct{}, 1)
		o.f.MaxHanging = 1000
		ctx, cancel := context.WithCancel(t.Context())
		limits := sendqueue.Limits{
			Slots: slots, BreakAfter: 2, ProbeEvery: 10 * time.Second, MaxLent: 1,
		}
		o.Scheduler = New(ctx, o, limits, &o.ops)
		test(t, o)
		cancel()
		o.StopTimers()
		synctest.Wait()
		assert.Zero(t, o.ops.Len(), "operations")
	})
}

func (o *source) Now() time.Time { return time.Now() }

func (o *source) NewJob() Job { return &job{o: o} }

// request returns a Request for the phone of an account.
func request(account string) Request {
	return Request{
		Service: serviceName,
		Device:  sendqueue.Device{Account: account, Node: "phone"},
		Ticket:  sendqueue.Ticket{Lane: sendqueue.Known},
	}
}

// add adds a Request for each account, and lets its attempt start.
func (o *source) add(accounts ...string) {
	for _, account := range accounts {
		o.Add(request(account))
		synctest.Wait()
	}
}

// wait lets time pass, and returns the new lines of the log.
func (o *source) wait(d time.Duration) []string {
	synctest.Sleep(d)
	o.mu.Lock()
	defer o.mu.Unlock()
	lines := o.log
	o.log = nil
	return lines
}

type job struct {
	Attempt
	o       *source
	account string
}

func (j *job) note(what string) {
	j.o.mu.Lock()
	defer j.o.mu.Unlock()
	j.o.log = append(j.o.log, fmt.Sprint(time.Since(j.o.start), " ", j.account, " ", what))
}

func (j *job) Run(_ context.Context, _ string, d sendqueue.Device) {
	o := j.o
	j.account = d.Account
	waited := j.Take(1, o.start, time.Now())
	time.Sleep(o.hooks[d.Account])
	for {
		if hasSlot, _ := j.AwaitSlot(); hasSlot || j.IsCanceled() {
			break
		}
		j.note("is stale")
	}
	e := missing
	err := j.Send(&o.f, replyTimeout, o.start.Add(expire), func(ctx context.Context) error {
		j.note("sends")
		e = o.publish(ctx, d.Account)
		return nil
	})
	if errors.Is(err, ErrTooManyHanging) {
		j.note("has too many hanging")
	}
	r, ok := j.End(e)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waited[d.Account] = waited
	if ok {
		o.reports = append(o.reports, r)
	}
}

func (j *job) Abandon(Report) { j.note("is abandoned") }

// TestExample plays the example of the package's comment.
func TestExample(t *testing.T) {
	var release chan struct{}
	publish := func(ctx context.Context, account string) Ending {
		if account == "juliet" {
			<-release
		}
		return after(180*ms, accepted)(ctx, account)
	}
	run(t, 1, publish, func(t *testing.T, o *source) {
		release = make(chan struct{})
		o.hooks = map[string]time.Duration{"juliet": 50 * ms}
		o.add("juliet", "romeo")
		assert.Equal(t, []string{"20ms romeo sends", "200ms juliet sends"}, o.wait(replyTimeout))
		assert.Equal(t, []Status{{Service: serviceName, InFlight: 1}}, o.Services())

		o.wait(time.Second)
		assert.Equal(t, []Status{{Service: serviceName, Hanging: 1}}, o.Services())
		assert.Zero(t, o.ops.Len(), "nobody waits for a Publisher that hangs")
		o.add("juliet", "nurse")
		assert.Equal(t, []string{"31s nurse sends", "1h0m0s juliet is abandoned"}, o.wait(expire))

		close(release)
		assert.Equal(t, []string{"1h0m31.05s juliet sends"}, o.wait(time.Second))
		assert.Len(t, o.reports, 3, "the abandoned attempt has no second Report")
	})
}

func TestAddAndRemove(t *testing.T) {
	run(t, 1, after(100*ms, accepted), func(t *testing.T, o *source) {
		o.add("a", "b", "c", "c", "d")
		front := request("e")
		front.HadTurn = true
		o.Add(front)
		o.Remove(serviceName, request("b").Device)
		o.Remove("other.example.net", request("c").Device)
		assert.Equal(t, []Status{{Service: serviceName, InFlight: 1, Waiting: 3}}, o.Services())
		want := []string{"0s a sends", "100ms e sends", "200ms c sends", "300ms d sends"}
		assert.Equal(t, want, o.wait(time.Second))
		assert.Zero(t, o.waited["a"])
		assert.Equal(t, waitfor.Turn, o.waited["d"])
	})
}

func TestOneAttemptForEachDevice(t *testing.T) {
	run(t, 8, after(100*ms, accepted), func(t *testing.T, o *source) {
		o.add("a", "b", "a", "b")
		o.Remove(serviceName, request("b").Device)
		assert.Equal(t, []string{"0s a sends", "0s b sends", "100ms a sends"}, o.wait(time.Second))
	})
}

func TestAwaitSlotGivesUp(t *testing.T) {
	publish := after(2500*ms, accepted)
	run(t, 1, publish, func(t *testing.T, o *source) {
		o.hooks = map[string]time.Duration{"a": 100 * ms}
		first := request("a")
		first.Ticket.Lane = sendqueue.Retry
		o.Add(first)
		o.add("b")
		want := []string{"20ms b sends", "2.1s a is stale", "2.52s a sends"}
		assert.Equal(t, want, o.wait(time.Minute))
	})
}

// TestOvertake checks that a Request can cut the wait for a reply short, and
// that this does not count against the service.
func TestOvertake(t *testing.T) {
	run(t, 8, after(time.Minute, accepted), func(t *testing.T, o *source) {
		o.add("a", "b")
		for _, account := range []string{"a", "b"} {
			r := request(account)
			r.Overtakes = true
			o.Add(r)
		}
		assert.Len(t, o.wait(0), 2)
		assert.Len(t, o.reports, 2)
		assert.Equal(t, []Status{{Service: serviceName}}, o.Services())
	})
}

func TestBrokenService(t *testing.T) {
	run(t, 8, after(ms, missing), func(t *testing.T, o *source) {
		o.add("a@example.com", "b@example.com", "z@example.com")
		o.wait(time.Second)
		assert.Equal(t, []Status{{Service: serviceName, Broken: true}}, o.Services())

		o.add("c@example.com", "d@example.org")
		call := request("e@example.com")
		call.IsUrgent = true
		o.Add(call)
		want := []string{"1s d@example.org sends", "1s e@example.com sends"}
		assert.Equal(t, want, o.wait(time.Second), "a call and another domain skip the pause")
		assert.Equal(t, []string{"10.001s c@example.com sends"}, o.wait(10*time.Second))
		assert.Equal(t, waitfor.Outage, o.waited["c@example.com"])

		o.add("f@example.com")
		o.wait(time.Second)
		o.add("g@example.com")
		assert.Empty(t, o.wait(time.Second))
		o.EndPauses()
		assert.Equal(t, []string{"14s g@example.com sends"}, o.wait(time.Second))
	})
}

func TestHangingAttemptsOfOneAccount(t *testing.T) {
	var release chan struct{}
	hang := func(context.Context, string) Ending {
		<-release
		return missing
	}
	run(t, 64, hang, func(t *testing.T, o *source) {
		release = make(chan struct{})
		defer close(release)
		r := request("a")
		for i := range maxHangingPerAccount {
			r.Device.Node = fmt.Sprint(i)
			o.Add(r)
		}
		o.wait(time.Minute)
		o.add("a", "b")
		assert.Equal(t, []string{"1m0s a has too many hanging", "1m0s b sends"}, o.wait(0))
	})
}

func TestStop(t *testing.T) {
	run(t, 2, after(100*ms, accepted), func(t *testing.T, o *source) {
		o.add("a")
		o.wait(50 * ms)
		o.add("b", "c")
		o.StopSending()
		assert.True(t, o.HasStoppedSending())
		assert.Equal(t, []string{"50ms b sends"}, o.wait(75*ms), "c does not get the slot of a")
		assert.Equal(t, 1, o.ops.Len())
		assert.Equal(t, 1, o.Unanswered())

		o.CancelPublishes()
		o.wait(0)
		assert.Zero(t, o.ops.Len())
		assert.Equal(t, 1, o.Unanswered())
	})
}

func TestUnusedServiceIsForgotten(t *testing.T) {
	for _, tt := range []struct {
		ending Ending
		kept   time.Duration
	}{
		{accepted, forgetAfter},
		{refused, warnEvery},
		{Ending{Result: sendqueue.Refused, KeepFor: 2 * time.Hour}, 2 * time.Hour},
	} {
		run(t, 1, after(ms, tt.ending), func(t *testing.T, o *source) {
			o.add("a")
			o.wait(tt.kept)
			assert.Len(t, o.Services(), 1, "%+v", tt.ending)
			o.wait(forgetAfter)
			assert.Empty(t, o.Services(), "%+v", tt.ending)
		})
	}
}

// TestShare checks that a node's share counts for the services that it already
// uses, and for later ones.
func TestShare(t *testing.T) {
	for _, isUsed := range []bool{false, true} {
		run(t, 64, after(200*ms, accepted), func(t *testing.T, o *source) {
			o.limits.Adapts = true
			o.limits.MaxLent = 0
			if isUsed {
				o.add("juliet")
			}
			o.SetShare(0.25)
			for i := range 1000 {
				o.Add(request(fmt.Sprint("user", i)))
			}
			o.wait(900 * ms)
			assert.Equal(t, 512/4, o.Services()[0].InFlight, "used before: %v", isUsed)
			o.wait(time.Minute)
		})
	}
}

func TestOutageWarning(t *testing.T) {
	run(t, 8, after(ms, refused), func(t *testing.T, o *source) {
		var minutes []int
		for minute := range 70 {
			o.reports = nil
			o.add("a", "b")
			o.wait(time.Minute)
			if slices.ContainsFunc(o.reports, func(r Report) bool { return r.Warns }) {
				minutes = append(minutes, minute)
			}
		}
		assert.Equal(t, []int{5, 65}, minutes)
	})
}

// TestExpectedPings checks that a service is expected to answer pings only once
// it has also accepted the publish, and until it has been silent for long.
func TestExpectedPings(t *testing.T) {
	var answers bool
	var ending Ending
	publish := func(ctx context.Context, _ string) Ending {
		l := feedback.Of(ctx)
		answers = l.AnswersPings()
		if ending != missing {
			l.Arrived()
		}
		return ending
	}
	run(t, 8, publish, func(t *testing.T, o *source) {
		r := request("a")
		r.Ticket.IsSilent = true
		var got []bool
		for _, ending = range []Ending{refused, accepted, missing, missing, missing} {
			o.Add(r)
			o.wait(10 * time.Minute)
			got = append(got, answers)
		}
		assert.Equal(t, []bool{false, false, true, true, false}, got)
	})
}
