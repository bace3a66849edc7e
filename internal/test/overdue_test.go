package test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

var laptopSession = SessionID{Account: juliet, ID: "laptop"}

// asleep is a phone that sleeps beside a laptop that is online.
var asleep = []Event{
	SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
	PushEnable{Session: phoneSession, Key: phone},
	SessionOpen{Session: laptopSession, JID: juliet + "/laptop"},
	HibernationStart{Session: phoneSession},
}

// TestOverdue archives a message while the phone sleeps and the laptop is
// online. The host must then raise StanzaQueued for the phone. If it does not,
// the Engine raises that event itself after two seconds. The phone must ring
// once.
func TestOverdue(t *testing.T) {
	for name, c := range map[string]struct {
		then   []Event       // after a second
		after  time.Duration // when the phone rings; 0: not
		missed bool
	}{
		"nothing is queued":              {nil, 2 * time.Second, true},
		"queued late":                    {[]Event{StanzaQueued{Session: phoneSession, Stanza: message("m1")}}, time.Second, false},
		"queued without an ID":           {[]Event{StanzaQueued{Session: phoneSession, Stanza: message("")}}, time.Second, false},
		"resumed":                        {[]Event{HibernationEnd{Session: phoneSession}}, 0, false},
		"read":                           {[]Event{Displayed{Account: juliet, Chat: "romeo@example.net"}}, 0, false},
		"resumed and hibernated again":   {[]Event{HibernationEnd{Session: phoneSession}, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}}}, time.Second, false},
		"session closed":                 {[]Event{SessionClose{Session: phoneSession}}, 2 * time.Second, true},
		"session closed, stored offline": {[]Event{SessionClose{Session: phoneSession}, Offline{Account: juliet, Stanza: message("m1")}}, time.Second, false},
		"account removed":                {[]Event{AccountRemoved{Account: juliet}}, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var rang []time.Duration
				start := time.Now()
				e := newEngine(t, Config{Strict: true, Policy: Policy{Delay: -1},
					Publisher: PublisherFunc(func(context.Context, *Notification) error {
						rang = append(rang, time.Since(start))
						return nil
					})})
				handle(t, e, asleep...)
				d := handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
				assert.Equal(t, ReasonHibernated, d.Verdicts[0].Reason)
				pass(time.Second)
				for _, ev := range c.then {
					_, _ = e.Handle(t.Context(), ev)
				}
				pass(time.Hour)
				if c.after == 0 {
					assert.Empty(t, rang)
				} else {
					assert.Equal(t, []time.Duration{c.after}, rang)
				}
				missed := false
				for _, m := range e.Misuses() {
					if m.Kind == "missing-event" {
						missed = true
						assert.Contains(t, m.Last, "StanzaQueued")
					}
				}
				assert.Equal(t, c.missed, missed)
				_, err := e.Handle(t.Context(), SessionActive{Session: laptopSession})
				if c.missed {
					assert.ErrorIs(t, err, ErrMisuse)
					assert.ErrorContains(t, err, "StanzaQueued")
					_, err = e.Handle(t.Context(), SessionActive{Session: laptopSession})
				}
				if name != "account removed" {
					assert.NoError(t, err, "the missing event was reported twice")
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// asking is a host that takes a second for each answer.
type asking struct{ veto string }

func (a asking) VetoStanza(*Registration, Stanza) string {
	time.Sleep(time.Second)
	return a.veto
}

func (asking) VetoPublish(context.Context, *Notification) string { return "" }

func (asking) Chat(context.Context, string, string) (ChatInfo, error) {
	time.Sleep(time.Second)
	return ChatInfo{}, nil
}

// TestOverdueCallsHooks checks that the Engine asks the host about an event
// that the Engine has raised itself.
func TestOverdueCallsHooks(t *testing.T) {
	for _, veto := range []string{"", "muted"} {
		synctest.Test(t, func(t *testing.T) {
			var svc service
			e := newEngine(t, Config{Publisher: &svc, Veto: asking{veto}, Chats: asking{}})
			handle(t, e, asleep...)
			handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
			// The host is asked about the one event while the other becomes
			// overdue.
			pass(time.Second)
			handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
			pass(time.Hour)
			want := 1
			if veto != "" {
				want = 0
			}
			assert.Len(t, svc.published(), want)
			assert.Empty(t, e.Misuses())
			handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
			pass(time.Hour)
			assert.Len(t, svc.published(), 2*want)
			assert.Len(t, e.Misuses(), want,
				"want a misuse only if the missing event would have notified")
			require.NoError(t, e.Close(t.Context()))
		})
	}
}

// TestOverdueAtClose closes the Engine within these two seconds. The phone must
// ring at once.
func TestOverdueAtClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		e := newEngine(t, Config{Publisher: &svc})
		handle(t, e, asleep...)
		handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		start := time.Now()
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.published(), 1)
		assert.Less(t, time.Since(start), time.Second)
	})
}

// fileInTwoMessages returns a message that announces a file, and one that adds
// its address.
func fileInTwoMessages() (file, address Stanza) {
	file = message("m1")
	file.Content = ContentFile
	file.MessageID = "file"
	address = message("m2")
	address.Content = ContentFile
	address.MessageID = "address"
	address.Details = &Details{Source: true, Target: "file"}
	return file, address
}

// TestOverdueOnce archives the address of a file while two phones sleep. The
// stanza turns out to be plain, because the phones were alerted of the file
// before. Its event must still be overdue only once for each phone. Otherwise
// the Engine would raise the event without end.
func TestOverdueOnce(t *testing.T) {
	file, address := fileInTwoMessages()
	f := Facts{Now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
	a := NewAccount(juliet, nil, nil)
	for _, name := range []string{"first", "second"} {
		session := SessionID{Account: juliet, ID: name}
		a.Handle(SessionOpen{Session: session, JID: juliet + "/" + name}, f, nil)
		a.Handle(PushEnable{Session: session, Key: Key{Service: phone.Service, Node: name}}, f, nil)
		a.Handle(HibernationStart{Session: session, Stanzas: []Stanza{file}}, f, nil)
	}
	a.Handle(ArchiveAdded{Account: juliet, Stanza: address}, f, nil)

	f.Now = f.Now.Add(2 * time.Second)
	for i := range 2 {
		ev, _ := a.Overdue(f.Now)
		require.NotNil(t, ev, "the event for phone %d", i)
		var d Decision
		a.Handle(ev, f, &d)
		assert.True(t, d.Verdicts[i].Notify)
		assert.Equal(t, ClassPlain, d.Verdicts[i].Class)
	}
	ev, _ := a.Overdue(f.Now)
	assert.Nil(t, ev)
}

// TestOverdueOnceWithoutSession is like TestOverdueOnce, but the session of the
// phone ends before the event is overdue.
func TestOverdueOnceWithoutSession(t *testing.T) {
	file, address := fileInTwoMessages()
	p := newSleepingPhone(t)
	p.queue(file)
	p.archive(address)
	p.handle(SessionClose{Session: phoneSession})
	assert.Equal(t, []Stanza{address}, p.overdue())
}

// TestSnapshotOverdue restores an account from a snapshot that was taken within
// these two seconds. The account must still raise the event.
func TestSnapshotOverdue(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	a := NewAccount(juliet, nil, nil)
	for _, ev := range append(asleep[:4:4], ArchiveAdded{Account: juliet, Stanza: message("m1")}) {
		a.Handle(ev, Facts{Now: start}, nil)
	}
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	assert.NotContains(t, string(data), "wherefore", "the snapshot contains the text of a message")
	b, err := RestoreAccount(juliet, nil, data)
	require.NoError(t, err)
	ev, next := b.Overdue(start.Add(time.Hour))
	assert.Nil(t, ev, "Overdue returned an event before Load")
	assert.Zero(t, next)
	b.Load(a.Registrations(), start, nil)
	ev, next = b.Overdue(start.Add(time.Second))
	assert.Nil(t, ev)
	assert.Equal(t, start.Add(2*time.Second), next.UTC())
	ev, _ = b.Overdue(start.Add(2 * time.Second))
	st := message("m1")
	st.Body = ""
	assert.Equal(t, StanzaQueued{Session: phoneSession, Stanza: st}, ev)
	var d Decision
	b.Handle(ev, Facts{Now: start.Add(2 * time.Second)}, &d)
	assert.True(t, d.Notifies())
	ev, next = b.Overdue(start.Add(2 * time.Second))
	assert.Nil(t, ev)
	assert.Zero(t, next)
}

// TestOverdueDuringRestart stops or kills a server within these two seconds.
// The next process restores the session. The phone must ring once, whether or
// not the host then raises StanzaQueued.
func TestOverdueDuringRestart(t *testing.T) {
	for _, killed := range []bool{false, true} {
		for _, queues := range []bool{false, true} {
			t.Run(fmt.Sprintf("killed=%t queues=%t", killed, queues), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var before, after service
					store := NewMemoryStore()
					e := newEngine(t, Config{Publisher: &before, Store: store, Keep: KeepAll})
					handle(t, e, asleep...)
					handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
					pass(time.Second)
					next := store
					if killed {
						next = NewMemoryStore()
						keep(t, next, juliet, phone)
						for k, err := range store.Kept(t.Context()) {
							require.NoError(t, err)
							require.NoError(t, next.Keep(t.Context(), k.Account, k.State))
						}
						require.Empty(t, before.published())
					}
					require.NoError(t, e.Close(t.Context()))
					if killed {
						before = service{}
					}

					e = newEngine(t, Config{Publisher: &after, Store: next, Keep: KeepAll})
					handle(t, e, SessionRestored{
						Session: phoneSession, JID: juliet + "/phone", Bound: phone, IsBound: true,
						Hibernated: true,
					})
					if queues {
						handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
					}
					pass(time.Hour)
					assert.Len(t, append(before.published(), after.published()...), 1)
					require.NoError(t, e.Close(t.Context()))
				})
			})
		}
	}
}

// TestOverdueAllocs checks that an archived message for a sleeping phone
// allocates almost no memory.
func TestOverdueAllocs(t *testing.T) {
	a := NewAccount(juliet, nil, nil)
	now := time.Now()
	var d Decision
	for _, ev := range asleep {
		a.Handle(ev, Facts{Now: now}, &d)
	}
	a.Handle(StanzaQueued{Session: phoneSession, Stanza: message("m1")}, Facts{Now: now}, &d)
	var archived Event = ArchiveAdded{Account: juliet, Stanza: message("m2")}
	var back, gone Event = HibernationEnd{Session: phoneSession}, HibernationStart{Session: phoneSession}
	n := testing.AllocsPerRun(1000, func() {
		a.Handle(archived, Facts{Now: now}, &d)
		a.Handle(back, Facts{Now: now}, &d)
		a.Handle(gone, Facts{Now: now}, &d)
	})
	assert.LessOrEqual(t, n, 1.0)
}
