package push

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/wishes"
)

// This file tests the times that a host hands to an Engine whose clock differs
// from the system clock.

// skewedEngine is an Engine on which Juliet's phone has enabled push.
type skewedEngine struct {
	*Engine
	t    *testing.T
	sent chan Notification
}

var skewedPhone = SessionID{Account: testAccount, ID: "s1"}

// eachSkew runs a test in virtual time with a right clock, after a suspension
// or a step ahead, and after a step back. The Engine has the hooks of cfg.
func eachSkew(t *testing.T, cfg Config, test func(*testing.T, *skewedEngine)) {
	for _, skew := range []time.Duration{0, time.Hour, -time.Hour} {
		run := func(t *testing.T) {
			e := &skewedEngine{t: t, sent: make(chan Notification, 10)}
			publish := func(_ context.Context, n *Notification) error {
				e.sent <- *n
				return nil
			}
			var err error
			e.Engine, err = New(Config{
				Host: "example.com", Store: NewMemoryStore(),
				Publisher: PublisherFunc(publish), Veto: cfg.Veto, Chats: cfg.Chats,
				Policy: Policy{CarryStanzas: true},
			})
			require.NoError(t, err)
			defer e.Close(t.Context())
			e.wall = e.wall.Add(-skew)
			e.raise(SessionOpen{Session: skewedPhone})
			e.raise(PushEnable{Session: skewedPhone, Service: "push.example.net"})
			test(t, e)
		}
		t.Run(skew.String(), func(t *testing.T) { synctest.Test(t, run) })
	}
}

func (e *skewedEngine) raise(ev Event) {
	_, err := e.Handle(e.t.Context(), ev)
	require.NoError(e.t, err)
}

// delayingVeto delays each notification until the time that it returns.
type delayingVeto func(*Notification) time.Time

func (delayingVeto) VetoStanza(*Registration, Stanza) string { return "" }

func (v delayingVeto) VetoPublish(_ context.Context, n *Notification) string {
	n.NotBefore = v(n)
	return ""
}

func TestNotBeforeWithSkew(t *testing.T) {
	const delay = 10 * time.Second
	var began time.Time
	for name, veto := range map[string]delayingVeto{
		"system clock": func(*Notification) time.Time { return began.Add(delay) },
		"Since":        func(n *Notification) time.Time { return n.Since.Add(delay) },
	} {
		t.Run(name, func(t *testing.T) {
			eachSkew(t, Config{Veto: veto}, func(t *testing.T, e *skewedEngine) {
				began = time.Now()
				e.raise(Offline{Account: testAccount, Stanza: Stanza{ID: "1", Class: ClassImportant}})
				n := <-e.sent
				expect(t, "the delay", time.Since(began), delay)
				expect(t, "the error of Since", n.Since.Sub(began), 0)
			})
		})
	}
}

// The accounts of a cluster do not use the clock of its dispatcher.
func TestNotBeforeWithSkewInCluster(t *testing.T) {
	for _, skew := range []time.Duration{time.Hour, -time.Hour} {
		want := time.Now().Add(30 * time.Minute)
		d, err := newNodeDispatcher(Config{
			Host:      "example.com",
			Publisher: PublisherFunc(func(context.Context, *Notification) error { return nil }),
			Veto:      delayingVeto(func(*Notification) time.Time { return want }),
		}, struct{ clusterAccounts }{})
		require.NoError(t, err)
		d.wall = d.wall.Add(-skew)
		reply := d.vetoPublish(t.Context(), &Notification{Account: testAccount})
		expect(t, "NotBefore", reply.NotBefore, want)
		d.Stop(t.Context())
	}
}

func TestUntilWithSkew(t *testing.T) {
	for name, event := range map[string]func(until time.Time) Event{
		"HibernationStart": func(until time.Time) Event {
			return HibernationStart{Session: skewedPhone, Until: until}
		},
		"SessionRestored": func(until time.Time) Event {
			return SessionRestored{Session: skewedPhone, Hibernated: true, Until: until}
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachSkew(t, Config{}, func(t *testing.T, e *skewedEngine) {
				e.raise(event(time.Now().Add(10 * time.Minute)))
				for _, want := range []int{1, 0} {
					time.Sleep(9 * time.Minute)
					status, err := e.Inspect(t.Context(), testAccount)
					expect(t, "the error", err, nil)
					expect(t, "the number of sessions", len(status.Sessions), want)
				}
			})
		})
	}
}

// A phone in a room is woken 36 hours after it has lost its connection.
func TestSinceWithSkew(t *testing.T) {
	eachSkew(t, Config{}, func(t *testing.T, e *skewedEngine) {
		since := time.Now().Add(-24 * time.Hour)
		e.raise(SessionRestored{
			Session: skewedPhone, Bound: Key{Service: "push.example.net"}, IsBound: true,
			Hibernated: true, Extended: true, InRoom: FactYes, Since: since,
		})
		<-e.sent
		expect(t, "the time until the wake-up", time.Since(since), 36*time.Hour)
	})
}

// muteUntil mutes all chats until a time, and counts its queries.
type muteUntil struct {
	end     time.Time
	queries int
}

func (m *muteUntil) Chat(context.Context, string, string) (info ChatInfo, _ error) {
	m.queries++
	if time.Now().Before(m.end) {
		info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
		info.Expires = m.end
	}
	return info, nil
}

// The host is asked once during a mute, and again as soon as it has ended.
func TestExpiresWithSkew(t *testing.T) {
	mute := new(muteUntil)
	eachSkew(t, Config{Chats: mute}, func(t *testing.T, e *skewedEngine) {
		*mute = muteUntil{end: time.Now().Add(5 * time.Second)}
		for _, id := range []string{"1", "2", "3"} {
			e.raise(Offline{Account: testAccount, Stanza: Stanza{
				ID: id, From: "romeo@example.net/a", Class: ClassImportant,
			}})
			time.Sleep(3 * time.Second)
		}
		expect(t, "the number of queries", mute.queries, 2)
		expect(t, "the number of alerts", len(e.sent), 1)
	})
}

// A call rings for a minute. An older one is a missed call.
func TestCallSentWithSkew(t *testing.T) {
	for age, want := range map[time.Duration]Class{
		10 * time.Second: ClassUrgent,
		10 * time.Minute: ClassImportant,
	} {
		eachSkew(t, Config{}, func(t *testing.T, e *skewedEngine) {
			sent := time.Now().Add(-age)
			call := &Call{ID: "c1", Sent: sent}
			e.raise(Offline{Account: testAccount, Stanza: Stanza{
				ID: "1", Class: ClassUrgent, Content: ContentCall, Details: &Details{Call: call},
			}})
			n := <-e.sent
			expect(t, "the class", n.Class, want)
			expect(t, "the error of Sent", n.Carried[0].Stanza.Details.Call.Sent.Sub(sent), 0)
			expect(t, "the age of the stanza", time.Since(n.Carried[0].Time), 0)
			expect(t, "the host's Sent", call.Sent, sent)
		})
	}
}

// In real time, each reading of the two clocks differs by some nanoseconds.
func TestSkewIsStable(t *testing.T) {
	var h hostCode
	h.start = time.Now()
	h.wall = h.start.Round(0).Add(-time.Hour)
	first := h.skew()
	for range 1000 {
		if got := h.skew(); got != first {
			t.Fatalf("skew() = %v, and earlier %v", got, first)
		}
	}
}
