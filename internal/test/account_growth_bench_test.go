package test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	. "github.com/xmpp-push/push"
)

// BenchmarkGrowth shows whether time and memory grow linearly. It reports both
// per element. The elements are accounts whose phone has no session and is
// notified of a message, registrations of one account that are notified of an
// archived message, and stanzas in the queue of a phone that loses its
// connection.
//
//	go test -run '^$' -bench Growth -benchtime 1x -cpu 1 .
func BenchmarkGrowth(b *testing.B) {
	grows := func(what string, sizes []int, do func(b *testing.B, n int) (kept any)) {
		for _, n := range sizes {
			b.Run(fmt.Sprintf("%s=%d", what, n), func(b *testing.B) {
				var took time.Duration
				var heap uint64
				for b.Loop() {
					before := inUse()
					began := time.Now()
					kept := do(b, n)
					took = time.Since(began)
					heap = inUse() - before
					runtime.KeepAlive(kept)
				}
				b.ReportMetric(float64(took.Nanoseconds())/float64(n), "ns/"+what)
				b.ReportMetric(float64(int64(heap))/float64(n), "B/"+what)
			})
		}
	}
	grows("account", []int{10_000, 100_000, 1_000_000}, func(b *testing.B, n int) any {
		e := benchEngine(b, Config{Policy: Policy{MinInterval: -1}})
		var d Decision
		for _, name := range users(n) {
			for _, ev := range []Event{
				PushEnable{Session: SessionID{Account: name}, Key: phone},
				Offline{Account: name, Stanza: message("m1")},
			} {
				if err := e.HandleTo(context.Background(), ev, &d); err != nil {
					b.Fatal(err)
				}
			}
		}
		return e
	})
	grows("registration", []int{10, 100, 1000}, func(b *testing.B, n int) any {
		nodes := make([]string, n)
		for i := range nodes {
			nodes[i] = fmt.Sprintf("n%04d", i)
		}
		a := NewAccount(juliet, nil, registered(nodes...))
		var d Decision
		for i := range 1000 {
			a.Handle(ArchiveAdded{Account: juliet, Stanza: message(fmt.Sprint("m", i))},
				Facts{Now: newYear, Number: uint64(i)}, &d)
		}
		if len(d.Verdicts) != n || !d.Notifies() {
			b.Fatal(len(d.Verdicts))
		}
		return a
	})
	grows("stanza", []int{100, 1000, 10_000}, func(b *testing.B, n int) any {
		queue := make([]Stanza, n)
		for i := range queue {
			queue[i] = message(fmt.Sprint("m", i))
		}
		a := NewAccount(juliet, nil, registered("n1"))
		var d Decision
		a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: newYear}, &d)
		a.Handle(PushEnable{
			Session: phoneSession, Key: Key{Service: "push.example.net", Node: "n1"},
		}, Facts{Now: newYear}, &d)
		a.Handle(HibernationStart{Session: phoneSession, Stanzas: queue}, Facts{Now: newYear}, &d)
		if !d.Notifies() {
			b.Fatal(d.Verdicts)
		}
		return a
	})
}

func inUse() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
