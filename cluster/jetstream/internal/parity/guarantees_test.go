package parity_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the promises of docs/guarantees.md. Some need virtual time, a
// Store or a kill. The comment of internal/test/simulation names their tests.

// quickRetries is a Policy that repeats a failed publish almost at once.
var quickRetries = push.Policy{
	MinInterval: -1,
	RetryMin:    10 * time.Millisecond,
	RetryMax:    50 * time.Millisecond,
	ProbeEvery:  10 * time.Millisecond,
}

// stanzas returns the number of stanzas in some notifications.
func stanzas(list []push.Notification) (sum int) {
	for _, n := range list {
		sum += n.Count
	}
	return sum
}

// TestReceivedOrNotified tests the main promise.
func TestReceivedOrNotified(t *testing.T) {
	both(t, func(w *world) {
		h := w.startHost(push.Config{})
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="x"/>`))
		s.FromClient(pushhost.XML(`<iq type="set" id="e1"><enable xmlns="urn:xmpp:push:0" ` +
			`jid="push.example.net" node="phone"/></iq>`))
		deliver := func(id string) {
			m := chat(romeo, juliet, "<body>"+id+"</body>")
			h.Message(juliet, id, m)
			s.ToClient(pushhost.XML(pushhost.AddStanzaID(m, juliet, id)))
		}
		deliver("received")
		s.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="1"/>`))
		require.NoError(w, h.Wait(w.limited(), juliet))
		assert.Empty(w, w.settle())

		deliver("lost")
		s.Disconnected()
		require.NoError(w, h.Wait(w.limited(), juliet))
		assert.Equal(w, 1, stanzas(w.settle()))
	})
}

func TestNotifiedOnce(t *testing.T) {
	both(t, func(w *world) {
		w.start(push.Config{Policy: quickRetries})
		w.logIn()
		m := message(juliet, "m1")
		w.raise(push.HibernationStart{Session: phoneSession}, m, m,
			push.StanzaQueued{Session: phoneSession, Stanza: m.Stanza},
			push.StanzaQueued{Session: phoneSession, Stanza: m.Stanza})
		assert.Equal(w, 1, stanzas(w.settle()))
	})
}

func TestRepeatedUntilAccepted(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = func(_ context.Context, n *push.Notification) error {
			return []error{errNoResponse, errLater, nil}[n.Try-1]
		}
		w.start(push.Config{Policy: quickRetries})
		w.enable(juliet)
		w.raise(message(juliet, "m1"))
		assert.Len(w, w.settle(), 3)
	})
}

// During an outage, one notification waits for each phone, however many
// messages arrive.
func TestOutageEnds(t *testing.T) {
	both(t, func(w *world) {
		var works atomic.Bool
		var accepted atomic.Int64
		w.service.Reply = func(_ context.Context, n *push.Notification) error {
			if !works.Load() {
				return errNoResponse
			}
			accepted.Add(int64(n.Count))
			return nil
		}
		w.start(push.Config{Policy: quickRetries})
		accounts := users(20)
		w.enable(accounts...)
		for i := range 3 {
			for _, a := range accounts {
				w.raise(message(a, fmt.Sprint("m", i)))
			}
		}
		w.decided()
		w.awaitBroken()
		assert.LessOrEqual(w, w.Services()[0].Waiting, len(accounts))
		works.Store(true)
		w.settle()
		assert.EqualValues(w, 3*len(accounts), accepted.Load())
		assert.False(w, w.Services()[0].Broken)
	})
}

func (w *world) awaitBroken() {
	w.Helper()
	isBroken := func(s push.ServiceStatus) bool { return s.Broken }
	w.until("a service is broken", func() bool {
		return slices.ContainsFunc(w.Services(), isBroken)
	})
}

func TestPendingSurvivesRestart(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = func(context.Context, *push.Notification) error { return errLater }
		cfg := push.Config{Policy: quickRetries}
		w.start(cfg)
		w.enable(juliet)
		w.raise(message(juliet, "m1"))
		w.awaitSent(1)
		w.stop()
		failed := len(w.sent())
		w.service.SetReply(nil)
		w.start(cfg)
		assert.Equal(w, 1, w.awaitSent(failed + 1)[failed].Count)
	})
}

func TestDropHasReason(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = func(context.Context, *push.Notification) error { return push.ErrNoWayBack }
		var reason atomic.Value
		affected := func(_ string, _ time.Time, e *push.Effects) {
			for _, d := range e.Drops {
				reason.Store(d.Reason)
			}
		}
		w.start(push.Config{Policy: quickRetries, Observer: &push.Observer{Affected: affected}})
		w.enable(juliet)
		w.raise(message(juliet, "m1"))
		w.until("the Observer has the reason", func() bool {
			return reason.Load() == push.ReasonNoWayBack
		})
		assert.Equal(w, push.ReasonNoWayBack.String(), w.logged("dropped").attrs["reason"])
	})
}

// ignore is the answer of a push service that does not reply.
func ignore(ctx context.Context, _ *push.Notification) error {
	<-ctx.Done()
	return ctx.Err()
}

// ignoreMessages is like ignore, but accepts phone calls.
func ignoreMessages(ctx context.Context, n *push.Notification) error {
	if n.Class == push.ClassUrgent {
		return nil
	}
	return ignore(ctx, n)
}

// fillSlots starts with a push service that has a publish in each of its slots.
func (w *world) fillSlots() {
	const slots = 4
	w.start(push.Config{Policy: push.Policy{ServiceInFlight: slots, ReplyTimeout: time.Hour}})
	w.enable(append(users(slots), juliet)...)
	for _, a := range users(slots) {
		w.raise(message(a, "m1"))
	}
	w.awaitSent(slots)
}

func TestBrokenServiceHarmsNoOther(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = ignore
		w.fillSlots()
		other := push.Key{Service: "other.example", Node: "phone"}
		w.raise(push.PushEnable{Session: push.SessionID{Account: nurse}, Key: other})
		w.raise(message(nurse, "m1"))
		w.awaitSentTo(nurse)
	})
}

// The devices of one account must neither break a push service nor fill its
// slots.
func TestIgnoredDevicesHarmNoOther(t *testing.T) {
	both(t, func(w *world) {
		const devices = 10
		w.service.Reply = func(ctx context.Context, n *push.Notification) error {
			if n.Try == 1 {
				return errNoResponse
			}
			return ignore(ctx, n)
		}
		policy := quickRetries
		policy.MaxRegistrations = devices
		policy.ServiceInFlight = 4
		policy.ReplyTimeout = time.Hour
		policy.ProbeEvery = time.Hour
		w.start(push.Config{Policy: policy})
		w.enable(juliet)
		for i := range devices {
			key := push.Key{Service: phone.Service, Node: fmt.Sprint(i)}
			w.raise(push.PushEnable{Session: push.SessionID{Account: nurse}, Key: key})
		}
		w.raise(message(nurse, "m1"))
		isRetry := func(n push.Notification) bool { return n.Try == 2 }
		w.until("a retry is sent", func() bool { return slices.ContainsFunc(w.sent(), isRetry) })
		assert.False(w, w.Services()[0].Broken)
		w.raise(message(juliet, "m1"))
		w.awaitSentTo(juliet)
	})
}

func TestCallNeedsNoSlot(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = ignoreMessages
		w.fillSlots()
		w.raise(call(juliet))
		w.awaitSentTo(juliet)
	})
}

func TestCallPreempts(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = ignoreMessages
		w.start(push.Config{Policy: push.Policy{ReplyTimeout: time.Hour}})
		w.enable(juliet)
		w.raise(message(juliet, "m1"))
		w.awaitSent(1)
		w.raise(call(juliet))
		assert.Equal(w, push.ClassUrgent, w.awaitSent(2)[1].Class)
	})
}

func TestCallToBrokenService(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = func(context.Context, *push.Notification) error { return errNoResponse }
		w.start(push.Config{Policy: push.Policy{BreakAfter: 1, ProbeEvery: time.Hour}})
		w.enable(juliet, nurse)
		w.raise(message(nurse, "m1"))
		w.awaitBroken()
		w.raise(call(juliet))
		w.awaitSentTo(juliet)
	})
}

func TestCallPassesSlowHook(t *testing.T) {
	both(t, func(w *world) {
		gate, _ := w.gate()
		var asked atomic.Bool
		w.start(push.Config{Veto: stanzaVeto(func(r *push.Registration, _ push.Stanza) string {
			if r.Account == nurse {
				asked.Store(true)
				<-gate
			}
			return ""
		})})
		w.enable(juliet, nurse)
		go func() { _, _ = w.Handle(w.Context(), message(nurse, "m1")) }()
		w.until("the hook is running", asked.Load)
		w.raise(call(juliet))
		w.awaitSentTo(juliet)
	})
}

// The server writes to all users while it holds a lock that its Vetoer needs.
func TestBurstUnderLock(t *testing.T) {
	both(t, func(w *world) {
		var lock sync.Mutex
		veto := func(r *push.Registration, st push.Stanza) string {
			lock.Lock()
			defer lock.Unlock()
			return blockSpammer(r, st)
		}
		h := w.startHost(push.Config{Veto: stanzaVeto(veto)})
		accounts := users(400)
		w.enable(accounts...)
		lock.Lock()
		for i, a := range accounts {
			h.Message(a, "m1", chat([]string{romeo, spammer}[i%2], a, "<body>Hi</body>"))
		}
		lock.Unlock()
		for _, a := range accounts {
			require.NoError(w, h.Wait(w.limited(), a))
		}
		assert.Len(w, w.settle(), len(accounts)/2)
	})
}

// Calls that hang for some accounts do not turn the Vetoer off for the others.
func TestHangingVetoes(t *testing.T) {
	bothForHours(t, func(w *world) {
		gate, _ := w.gate()
		veto := func(r *push.Registration, st push.Stanza) string {
			if r.Account != juliet {
				<-gate
			}
			return blockSpammer(r, st)
		}
		w.start(push.Config{HookTimeout: 2 * time.Second, Veto: stanzaVeto(veto)})
		accounts := users(8)
		w.enable(append(accounts, juliet)...)
		for _, a := range accounts {
			go func() { _, _ = w.Handle(w.Context(), message(a, "m1")) }()
		}
		w.awaitSent(len(accounts))
		w.raise(spam(juliet, "m1"))
		assert.Len(w, w.settle(), len(accounts))
	})
}

// An Observer that hangs for one account does not delay the others.
func TestHangingObserver(t *testing.T) {
	both(t, func(w *world) {
		gate, _ := w.gate()
		var hangs atomic.Bool
		decided := func(_ uint64, _ time.Time, _ push.Event, d *push.Decision, _ time.Duration) {
			if d.Account == nurse {
				hangs.Store(true)
				<-gate
			}
		}
		w.start(push.Config{HookTimeout: time.Hour, Observer: &push.Observer{Decided: decided}})
		enable := push.PushEnable{Session: push.SessionID{Account: nurse}, Key: phone}
		go func() { _, _ = w.Handle(w.Context(), enable) }()
		w.until("the Observer hangs", hangs.Load)
		for i := range 100 {
			go func() { _, _ = w.Handle(w.Context(), message(nurse, fmt.Sprint("m", i))) }()
		}
		w.enable(append(users(200), juliet)...)
		w.raise(call(juliet))
		w.awaitSentTo(juliet)
	})
}

// faultyHooks implements several hooks. Each of them calls the function.
type faultyHooks func()

func (f faultyHooks) VetoStanza(*push.Registration, push.Stanza) string {
	f()
	return "blocked"
}

func (f faultyHooks) VetoPublish(context.Context, *push.Notification) string {
	f()
	return "blocked"
}

func (f faultyHooks) ResumeTimeout(push.SessionID, time.Duration, push.Reason) { f() }

func (f faultyHooks) count() (int, error) {
	f()
	return 0, nil
}

func (f faultyHooks) decided(uint64, time.Time, push.Event, *push.Decision, time.Duration) { f() }

// faults returns the ways in which the server's code can fail without an error.
func (w *world) faults() map[string]func() {
	gate, _ := w.gate()
	return map[string]func(){
		"panics": func() { panic("the server's mistake") },
		"exits":  runtime.Goexit,
		"hangs":  func() { <-gate },
	}
}

func TestFaultyHooks(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"panics", "exits", "hangs"} {
		t.Run(name, func(t *testing.T) {
			bothForHours(t, func(w *world) {
				f := faultyHooks(w.faults()[name])
				w.start(push.Config{
					HookTimeout: 50 * time.Millisecond, Veto: f, Resumption: f,
					Unread: counter(f.count), Subscriptions: counter(f.count),
					Observer: &push.Observer{Decided: f.decided},
				})
				w.logIn()
				w.raise(push.HibernationStart{Session: phoneSession},
					push.StanzaQueued{Session: phoneSession, Stanza: message(juliet, "m1").Stanza})
				w.awaitSent(1)
				for _, hook := range []string{
					"Vetoer.VetoStanza", "Vetoer.VetoPublish", "Resumption.ResumeTimeout",
					"Observer", "UnreadCounter.Unread", "SubscriptionCounter.PendingSubscriptions",
				} {
					w.until(hook+" has failed", func() bool {
						return slices.ContainsFunc(w.Hooks(), func(h push.HookStatus) bool {
							return h.Hook == hook && h.Panics+h.Overruns > 0
						})
					})
				}
			})
		})
	}
}

func TestFaultyPublisher(t *testing.T) {
	bothForHours(t, func(w *world) {
		faults := w.faults()
		w.service.Reply = func(_ context.Context, n *push.Notification) error {
			name, _, _ := strings.Cut(n.Account, "@")
			if fault := faults[name]; fault != nil {
				fault()
			}
			return nil
		}
		w.start(push.Config{Policy: push.Policy{
			ServiceInFlight: 1, ReplyTimeout: 50 * time.Millisecond, RetryMin: time.Hour,
			RetryMax: time.Hour,
		}})
		for _, name := range []string{"panics", "exits", "hangs", "juliet"} {
			account := name + "@example.com"
			w.enable(account)
			w.raise(message(account, "m1"))
			w.awaitSentTo(account)
		}
		ctx := w.limited()
		_ = w.Close(ctx) // an Engine may report the notification that hangs
		assert.NoError(w, ctx.Err(), "Close has waited for the Publisher")
	})
}

func (w *world) disable(account string) {
	w.Helper()
	w.raise(push.PushDisable{Session: push.SessionID{Account: account}, Key: phone})
}

func TestDisabledWhileWaiting(t *testing.T) {
	both(t, func(w *world) {
		gate, open := w.gate()
		w.service.Reply = func(context.Context, *push.Notification) error {
			<-gate
			return nil
		}
		w.fillSlots()
		before := w.sent()
		w.raise(message(juliet, "m1"))
		w.disable(juliet)
		open()
		assert.Equal(w, before, w.settle())
	})
}

func TestDisabledDuringHook(t *testing.T) {
	both(t, func(w *world) {
		gate, open := w.gate()
		var asked atomic.Bool
		w.start(push.Config{Unread: counter(func() (int, error) {
			asked.Store(true)
			<-gate
			return 1, nil
		})})
		w.enable(juliet)
		w.raise(message(juliet, "m1"))
		w.until("the hook is running", asked.Load)
		w.disable(juliet)
		open()
		w.logged("push: notification dropped")
		assert.Empty(w, w.sent())
	})
}

func TestPrivacy(t *testing.T) {
	both(t, func(w *world) {
		if w.isCluster() {
			admin := w.dial(nats.UserInfo("admin", "admin"))
			_, err := admin.Subscribe(">", func(m *nats.Msg) {
				assert.NotContains(w, string(m.Data), "balcony", "the text is in NATS")
			})
			require.NoError(w, err)
			require.NoError(w, admin.FlushTimeout(patience))
		}
		w.service.Reply = func(context.Context, *push.Notification) error { return errGone }
		w.start(push.Config{Veto: stanzaVeto(blockSpammer)})
		w.raise(push.PushEnable{
			Session: push.SessionID{Account: juliet}, Key: phone,
			Options: []push.Field{{Var: "secret", Values: []string{"s3cret"}}},
		})
		w.raise(archived(romeo, juliet, "m1", "<body>balcony</body>"))
		w.logged("push: registration disabled")
		w.stop()
		assert.NotRegexp(w, "balcony|romeo", fmt.Sprint(w.sent()))
		w.mu.Lock()
		defer w.mu.Unlock()
		assert.NotRegexp(w, "balcony|romeo|s3cret", fmt.Sprint(w.records))
	})
}

// A server names the device of a token that has come over HTTP. The app is not
// notified while it is open, whether it has logged in before or after that.
func TestEnableNamesDevice(t *testing.T) {
	both(t, func(w *world) {
		w.start(push.Config{})
		w.raise(push.SessionOpen{Session: phoneSession, JID: juliet + "/a", Client: "c"},
			push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone, Client: "c"},
			message(juliet, "1"))
		require.Empty(w, w.settle(), "the earlier session")
		w.raise(push.SessionClose{Session: phoneSession})
		w.stop()

		w.start(push.Config{})
		before := len(w.settle())
		next := push.SessionID{Account: juliet, ID: "next"}
		w.raise(push.SessionOpen{Session: next, JID: juliet + "/b", Client: "c"},
			message(juliet, "2"))
		require.Len(w, w.settle(), before, "a session after a restart")
	})
}

// Package ownapp finds a device's earlier token in the Store or at the owner.
func TestOwnAppReplacesToken(t *testing.T) {
	const service = "apns.example.com"
	own := ownapp.Config{SharedTokens: true, APNs: []ownapp.App{{
		Service: service, URL: "https://apns.invalid", BundleID: "com.example.chat",
		AccessToken: func(context.Context) (string, error) { return "", errNoResponse },
	}}}
	both(t, func(w *world) {
		cfg := w.complete(push.Config{Policy: push.Policy{CarryStanzas: true}})
		host, _, devices, err := ownapp.Start(own, cfg, w.create)
		require.NoError(w, err)
		w.Cleanup(func() { _ = host.Close(w.Context()) })
		host.Open(pushhost.Client{JID: juliet + "/a", ID: "phone"})
		for _, token := range []string{"aa01", "dd04"} {
			tokens := ownapp.Tokens{Service: service, Token: token}
			require.NoError(w, devices.Register(w.Context(), juliet, "phone", tokens))
			status := w.inspect(juliet)
			require.Len(w, status.Registrations, 1)
			require.Len(w, status.Sessions, 1)
			assert.Equal(w, token, status.Sessions[0].Bound.Node)
		}
		require.NoError(w, devices.Unregister(w.Context(), juliet, "phone"))
		assert.Empty(w, w.inspect(juliet).Registrations)
	})
}
