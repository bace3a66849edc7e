package test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// veto is a Vetoer that calls the functions in its fields. If one is nil,
// nothing is vetoed.
type veto struct {
	stanza  func(r *Registration, st Stanza) string
	publish func(n *Notification) string
}

func (v veto) VetoStanza(r *Registration, st Stanza) string {
	if v.stanza == nil {
		return ""
	}
	return v.stanza(r, st)
}

func (v veto) VetoPublish(_ context.Context, n *Notification) string {
	if v.publish == nil {
		return ""
	}
	return v.publish(n)
}

func TestVeto(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		var drops []Drop
		var replies []Reply
		memory := NewMemoryStore()
		e := newEngine(t, Config{Publisher: &svc, Store: memory, Veto: veto{
			stanza: func(r *Registration, st Stanza) string {
				assert.Equal(t, phone, r.Key)
				if st.From == "tybalt@example.net" {
					return "muted contact"
				}
				return ""
			},
			publish: func(n *Notification) string {
				if n.Count == 1 {
					return "quiet hours"
				}
				n.Body, n.Unread = "changed", 17
				return ""
			},
		}, Observer: &Observer{
			Affected: func(_ string, _ time.Time, eff *Effects) {
				drops = append(drops, eff.Drops...)
			},
			Replied: func(_ time.Time, _ *Notification, r Reply, res Result, _ time.Duration) {
				replies = append(replies, r)
			},
		}})
		handle(t, e, SessionOpen{Session: phoneSession},
			PushEnable{Session: phoneSession, Key: phone})
		muted := message("m1")
		muted.From = "tybalt@example.net"
		d := handle(t, e, Offline{Account: juliet, Stanza: muted})
		assert.Equal(t, []Verdict{
			{Key: phone, Rule: RuleVeto, Reason: ReasonVeto, Detail: "muted contact",
				Class: ClassImportant, Stanzas: d.Verdicts[0].Stanzas},
		}, d.Verdicts)
		d = handle(t, e,
			HibernationStart{Session: phoneSession, Stanzas: []Stanza{muted, message("m2")}})
		assert.Equal(t, []string{"m2"}, d.Verdicts[0].Stanzas,
			"want only the vetoed stanza left out")
		synctest.Wait()
		assert.Empty(t, svc.published())
		assert.Equal(t, []Reply{{Vetoed: "quiet hours"}}, replies)
		require.Len(t, drops, 1)
		assert.Equal(t, Drop{
			Key: phone, Class: ClassImportant, Count: 1, Events: drops[0].Events,
			Reason: ReasonVeto, Detail: "quiet hours",
		}, drops[0])
		assert.Equal(t, Health{}, health(t, memory), "a veto changed the registration's Health")

		handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m3")},
			StanzaQueued{Session: phoneSession, Stanza: message("m4")})
		require.NoError(t, e.Close(t.Context()))
		require.Len(t, svc.published(), 1)
		assert.Equal(t, "changed", svc.published()[0].Body)
		assert.Equal(t, 17, svc.published()[0].Unread)
	})
}

type unread func(account string) (int, error)

func (u unread) Unread(_ context.Context, account string) (int, error) { return u(account) }

func TestUnreadCounter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		n, err, slow := 42, error(nil), false
		e := newEngine(t, Config{Publisher: &svc, Unread: unread(func(account string) (int, error) {
			assert.Equal(t, juliet, account)
			if slow {
				// Like a hook that returns because its context is done.
				time.Sleep(5*time.Second + 10*time.Millisecond)
			}
			return n, err
		})})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		send := func(id string) int {
			handle(t, e, Offline{Account: juliet, Stanza: message(id)})
			synctest.Wait()
			got := svc.published()
			return got[len(got)-1].Unread
		}
		assert.Equal(t, 42, send("m1"))
		n = 0
		assert.Equal(t, 0, send("m2"), "want the 0 that UnreadCounter returned")
		n = -5
		assert.Equal(t, 0, send("m3"))
		n, err = 7, errors.New("database is away")
		assert.Equal(t, 4, send("m4"),
			"want the Engine's own count after an error of UnreadCounter")
		slow = true
		handle(t, e, Offline{Account: juliet, Stanza: message("m5")})
		pass(6 * time.Second)
		got := svc.published()
		require.Len(t, got, 5)
		assert.Equal(t, 5, got[4].Unread,
			"want the Engine's own count after UnreadCounter timed out")
		require.NoError(t, e.Close(t.Context()))
	})
}

type liveness func(account string) ([]Key, error)

func (l liveness) Elsewhere(_ context.Context, account string) ([]Key, error) { return l(account) }

func TestLiveness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		asked := 0
		var err error
		e := newEngine(t, Config{Publisher: &svc, Veto: veto{},
			Liveness: liveness(func(account string) ([]Key, error) {
				asked++
				return []Key{phone, node("nobody's")}, err
			})})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			PushEnable{Session: SessionID{Account: juliet}, Key: node("tablet")})
		d := handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		require.Len(t, d.Verdicts, 2)
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason)
		assert.True(t, d.Verdicts[1].Notify)
		assert.Equal(t, 1, asked)
		d = handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		assert.True(t, d.Verdicts[0].Notify, "Liveness was used for an Offline event")
		assert.Equal(t, 1, asked)
		err = errors.New("cluster is split")
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
		assert.True(t, d.Verdicts[1].Notify, "no notification after an error of Liveness")
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestOptionalHooks implements each optional hook alone. The Engine must not
// call the others. Each error of a hook must be logged once.
func TestOptionalHooks(t *testing.T) {
	down := errors.New("database is away")
	broken := &directory{chat: func(string) (ChatInfo, error) {
		return ChatInfo{}, down
	}, contact: func(string) (bool, error) { return false, down }}
	for name, c := range map[string]struct {
		cfg  Config
		text string
	}{
		"Unread": {
			Config{Unread: unread(func(string) (int, error) { return 0, down })},
			"push: UnreadCounter failed",
		},
		"Subscriptions": {
			Config{Subscriptions: subscriptions(func(string) (int, error) { return 0, down })},
			"push: SubscriptionCounter failed",
		},
		"Liveness": {
			Config{Liveness: liveness(func(string) ([]Key, error) { return nil, down })},
			"push: Liveness failed",
		},
		"Chats":    {Config{Chats: broken}, "push: Chats failed"},
		"Contacts": {Config{Contacts: broken}, "push: Contacts failed"},
		"Veto":     {Config{Veto: veto{}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				var log bytes.Buffer
				c.cfg.Publisher, c.cfg.Logger = &svc, slog.New(slog.NewTextHandler(&log, nil))
				c.cfg.Store = NewMemoryStore()
				e := newEngine(t, c.cfg)
				handle(t, e, PushEnable{
					Session: SessionID{Account: juliet}, Key: phone,
					Wishes: &wishes.Wishes{IgnoreUnknown: true},
				})
				d := handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
				assert.True(t, d.Notifies())
				require.NoError(t, e.Close(t.Context()))
				assert.Len(t, svc.published(), 1)
				assert.Empty(t, e.Hooks())
				if c.text == "" {
					assert.NotContains(t, log.String(), "level=WARN")
					return
				}
				assert.Equal(t, 1, strings.Count(log.String(), "level=WARN"), log.String())
				assert.Contains(t, log.String(),
					fmt.Sprintf("level=WARN msg=%q account=%s error=%q", c.text, juliet, down))
			})
		})
	}
}

// TestContactsWithoutChats checks that a host that only implements Contacts is
// asked about people, but not about rooms.
func TestContactsWithoutChats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := &directory{contact: func(string) (bool, error) { return false, nil }}
		e := newEngine(t, Config{Publisher: &service{}, Contacts: host})
		handle(t, e, PushEnable{
			Session: SessionID{Account: juliet}, Key: phone,
			Wishes: &wishes.Wishes{IgnoreUnknown: true},
		})
		d := handle(t, e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
		assert.True(t, d.Answers.None())
		assert.Zero(t, host.contacts)
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		assert.Equal(t, ReasonNotContact, d.Verdicts[0].Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestHookPanicIsLoggedOnce lets a hook panic repeatedly. Only the first panic
// is logged, with its stack, and all are counted.
func TestHookPanicIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		var log bytes.Buffer
		e := newEngine(t, Config{
			Store: NewMemoryStore(), Publisher: &svc,
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Unread: unread(func(string) (int, error) { panic("at the disco") }),
		})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		for i := range 3 {
			handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint(i))})
			synctest.Wait()
		}
		require.NoError(t, e.Close(t.Context()))
		assert.Equal(t, []HookStatus{{Hook: "UnreadCounter.Unread", Panics: 3}}, e.Hooks())
		assert.Len(t, svc.published(), 3)
		assert.Equal(t, 1, strings.Count(log.String(), "level=ERROR"))
		for _, text := range []string{
			`hook=UnreadCounter.Unread panic="at the disco"`, "engine_hooks_test.go",
		} {
			assert.Contains(t, log.String(), text)
		}
	})
}

// TestHookHangsForOneAccount lets a hook hang for one account. The account's
// events continue without the hook, and it is still called for other accounts.
func TestHookHangsForOneAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		free := make(chan struct{})
		e := newEngine(t, Config{Publisher: &svc, Unread: unread(func(account string) (int, error) {
			if account == juliet {
				<-free
			}
			return 7, nil
		})})
		unread := func(account, id string) int {
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Offline{Account: account, Stanza: message(id)})
			pass(10 * time.Second)
			got := svc.published()
			require.Equal(t, account, got[len(got)-1].Account)
			return got[len(got)-1].Unread
		}
		assert.Equal(t, 1, unread(juliet, "m1"))
		assert.Equal(t, 7, unread("nurse@example.com", "m1"))
		assert.Equal(t, 2, unread(juliet, "m2"))
		assert.Equal(t, []HookStatus{
			{Hook: "UnreadCounter.Unread", Overruns: 1, Skipped: 1, Hanging: 1},
		}, e.Hooks())
		close(free)
		synctest.Wait()
		assert.Equal(t, 7, unread(juliet, "m3"))
		assert.Equal(t, []HookStatus{{Hook: "UnreadCounter.Unread", Overruns: 1, Skipped: 1}},
			e.Hooks())
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestHookHangsForManyAccounts lets a hook hang for the maximum number of
// accounts. It must not be called for any account until a call returns.
func TestHookHangsForManyAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		free := make(chan struct{})
		e := newEngine(t, Config{Publisher: &svc, Unread: unread(func(account string) (int, error) {
			if account < "user256" {
				<-free
			}
			return 7, nil
		})})
		send := func(i int) int {
			account := fmt.Sprintf("user%03d@example.com", i)
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Offline{Account: account, Stanza: message("m1")})
			pass(6 * time.Second)
			got := svc.published()
			return got[len(got)-1].Unread
		}
		for i := range 255 {
			send(i)
		}
		assert.Equal(t, 7, send(256))
		assert.Equal(t, 1, send(255))
		assert.Equal(t, 1, send(257))
		assert.Equal(t, []HookStatus{
			{Hook: "UnreadCounter.Unread", Overruns: 256, Skipped: 1, Hanging: 256},
		}, e.Hooks())
		close(free)
		synctest.Wait()
		assert.Equal(t, 7, send(258))
		require.NoError(t, e.Close(t.Context()))
	})
}

type subscriptions func(account string) (int, error)

func (s subscriptions) PendingSubscriptions(_ context.Context, account string) (int, error) {
	return s(account)
}

// TestClientID tests R14: if a client does not enable push again, its session
// is bound by the client's ID, even after a restart.
func TestClientID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := NewMemoryStore()
		e := newEngine(t, Config{Publisher: &svc, Store: memory})
		handle(t, e, SessionOpen{Session: phoneSession, Client: "c1"},
			PushEnable{Session: phoneSession, Key: phone}, SessionClose{Session: phoneSession})
		require.NoError(t, e.Close(t.Context()))
		assert.Equal(t, "c1", stored(t, memory, juliet)[0].Client)

		e = newEngine(t, Config{Publisher: &svc, Store: memory})
		other := SessionID{Account: juliet, ID: "s2"}
		d := handle(t, e, SessionOpen{Session: other, Client: "c2"})
		assert.Empty(t, d.Changes)
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		assert.True(t, d.Notifies(), "SessionOpen bound a session with another client ID")
		again := SessionID{Account: juliet, ID: "s3"}
		d = handle(t, e, SessionOpen{Session: again, Client: "c1"})
		assert.Equal(t, []Change{
			{Key: phone, Kind: ChangeBound, Session: "s3", Rule: RuleClient,
				Reason: ReasonClientID},
		}, d.Changes)
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason)
		d = handle(t, e, HibernationStart{Session: again, Stanzas: []Stanza{message("m2")}})
		assert.True(t, d.Notifies())
		require.NoError(t, e.Close(t.Context()))
	})
}

type resumption func(session SessionID, timeout time.Duration, reason Reason)

func (r resumption) ResumeTimeout(session SessionID, timeout time.Duration, reason Reason) {
	r(session, timeout, reason)
}

// TestResumption checks the Advice that reaches the host, and that the Engine
// withdraws it when its cause has ended.
func TestResumption(t *testing.T) {
	type advice struct {
		after   time.Duration
		timeout time.Duration
		reason  Reason
	}
	asleep := advice{0, 72 * time.Hour, ReasonAsleep}
	plain := Stanza{ID: "plain", Class: ClassPlain}
	for name, c := range map[string]struct {
		policy Policy
		play   func(t *testing.T, e *Engine, m Store)
		want   []advice
	}{
		"no event": {play: func(t *testing.T, e *Engine, _ Store) {
			pass(time.Hour)
		}, want: []advice{asleep}},
		"plain stanza": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, StanzaQueued{Session: phoneSession, Stanza: plain})
			pass(time.Hour)
		}, want: []advice{asleep}},
		"message": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
			pass(time.Hour)
		}, want: []advice{asleep, {time.Second, 0, ReasonWoken}}},
		"resumed": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, HibernationEnd{Session: phoneSession})
		}, want: []advice{asleep}},
		"disabled": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, PushDisable{Session: phoneSession, Key: phone})
		}, want: []advice{asleep, {0, 0, ReasonDisabledByUser}}},
		"revoked": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, AffiliationNone{Account: juliet, Key: phone})
		}, want: []advice{asleep, {0, 0, ReasonRevoked}}},
		"account removed": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, AccountRemoved{Account: juliet})
		}, want: []advice{asleep, {0, 0, ReasonAccount}}},
		"removed elsewhere": {play: func(t *testing.T, e *Engine, m Store) {
			remove(t, m, phone)
			require.NoError(t, e.Refresh(t.Context(), juliet))
		}, want: []advice{asleep, {0, 0, ReasonRemoved}}},
		"disabled elsewhere": {play: func(t *testing.T, e *Engine, m Store) {
			require.NoError(t, m.Update(t.Context(), juliet, phone, Update{Disabled: time.Now()}))
			require.NoError(t, e.Refresh(t.Context(), juliet))
		}, want: []advice{asleep, {0, 0, ReasonErrors}}},
		"evicted": {policy: Policy{MaxRegistrations: 1}, play: func(t *testing.T, e *Engine,
			_ Store) {
			pass(time.Second)
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: node("new")})
		}, want: []advice{asleep, {time.Second, 0, ReasonLimit}}},
		"fatal error": {play: func(t *testing.T, e *Engine, _ Store) {
			handle(t, e, Ping{Account: juliet})
			pass(time.Second)
		}, want: []advice{asleep, {0, 0, ReasonErrors}}},
		"negative MaxResume": {
			policy: Policy{MaxResume: -1}, play: func(t *testing.T, e *Engine, _ Store) {},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []advice
				var began time.Time
				memory := NewMemoryStore()
				svc := service{answer: func(n *Notification) error {
					if n.Count == 0 {
						return &ReplyError{Type: "cancel", Condition: "gone"}
					}
					return nil
				}}
				e := newEngine(t,
					Config{Publisher: &svc, Store: memory, Policy: c.policy,
						Resumption: resumption(func(session SessionID, timeout time.Duration,
							reason Reason) {
							assert.Equal(t, phoneSession, session)
							got = append(got, advice{time.Since(began), timeout, reason})
						})})
				handle(t, e, SessionOpen{Session: phoneSession},
					PushEnable{Session: phoneSession, Key: phone})
				began = time.Now()
				handle(t, e, HibernationStart{Session: phoneSession, Stanzas: nil})
				c.play(t, e, memory)
				assert.Equal(t, c.want, got)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestWakeBefore checks that a session gets one silent wake-up before it can no
// longer be resumed, if it was hibernated all the time. Other sessions get
// none.
func TestWakeBefore(t *testing.T) {
	for name, c := range map[string]struct {
		ev   Event
		want []time.Duration
	}{
		"asleep":  {nil, []time.Duration{72*time.Hour - 2*time.Minute}},
		"woken":   {StanzaQueued{Session: phoneSession, Stanza: message("m1")}, []time.Duration{time.Hour + time.Second}},
		"resumed": {HibernationEnd{Session: phoneSession}, nil},
		"closed":  {SessionClose{Session: phoneSession}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				var at []time.Duration
				began := time.Now()
				svc.answer = func(n *Notification) error {
					at = append(at, time.Since(began))
					return nil
				}
				e := newEngine(t,
					Config{Publisher: &svc, Policy: Policy{WakeBefore: 2 * time.Minute}})
				handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
					Session: phoneSession, Key: phone,
				}, HibernationStart{Session: phoneSession, Stanzas: nil})
				pass(time.Hour)
				if c.ev != nil {
					handle(t, e, c.ev)
				}
				pass(100 * time.Hour)
				assert.Equal(t, c.want, at)
				if name == "asleep" {
					n := svc.published()[0]
					assert.Equal(t, ClassPlain, n.Class)
					assert.Empty(t, n.Body)
					assert.Zero(t, n.Count)
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestPublisherCallsEngine calls the Engine from its Publisher for the same
// account.
func TestPublisherCallsEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var e *Engine
		calls := 0
		e = newEngine(t,
			Config{Publisher: PublisherFunc(func(ctx context.Context, n *Notification) error {
				if calls++; calls > 5 {
					return nil
				}
				for _, ev := range []Event{
					Offline{Account: juliet, Stanza: message(fmt.Sprint("m", calls))},
					SessionOpen{Session: phoneSession},
					PushEnable{Session: phoneSession, Key: phone},
				} {
					_, err := e.Handle(ctx, ev)
					assert.NoError(t, err)
				}
				st, err := e.Inspect(ctx, juliet)
				assert.NoError(t, err)
				assert.True(t, st.Registrations[0].InFlight)
				assert.NoError(t, e.Refresh(ctx, juliet))
				assert.Equal(t, 1, e.Services()[0].InFlight)
				return nil
			})})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Ping{Account: juliet})
		synctest.Wait()
		require.NoError(t, e.Close(t.Context()))
		assert.Equal(t, 6, calls)
	})
}

// TestSessionRestored restores a session from before a restart, in an Engine
// that does not know the account yet.
func TestSessionRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		_, err := memory.Enable(t.Context(), Registration{Account: juliet, Key: phone}, 5)
		require.NoError(t, err)
		e := newEngine(t, Config{Publisher: &service{}, Store: memory})
		handle(t, e,
			SessionRestored{Session: phoneSession, Bound: phone, IsBound: true, Hibernated: true})
		d := handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
		assert.True(t, d.Notifies())
		_, err = e.Handle(t.Context(), SessionRestored{Session: SessionID{Account: juliet}})
		require.ErrorIs(t, err, ErrEvent)
		require.NoError(t, e.Close(t.Context()))
	})
}

// lateVeto vetoes notifications after a delay.
type lateVeto time.Duration

func (v lateVeto) VetoStanza(*Registration, Stanza) string {
	time.Sleep(time.Duration(v))
	return "muted"
}

func (v lateVeto) VetoPublish(context.Context, *Notification) string { return "" }

// TestVetoWithCanceledContext raises an event whose context is done. A muted
// contact must still be muted, and the hook must not count as hanging.
func TestVetoWithCanceledContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc, Veto: lateVeto(time.Second)})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		d, err := e.Handle(ctx, Offline{Account: juliet, Stanza: message("m1")})
		require.NoError(t, err)
		assert.Equal(t, ReasonVeto, d.Verdicts[0].Reason)
		assert.Empty(t, e.Hooks())
		require.NoError(t, e.Close(t.Context()))
		assert.Empty(t, svc.published())
	})
}

// TestNilContextDuringHook passes a nil context while the host is being asked
// about another event of the account. The account must continue.
func TestNilContextDuringHook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{Publisher: &service{}, Veto: lateVeto(time.Second)})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		go func() {
			_, _ = e.Handle(context.Background(), Offline{Account: juliet, Stanza: message("m1")})
		}()
		synctest.Wait()
		var none context.Context
		began := time.Now()
		d, err := e.Handle(none, Offline{Account: juliet, Stanza: message("m2")})
		require.NoError(t, err)
		assert.Equal(t, ReasonVeto, d.Verdicts[0].Reason)
		assert.Equal(t, time.Second, time.Since(began),
			"the calls of VetoStanza did not run in parallel")
		go func() {
			_, _ = e.Handle(context.Background(), Offline{Account: juliet, Stanza: message("m1")})
		}()
		synctest.Wait()
		st, err := e.Inspect(none, juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
		d = handle(t, e, Offline{Account: juliet, Stanza: message("m3")})
		assert.Equal(t, ReasonVeto, d.Verdicts[0].Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestServicesDuringHook lets the host take long to answer before a publish.
// Services must show that the registration is waiting, and the push service
// must not be forgotten.
func TestServicesDuringHook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{
			Publisher: svc, Policy: Policy{Expire: time.Hour},
			Unread: unread(func(string) (int, error) {
				time.Sleep(time.Hour)
				return 1, nil
			}), HookTimeout: 30 * time.Minute,
		})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		for _, after := range []time.Duration{time.Millisecond, time.Second, 25 * time.Minute} {
			pass(after)
			assert.Equal(t, []ServiceStatus{{Service: phone.Service, Waiting: 1}},
				e.Services(), after)
		}
		pass(5 * time.Minute)
		assert.Len(t, svc.published(), 1)
		assert.Equal(t, []ServiceStatus{{Service: phone.Service}}, e.Services())
		require.NoError(t, e.Close(t.Context()))
		pass(time.Hour)
	})
}
