package test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/xmpp-push/push"
)

// This file measures the speed and the memory of an Engine. Run it on an idle
// machine:
//
//	go test -run '^$' -bench 'BenchmarkHandle$' -cpu 1,2 -count 10 .
//	go test -run '^$' -bench 'BenchmarkMemory$' -benchtime 1x -count 3 .

func accept(context.Context, *Notification) error { return nil }

func benchEngine(b testing.TB, cfg Config) *Engine {
	cfg.Host = "example.com"
	if cfg.Publisher == nil {
		cfg.Publisher = PublisherFunc(accept)
	}
	e, err := New(cfg)
	if err != nil {
		b.Fatal(err)
	}
	return e
}

func users(n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("user%07d@example.com", i)
	}
	return names
}

// part assigns a part of the accounts to each goroutine of a parallel
// benchmark.
type part struct{ next atomic.Int64 }

func (p *part) of(names []string) []string {
	n := runtime.GOMAXPROCS(0)
	i := int(p.next.Add(1)-1) % n
	return names[i*len(names)/n : (i+1)*len(names)/n]
}

func BenchmarkHandle(b *testing.B) {
	ctx := context.Background()
	// Most accounts of a server have no registration.
	b.Run("account=unregistered/event=offline", func(b *testing.B) {
		e, names := benchEngine(b, Config{}), users(4096)
		var parts part
		b.ReportAllocs()
		b.RunParallel(func(pb *testing.PB) {
			var d Decision
			mine := parts.of(names)
			ev := Offline{Stanza: message("m1")}
			for i := 0; pb.Next(); i++ {
				ev.Account = mine[i%len(mine)]
				if err := e.HandleTo(ctx, ev, &d); err != nil || d.Reason != ReasonNoRegistration {
					b.Error(err, d.Reason)
				}
			}
		})
	})
	// The recipient of the message is connected.
	b.Run("account=live/event=archive-added", func(b *testing.B) {
		e, names := benchEngine(b, Config{}), users(4096)
		for _, name := range names {
			s := SessionID{Account: name, ID: "s1"}
			for _, ev := range []Event{
				SessionOpen{Session: s}, PushEnable{Session: s, Key: phone},
			} {
				if _, err := e.Handle(ctx, ev); err != nil {
					b.Fatal(err)
				}
			}
		}
		var parts part
		b.ReportAllocs()
		b.ResetTimer()
		b.RunParallel(func(pb *testing.PB) {
			var d Decision
			mine := parts.of(names)
			ev := ArchiveAdded{Stanza: Stanza{ID: "m1", Class: ClassImportant}}
			for i := 0; pb.Next(); i++ {
				ev.Account = mine[i%len(mine)]
				ev.Stanza.To = ev.Account
				if err := e.HandleTo(ctx, ev, &d); err != nil ||
					d.Verdicts[0].Reason != ReasonLive {
					b.Error(err, d.Verdicts)
				}
			}
		})
	})
	// This measures the time from the event to the reply of the Publisher. Each
	// account has only one event, so that no notifications are merged. The
	// memory includes the account, which the Engine reads from the Store and
	// keeps for a while.
	b.Run("publish=first", func(b *testing.B) {
		var published atomic.Int64
		store := NewMemoryStore()
		e := benchEngine(b, Config{
			Store: store, Policy: Policy{ServiceInFlight: 64},
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				published.Add(1)
				return nil
			}),
		})
		names := users(b.N)
		for _, name := range names {
			if _, err := store.Enable(ctx, Registration{
				Account: name, Key: phone, Health: Health{Succeeded: time.Now()},
			}, 0); err != nil {
				b.Fatal(err)
			}
		}
		var next atomic.Int64
		b.ReportAllocs()
		b.ResetTimer()
		b.RunParallel(func(pb *testing.PB) {
			var d Decision
			ev := Offline{Stanza: message("m1")}
			for pb.Next() {
				ev.Account = names[next.Add(1)-1]
				if err := e.HandleTo(ctx, ev, &d); err != nil || !d.Verdicts[0].Notify {
					b.Error(err, d.Verdicts)
				}
			}
		})
		if err := e.Close(ctx); err != nil {
			b.Fatal(err)
		}
		b.StopTimer()
		if n := published.Load(); n != int64(b.N) {
			b.Fatalf("%d publishes for %d events", n, b.N)
		}
		b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "publishes/s")
	})
	// This measures the same for accounts that are already in memory. Publishes
	// to a device are a second apart, and notifications in between are merged.
	b.Run("publish=merged", func(b *testing.B) {
		benchPublishes(b, Config{Policy: Policy{Remember: 16, ServiceInFlight: 64}})
	})
	// Without this interval, each event causes a publish, because the account
	// has no waiting notification when its next event is raised.
	each := Policy{Remember: 16, ServiceInFlight: 64, MinInterval: -1}
	b.Run("publish=each", func(b *testing.B) { benchPublishes(b, Config{Policy: each}) })
	// This uses a Logger with the level info.
	b.Run("publish=each/logger=info", func(b *testing.B) {
		benchPublishes(b,
			Config{Policy: each, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	})
	// This uses hooks that answer at once. They are called for the chat of each
	// stanza, and for the number of unread messages before each publish.
	b.Run("publish=each/asked=chat", func(b *testing.B) {
		benchPublishes(b, Config{Policy: each, Chats: knowsAll{}})
	})
	b.Run("publish=each/asked=unread", func(b *testing.B) {
		benchPublishes(b, Config{Policy: each, Unread: knowsAll{}})
	})
}

// benchPublishes raises events of accounts in memory from all processors, and
// counts the publishes. If the policy allows it, a goroutine returns to an
// account only after its notification was sent.
func benchPublishes(b *testing.B, cfg Config) {
	ctx := context.Background()
	const accounts = 8192
	var published atomic.Int64
	cfg.Publisher = PublisherFunc(func(context.Context, *Notification) error {
		published.Add(1)
		return nil
	})
	e := benchEngine(b, cfg)
	names := users(accounts)
	for _, name := range names {
		s := SessionID{Account: name, ID: "s1"}
		for _, ev := range []Event{
			SessionOpen{Session: s}, PushEnable{Session: s, Key: phone},
			HibernationStart{Session: s},
		} {
			if _, err := e.Handle(ctx, ev); err != nil {
				b.Fatal(err)
			}
		}
	}
	ids := make([]string, b.N/accounts+2)
	for i := range ids {
		ids[i] = fmt.Sprint("m", i)
	}
	var next atomic.Int64
	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		var d Decision
		ev := Offline{Stanza: message("")}
		for pb.Next() {
			i := int(next.Add(1) - 1)
			for cfg.Policy.MinInterval < 0 && int64(i)-published.Load() > accounts/2 {
				runtime.Gosched() // the account still has a waiting notification
			}
			ev.Account, ev.Stanza.ID = names[i%accounts], ids[i/accounts]
			if err := e.HandleTo(ctx, ev, &d); err != nil || !d.Verdicts[0].Notify {
				b.Error(err, d.Verdicts)
			}
		}
	})
	if err := e.Close(ctx); err != nil {
		b.Fatal(err)
	}
	b.StopTimer()
	n := published.Load()
	b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "publishes/s")
	b.ReportMetric(float64(b.N)/float64(max(n, 1)), "events/publish")
}

// knowsAll implements all hooks that return information about an account.
type knowsAll struct{}

func (knowsAll) Chat(context.Context, string, string) (ChatInfo, error) { return ChatInfo{}, nil }
func (knowsAll) Unread(context.Context, string) (int, error)            { return 1, nil }

func waiting(e *Engine) (n int) {
	for _, s := range e.Services() {
		n += s.Waiting
	}
	return n
}

// notifyAll enables push for each account and raises an event that notifies it.
func notifyAll(t testing.TB, e *Engine, accounts []string) {
	var d Decision
	for _, name := range accounts {
		for _, ev := range []Event{
			PushEnable{Session: SessionID{Account: name}, Key: phone},
			Offline{Account: name, Stanza: message("m1")},
		} {
			if err := e.HandleTo(context.Background(), ev, &d); err != nil {
				t.Fatal(err)
			}
		}
		if !d.Notifies() {
			t.Fatal(d.Verdicts)
		}
	}
}

// BenchmarkServices measures Engine.Services while many accounts wait for a
// push service that does not reply. Events that notify wait for that call.
func BenchmarkServices(b *testing.B) {
	for _, n := range []int{100, 10_000, 100_000} {
		b.Run(fmt.Sprintf("waiting=%d", n), func(b *testing.B) {
			e := benchEngine(b, Config{Publisher: silent, Policy: Policy{ServiceInFlight: 1}})
			notifyAll(b, e, users(n))
			b.ReportAllocs()
			for b.Loop() {
				if s := e.Services(); len(s) != 1 || s[0].Waiting < n-2 {
					b.Fatal(s)
				}
			}
			ended, cancel := context.WithCancel(context.Background())
			cancel()
			_ = e.Close(ended)
		})
	}
}

// heap returns the number of bytes in use.
func heap() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // pools release their memory in the second collection
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// BenchmarkMemory measures the memory for idle accounts and sessions.
func BenchmarkMemory(b *testing.B) {
	ctx := context.Background()
	do := func(b *testing.B, e *Engine, evs ...Event) {
		for _, ev := range evs {
			if err := e.HandleTo(ctx, ev, nil); err != nil {
				b.Fatal(err)
			}
		}
	}
	b.Run("accounts=1000000/registrations=1", func(b *testing.B) {
		const accounts = 1_000_000
		for range b.N {
			names := users(accounts)
			empty := heap()
			store := NewMemoryStore()
			e := benchEngine(b, Config{Store: store})
			for _, name := range names {
				s := SessionID{Account: name, ID: "s1"}
				do(b, e, SessionOpen{Session: s}, PushEnable{
					Session: s, Key: Key{Service: "push.example.net", Node: "node-" + name[:11]},
					Options: usualRegistration(0, "").Options,
				}, SessionClose{Session: s})
			}
			all := heap()
			runtime.KeepAlive(e)
			e = nil
			stored := heap()
			b.ReportMetric((stored-empty)/accounts, "store-B/account")
			b.ReportMetric((all-stored)/accounts, "engine-B/account")
			runtime.KeepAlive(store)
			runtime.KeepAlive(names)
		}
	})
	for _, stanzas := range []int{0, 1, 10} {
		b.Run(fmt.Sprintf("sessions=100000/state=hibernated/notified=%d", stanzas),
			func(b *testing.B) {
				const sessions = 100_000
				for range b.N {
					names := users(sessions)
					store := NewMemoryStore()
					e := benchEngine(b, Config{Store: store})
					for _, name := range names {
						s := SessionID{Account: name, ID: "s1"}
						do(b, e, PushEnable{
							Session: s, Key: Key{
								Service: "push.example.net", Node: "node-" + name[:11],
							}, Options: usualRegistration(0, "").Options,
						})
					}
					empty := heap()
					for _, name := range names {
						s := SessionID{Account: name, ID: "s1"}
						do(b, e, SessionOpen{
							Session: s, JID: name + "/phone",
							Client: "a3d1f0c2-5e0b-4c55-8d6e-0f1d2c3b4a59",
						},
							PushEnable{
								Session: s, Key: Key{
									Service: "push.example.net", Node: "node-" + name[:11],
								}, Options: usualRegistration(0, "").Options,
							}, HibernationStart{Session: s})
					}
					for i := range stanzas {
						for _, name := range names {
							do(b, e, Offline{Account: name, Stanza: message(fmt.Sprint("m", i))})
						}
					}
					for waiting(e) > 0 {
						runtime.Gosched()
					}
					b.ReportMetric((heap()-empty)/sessions, "B/session")
					if err := e.Close(ctx); err != nil {
						b.Fatal(err)
					}
					runtime.KeepAlive(names)
				}
			})
	}
}

// BenchmarkObserved measures an event with an Observer that does nothing.
//
//	go test -run '^$' -bench 'BenchmarkObserved$' -cpu 1 -count 10 .
func BenchmarkObserved(b *testing.B) {
	ctx := context.Background()
	for name, observer := range map[string]*Observer{
		"none": nil, "idle": {Decided: func(uint64, time.Time, Event, *Decision, time.Duration) {}},
		"quick": {
			Quick: true, Decided: func(uint64, time.Time, Event, *Decision, time.Duration) {},
		},
	} {
		b.Run("observer="+name+"/account=live/event=archive-added", func(b *testing.B) {
			e, names := benchEngine(b, Config{Observer: observer}), users(4096)
			for _, name := range names {
				s := SessionID{Account: name, ID: "s1"}
				for _, ev := range []Event{
					SessionOpen{Session: s}, PushEnable{Session: s, Key: phone},
				} {
					if _, err := e.Handle(ctx, ev); err != nil {
						b.Fatal(err)
					}
				}
			}
			b.ReportAllocs()
			b.ResetTimer()
			var d Decision
			ev := ArchiveAdded{Stanza: Stanza{ID: "m1", Class: ClassImportant}}
			for i := 0; b.Loop(); i++ {
				ev.Account = names[i%len(names)]
				ev.Stanza.To = ev.Account
				if err := e.HandleTo(ctx, ev, &d); err != nil ||
					d.Verdicts[0].Reason != ReasonLive {
					b.Error(err, d.Verdicts)
				}
			}
		})
	}
}
