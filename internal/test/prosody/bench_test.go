package prosody

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/trace"
)

// BenchmarkWhoAndWhen measures a random trace of many accounts. Each event is
// decided, all notifications are sent and accepted at once, and each Decision
// is explained as by pushreplay. The trace is parsed before. ns/event is the
// time for one of its 200,000 events.
func BenchmarkWhoAndWhen(b *testing.B) {
	const events, accounts = 200_000, 2000
	var data bytes.Buffer
	require.NoError(b, Generate(&data, 1, Options{Events: events, Accounts: accounts}))
	var recs []*trace.Record
	for r := trace.NewReader(&data); ; {
		rec, err := r.Next()
		if err == io.EOF {
			break
		}
		require.NoError(b, err)
		if rec.Event != nil {
			recs = append(recs, rec)
		}
	}
	b.Run(fmt.Sprintf("accounts=%d/events=%d", accounts, events), func(b *testing.B) {
		decisions, publishes := 0, 0
		b.ReportAllocs()
		for b.Loop() {
			r := trace.NewReplay(func(l *trace.Line) {
				switch l.Kind {
				case "decision":
					decisions++
				case "publish":
					publishes++
				}
			})
			for _, rec := range recs {
				if err := r.Step(rec); err != nil {
					b.Fatal(err)
				}
			}
		}
		if decisions < b.N*events/2 || publishes < b.N*events/20 {
			b.Fatal(decisions, publishes)
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(recs)), "ns/event")
	})
	// This measures the accounts without package trace. The difference is the
	// time that the replay itself takes.
	b.Run("accounts-alone", func(b *testing.B) {
		decisions, publishes := 0, 0
		var d push.Decision
		var due []push.Key
		b.ReportAllocs()
		for b.Loop() {
			all := make(map[string]inside.Account, accounts)
			for i, rec := range recs {
				name, now := rec.Event.Subject().Account, rec.Time()
				a := all[name]
				if a == nil {
					a = inside.OpenAccount(name, nil)
					all[name] = a
				}
				a.Handle(rec.Event, push.Facts{Now: now, Number: uint64(i + 1)}, &d)
				decisions++
				due = a.Due(now, due[:0], nil)
				for _, k := range due {
					if _, ok := a.Begin(k, now, nil); ok {
						publishes++
						a.End(k, push.Reply{}, now, nil)
					}
				}
			}
		}
		if decisions < b.N*events/2 || publishes < b.N*events/20 {
			b.Fatal(decisions, publishes)
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(recs)), "ns/event")
	})
}
