package test

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/accountsize"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the state of an account, its timers and its status.

// TestDefaultPolicy tests the limits of the default policy, which are too large
// for the scenarios of testdata/rules.
func TestDefaultPolicy(t *testing.T) {
	a := NewAccount(juliet, &Policy{WakeForAll: true}, registered("n1"))
	var d Decision
	offline := func(id string) bool {
		a.Handle(Offline{Account: juliet, Stanza: Stanza{ID: id}},
			Facts{Now: newYear, Number: 1}, &d)
		return d.Notifies()
	}
	for i := range 1024 {
		require.True(t, offline(fmt.Sprint(i)))
	}
	for i := range 1024 {
		require.False(t, offline(fmt.Sprint(i)), "notified twice of one of the last 1024 stanzas")
	}
	assert.True(t, offline("one more"))
	assert.True(t, offline("0"))
	assert.False(t, offline("2"))

	a = NewAccount(juliet, &Policy{WakeForAll: true}, registered("n1"))
	for i := range uint64(40) {
		a.Handle(Offline{Account: juliet, Stanza: Stanza{}}, Facts{Now: newYear, Number: i}, &d)
	}
	n, ok := a.Begin(a.Due(newYear, nil, &d.Effects)[0], newYear, &d.Effects)
	require.True(t, ok)
	assert.Equal(t, 40, n.Count)
	assert.Len(t, n.Events, 32)
	assert.EqualValues(t, 8, n.Events[0])

	s := NewService(nil)
	for range 64 {
		ok, _ := s.Admit(newYear)
		require.True(t, ok)
	}
	ok, at := s.Admit(newYear)
	assert.False(t, ok)
	assert.Zero(t, at)
	assert.Equal(t, 64, s.InFlight())
}

// TestAccountMemoryIsBounded checks that an account's memory is limited,
// however much happens.
func TestAccountMemoryIsBounded(t *testing.T) {
	a := NewAccount(juliet, &Policy{Remember: 100, WakeForAll: true}, registered("n1"))
	var d Decision
	for i := range 10000 {
		a.Handle(Offline{Account: juliet, Stanza: Stanza{ID: fmt.Sprint(i)}},
			Facts{Now: newYear, Number: uint64(i)}, &d)
		require.LessOrEqual(t, sizes(a).Memory, 220)
		require.LessOrEqual(t, sizes(a).Hashes, 200)
	}
	assert.Equal(t, registrationSizes{
		Marks: 100, Memory: sizes(a).Memory, Parts: 1, Hashes: sizes(a).Hashes,
	}, sizes(a))
	//lint:ignore SA1019 The method has to keep working.
	a.Abandon(ReasonClosed, &d.Effects)
	a.Prune(newYear.Add(time.Hour))
	assert.Zero(t, sizes(a))

	// Many sessions end one after another, each with pending stanzas.
	for i := range 1000 {
		s := SessionID{Account: juliet, ID: fmt.Sprint(i)}
		f := Facts{Now: newYear, Number: uint64(i)}
		a.Handle(SessionOpen{Session: s}, f, &d)
		a.Handle(PushEnable{Session: s, Key: Key{Service: "push.example.net", Node: "n1"}}, f, &d)
		a.Handle(AckDelayed{
			Session: s, Stanzas: []Stanza{
				{ID: fmt.Sprint(i, "a")}, {ID: fmt.Sprint(i, "b")}, {ID: fmt.Sprint(i, "c")},
			},
		}, f, &d)
		require.LessOrEqual(t, sizes(a).Parts, 2)
		a.Handle(SessionClose{Session: s}, f, &d)
		require.Equal(t, 1, sizes(a).Parts)
		require.LessOrEqual(t, sizes(a).Hashes, 200)
	}
}

// TestBackoffStaysWithinPolicy checks that the time between retries stays
// within the policy, however often a publish fails.
func TestBackoffStaysWithinPolicy(t *testing.T) {
	for _, p := range []Policy{
		{}, {RetryMin: 1, RetryMax: 1}, {RetryMin: 7, RetryMax: 1 << 62},
		{RetryMin: time.Second, RetryMax: time.Second},
		{RetryMin: 1 << 62, RetryMax: 1 << 62},
	} {
		p.Expire, p.MinInterval = 1<<62, -1
		lowest, highest := p.RetryMin, p.RetryMax
		if highest == 0 {
			lowest, highest = 5*time.Second, 5*time.Minute
		}
		const tenYears = 10 * 365 * 24 * time.Hour
		lowest, highest = min(lowest, tenYears), min(highest, tenYears)
		a := NewAccount(juliet, &p, registered("n1"))
		var d Decision
		a.Handle(Ping{Account: juliet}, Facts{Now: newYear}, &d)
		for try := 1; try < 200; try++ {
			keys := a.Due(newYear, nil, &d.Effects)
			require.Len(t, keys, 1)
			n, ok := a.Begin(keys[0], newYear, &d.Effects)
			require.True(t, ok)
			require.Equal(t, try, n.Try)
			res := a.End(keys[0], Reply{Missing: true}, newYear, &d.Effects)
			wait := float64(res.RetryAt.Sub(newYear))
			most := min(math.Ldexp(float64(lowest), try-1), float64(highest))
			require.LessOrEqual(t, wait, most, "the delay after try %d is above the maximum", try)
			require.GreaterOrEqual(t, wait, math.Floor(most/2)-1e6,
				"the delay after try %d is less than half the maximum", try)
			a.Flush(newYear)
		}
	}
}

// TestAccountHandleCopiesEvent checks that Handle keeps no reference to the
// event.
func TestAccountHandleCopiesEvent(t *testing.T) {
	a := NewAccount(juliet, nil, nil)
	var d Decision
	options := []Field{{Var: "secret", Values: []string{"x"}}}
	a.Handle(PushEnable{
		Session: SessionID{Account: juliet}, Key: Key{Service: "push.example.net"},
		Options: options,
	}, Facts{Now: newYear}, &d)
	options[0].Var, options[0].Values[0] = "other", "y"
	assert.Equal(t, []Field{{Var: "secret", Values: []string{"x"}}}, a.Registrations()[0].Options)
}

// TestAccountNotified passes stanzas that have already caused a notification in
// another process. They must not notify the device again. Notifications that
// are pending must still be sent.
func TestAccountNotified(t *testing.T) {
	a := NewAccount(juliet, nil, registered("n1", "n2"))
	k := Key{Service: "push.example.net", Node: "n1"}
	var d Decision
	a.Handle(Offline{Account: juliet, Stanza: Stanza{ID: "m1", Class: ClassImportant}},
		Facts{Now: newYear, Number: 1}, &d)
	assert.True(t, a.Notified(k, newYear, "m1", "m2", "m2", ""))
	assert.False(t, a.Notified(Key{Service: "push.example.net", Node: "n3"}, newYear, "m2"))
	a.Handle(Offline{Account: juliet, Stanza: Stanza{ID: "m2", Class: ClassImportant}},
		Facts{Now: newYear, Number: 2}, &d)
	assert.Equal(t, []bool{false, true}, []bool{d.Verdicts[0].Notify, d.Verdicts[1].Notify})
	assert.False(t, a.Idle(newYear.Add(10*time.Minute)),
		"Idle() = true with a pending notification")
	//lint:ignore SA1019 The method has to keep working.
	a.Abandon(ReasonClosed, &d.Effects)
	assert.Equal(t, 0, a.Status(newYear).Registrations[0].Unread)

	b := NewAccount(juliet, &Policy{WakeForAll: true}, registered("n1"))
	b.Notified(k, newYear, "m1")
	assert.False(t, b.Idle(newYear.Add(10*time.Minute-1)),
		"Idle() = true while a stanza must be remembered")
	assert.True(t, b.Idle(newYear.Add(10*time.Minute)))
}

// TestAccountNotifiedOfNothingNew checks that an empty or a known ID takes no
// room in the account's memory.
func TestAccountNotifiedOfNothingNew(t *testing.T) {
	a := NewAccount(juliet, &Policy{Remember: 2}, registered("phone"))
	a.Notified(phone, newYear, "")
	assert.True(t, a.Idle(newYear))

	a.Notified(phone, newYear, "m1", "m2", "m2")
	var d Decision
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: newYear}, &d)
	assert.Equal(t, ReasonSeen, d.Verdicts[0].Reason)
}

// TestNextPruneInLongSession checks that a host that follows NextPrune frees
// the memory for a stanza, although the account never becomes idle.
func TestNextPruneInLongSession(t *testing.T) {
	a := newTold(t, &Policy{RememberFor: time.Minute, MaxResume: time.Hour}, registered("n1")...)
	a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: a.now}, nil)
	assert.Zero(t, a.NextPrune(a.now), "nothing is remembered yet")
	a.message()
	a.begin()
	a.end(Reply{})
	require.Equal(t, 1, sizes(a.Account).Marks)

	at := a.NextPrune(a.now)
	require.WithinDuration(t, newYear.Add(time.Minute+time.Hour), at, time.Second)
	a.Prune(at)
	assert.Zero(t, sizes(a.Account).Marks)
	assert.Zero(t, a.NextPrune(at))
}

// TestCloseKeepsQuietDeviceQuiet closes an Engine with a Keeper while a tablet
// has a publish in flight. The user is active on that device, so the
// notification of her phone waits. It must be stored, and not be sent.
func TestCloseKeepsQuietDeviceQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := double.Publisher{Reply: acceptAfter(time.Second)}
		e := newEngine(t, Config{
			Publisher: &svc, Store: NewMemoryStore(), Policy: Policy{Grace: time.Minute},
		})
		tablet := SessionID{Account: juliet, ID: "s2"}
		handle(t, e,
			PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			SessionOpen{Session: tablet},
			PushEnable{Session: tablet, Key: node("tablet")},
			SessionActive{Session: tablet},
			Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		require.NoError(t, e.Close(t.Context()))
		require.Len(t, svc.Published(), 1)
		assert.Equal(t, node("tablet"), svc.Published()[0].Key)
	})
}

// TestHandleAllocs checks that an event that notifies nobody allocates no
// memory.
func TestHandleAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	a := NewAccount(juliet, &Policy{WakeForAll: true}, registered("n1"))
	var d Decision
	a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: newYear}, &d)
	a.Handle(PushEnable{Session: phoneSession, Key: Key{Service: "push.example.net", Node: "n1"}},
		Facts{Now: newYear}, &d)
	e := benchEngine(t, Config{})
	handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{Session: phoneSession, Key: phone})
	st := Stanza{ID: "m1", From: "romeo@example.net", To: juliet, Class: ClassImportant}
	for _, ev := range []Event{
		ArchiveAdded{Account: juliet, Stanza: st}, Acknowledged{
			Session: phoneSession, IDs: []string{"m1", "m2"},
		}, AckDelayed{Session: phoneSession, Stanzas: nil}, HibernationEnd{Session: phoneSession},
	} {
		assert.Zero(t, testing.AllocsPerRun(100, func() {
			if err := CheckEvent(ev); err != nil {
				t.Error(err)
			}
		}), "allocations of CheckEvent(%s)", ev.Name())
		assert.Zero(t, testing.AllocsPerRun(100, func() {
			a.Handle(ev, Facts{Now: newYear}, &d)
			assert.False(t, d.Notifies())
		}), "allocations of Account.Handle(%s)", ev.Name())
		assert.Zero(t, testing.AllocsPerRun(100, func() {
			if err := e.HandleTo(t.Context(), ev, &d); err != nil || d.Notifies() {
				t.Error(err, d)
			}
		}), "allocations of Engine.HandleTo(%s)", ev.Name())
	}
	var nobody Decision
	assert.Zero(t, testing.AllocsPerRun(100, func() {
		if err := e.HandleTo(t.Context(), Offline{Account: "nurse@example.com", Stanza: st},
			&nobody); err != nil || nobody.Reason != ReasonNoRegistration {
			t.Error(err, nobody.Reason)
		}
	}))
	require.NoError(t, e.Close(t.Context()))
}

// TestHandleStanzaWithOnlyID raises an event for a message that the host could
// not read. It may be important, so the device is woken.
func TestHandleStanzaWithOnlyID(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone}})
	var d Decision
	a.Handle(Offline{Account: juliet, Stanza: Stanza{ID: "m1"}}, Facts{Now: time.Unix(1, 0)}, &d)
	assert.True(t, d.Notifies(), d.Verdicts)
}

// TestDisplayedSkipped uses a room that notifies only for mentions. The user
// reads the room up to a message that did not notify. The account remembers the
// last 32 such messages of a chat, but only those after a message that has
// notified.
func TestDisplayedSkipped(t *testing.T) {
	const room, otherRoom = "verona@rooms.example.net", "mantua@rooms.example.net"
	w := &wishes.Wishes{Groupchat: true, Rooms: []wishes.Room{
		{Room: otherRoom, Nick: "juliet", Allow: wishes.RoomMentioned},
		{Room: room, Nick: "juliet", Allow: wishes.RoomMentioned},
	}}
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})
	var d Decision
	sayIn := func(room, id, body string) {
		st := Stanza{
			ID: id, From: room + "/romeo", To: juliet, Type: MessageGroupchat,
			Class: ClassImportant, Content: ContentText, Body: body,
		}
		a.Handle(Groupchat{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
	}
	say := func(id, body string) { sayIn(room, id, body) }
	displayed := func(id string, want Reason, unread int) {
		t.Helper()
		a.Handle(Displayed{Account: juliet, Chat: room, UpTo: id}, Facts{Now: newYear}, &d)
		assert.Equal(t, want, d.Reason, "Displayed up to %s", id)
		assert.Equal(t, unread, a.Status(newYear).Registrations[0].Unread,
			"Unread after Displayed up to %s", id)
	}
	size := func() int {
		data, err := a.MarshalBinary()
		require.NoError(t, err)
		return len(data)
	}
	say("before", "hello")
	empty := size()
	say("mention", "juliet?")
	for i := range 64 {
		for range 2 { // once from the session's queue and once from the room
			say(fmt.Sprint("m", i), "hello")
		}
	}
	displayed("before", ReasonUnknownStanza, 1)
	displayed("m31", ReasonUnknownStanza, 1)
	displayed("m32", ReasonNone, 0)
	assert.Greater(t, size(), empty+31*8, "the messages after m32 are remembered")
	a.Prune(newYear)
	assert.Less(t, size(), empty+100, "no message has notified before them")

	say("mention again", "juliet?")
	say("last", "hello")
	a.Prune(newYear)
	displayed("last", ReasonNone, 0)

	// Messages of another room have no effect.
	sayIn(otherRoom, "other mention", "juliet?")
	sayIn(otherRoom, "other", "hello")
	say("third mention", "juliet?")
	say("after it", "hello")
	a.Prune(newYear)
	for i := range 32 {
		sayIn(otherRoom, fmt.Sprint("other", i), "hello")
	}
	displayed("after it", ReasonNone, 1)
}

// TestStatusDevice checks that the status of a session names its device in the
// same way as the registration that the session has enabled.
func TestStatusDevice(t *testing.T) {
	s := SessionID{Account: juliet, ID: "s1"}
	for want, open := range map[string]SessionOpen{
		"c1":       {Session: s, JID: juliet + "/balcony", Client: "c1"},
		"/balcony": {Session: s, JID: juliet + "/balcony"},
		"":         {Session: s},
	} {
		a := NewAccount(juliet, nil, nil)
		a.Handle(open, Facts{Now: newYear}, nil)
		a.Handle(PushEnable{Session: s, Key: phone}, Facts{Now: newYear}, nil)
		status := a.Status(newYear)
		assert.Equal(t, want, status.Sessions[0].Device())
		assert.Equal(t, want, status.Registrations[0].Client)
	}
	assert.Equal(t, "c1", SessionStatus{Client: "c1", Resource: "balcony"}.Device())
}

// TestStatusSuperseded checks the status of two sessions of one device.
func TestStatusSuperseded(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Client: "c1"}})
	for _, id := range []string{"s1", "s2"} {
		s := SessionID{Account: juliet, ID: id}
		a.Handle(SessionOpen{Session: s, Client: "c1"}, Facts{Now: newYear}, nil)
	}
	assert.Equal(t, []SessionStatus{
		{ID: "s1", Client: "c1", Bound: phone, Superseded: true},
		{ID: "s2", Client: "c1", Bound: phone, IsBound: true},
	}, a.Status(newYear).Sessions)
}

// TestStatusOfPublish checks that Sent is only set while a publish is in
// flight, and that this publish counts in Tries only when it has failed.
func TestStatusOfPublish(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone}})
	now := newYear
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: now}, nil)
	for failed := range 2 {
		_, ok := a.Begin(phone, now, nil)
		require.True(t, ok)
		status := a.Status(now).Registrations[0]
		assert.WithinDuration(t, now, status.Sent, 0)
		assert.Equal(t, failed, status.Tries)

		a.End(phone, Reply{Missing: true}, now, nil)
		status = a.Status(now).Registrations[0]
		assert.Zero(t, status.Sent)
		assert.Equal(t, failed+1, status.Tries)
		now = now.Add(time.Minute)
	}
}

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

// TestOverdueCallsHooks checks that the Engine asks the host about an event
// that the Engine has raised itself.
func TestOverdueCallsHooks(t *testing.T) {
	for _, veto := range []string{"", "muted"} {
		synctest.Test(t, func(t *testing.T) {
			var svc double.Publisher
			chats := &directory{chat: func(string) (ChatInfo, error) {
				time.Sleep(time.Second)
				return ChatInfo{}, nil
			}}
			e := newEngine(t, Config{
				Publisher: &svc, Veto: lateVeto(time.Second, veto), Chats: chats,
			})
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
			assert.Len(t, svc.Published(), want)
			assert.Empty(t, e.Misuses())
			handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
			pass(time.Hour)
			assert.Len(t, svc.Published(), 2*want)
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
		var svc double.Publisher
		e := newEngine(t, Config{Publisher: &svc})
		handle(t, e, asleep...)
		handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		start := time.Now()
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.Published(), 1)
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
	st.NotQueued = true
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
					var before, after double.Publisher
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
						require.Empty(t, before.Published())
					}
					require.NoError(t, e.Close(t.Context()))
					if killed {
						before.Take()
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
					assert.Len(t, append(before.Published(), after.Published()...), 1)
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

// sleepingPhone is an account whose phone sleeps, with the current time.
type sleepingPhone struct {
	t       *testing.T
	account *Account
	now     time.Time
}

func newSleepingPhone(t *testing.T) *sleepingPhone {
	p := &sleepingPhone{t: t, account: NewAccount(juliet, nil, nil), now: newYear}
	for _, ev := range asleep {
		p.handle(ev)
	}
	return p
}

// handle handles an event, and returns Decision.Reason.
func (p *sleepingPhone) handle(ev Event) Reason {
	var d Decision
	p.account.Handle(ev, Facts{Now: p.now}, &d)
	return d.Reason
}

func (p *sleepingPhone) archive(stanzas ...Stanza) {
	for _, st := range stanzas {
		p.handle(ArchiveAdded{Account: juliet, Stanza: st})
	}
}

func (p *sleepingPhone) queue(stanzas ...Stanza) {
	for _, st := range stanzas {
		p.handle(StanzaQueued{Session: phoneSession, Stanza: st})
	}
}

func (p *sleepingPhone) wait(d time.Duration) { p.now = p.now.Add(d) }

// overdue waits for two seconds, handles the events that are overdue then, and
// returns their stanzas.
func (p *sleepingPhone) overdue() (stanzas []Stanza) {
	p.wait(2 * time.Second)
	for {
		ev, _ := p.account.Overdue(p.now)
		switch e := ev.(type) {
		case StanzaQueued:
			e.Stanza.NotQueued = false // as it was archived
			stanzas = append(stanzas, e.Stanza)
		case ArchiveAdded:
			stanzas = append(stanzas, e.Stanza)
		default:
			return stanzas
		}
		require.Less(p.t, len(stanzas), 10, "an event is overdue without end")
		p.handle(ev)
	}
}

// chatLine returns a text message from a user of example.net. The argument id
// is the host's ID for it, and messageID is the sender's.
func chatLine(user, id, messageID string) Stanza {
	return Stanza{
		ID: id, MessageID: messageID, From: user + "@example.net/home", To: juliet,
		Kind: KindMessage, Type: MessageChat, Class: ClassImportant, Content: ContentText,
	}
}

// TestOverdueSameStanza archives a stanza and queues one, in both orders. The
// archived stanza is overdue unless both can be the same.
func TestOverdueSameStanza(t *testing.T) {
	file := chatLine("romeo", "q", "")
	file.Content = ContentFile
	for _, c := range []struct {
		name             string
		archived, queued Stanza
		same             bool
	}{
		{"same ID of the host", chatLine("romeo", "a", "m1"), chatLine("romeo", "a", "m2"), true},
		{"same ID of the sender", chatLine("romeo", "a", "m1"), chatLine("romeo", "q", "m1"), true},
		{"no ID in the queue", chatLine("romeo", "a", "m1"), chatLine("romeo", "", ""), true},
		{"no ID in the archive", chatLine("romeo", "", ""), chatLine("romeo", "q", "m1"), true},
		{"other IDs", chatLine("romeo", "a", "m1"), chatLine("romeo", "q", "m2"), false},
		{"other sender", chatLine("romeo", "", ""), chatLine("nurse", "", ""), false},
		{"other content", chatLine("romeo", "a", ""), file, false},
		{"no sender", Stanza{ID: "a", Class: ClassImportant}, chatLine("romeo", "q", ""), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var want []Stanza
			if !c.same {
				want = []Stanza{c.archived}
			}
			p := newSleepingPhone(t)
			p.archive(c.archived)
			p.queue(c.queued)
			assert.Equal(t, want, p.overdue(), "archived first")

			p = newSleepingPhone(t)
			p.queue(c.queued)
			p.archive(c.archived)
			assert.Equal(t, want, p.overdue(), "queued first")
		})
	}
}

// TestOverdueAmongSeveral checks that each event of the host stands for one
// stanza, and for the right one.
func TestOverdueAmongSeveral(t *testing.T) {
	first := chatLine("romeo", "a1", "")
	second := chatLine("romeo", "a2", "")
	withoutID := chatLine("romeo", "", "")
	nurse := chatLine("nurse", "", "")

	t.Run("the second is queued", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first, second)
		p.queue(second)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("one is archived twice", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first, first)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("two have no ID", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(withoutID, withoutID)
		assert.Len(t, p.overdue(), 2)
	})
	t.Run("one of two is queued first", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID)
		p.archive(first, second)
		assert.Equal(t, []Stanza{second}, p.overdue())
	})
	t.Run("both are queued first", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID, nurse)
		p.archive(first, nurse)
		assert.Empty(t, p.overdue())
	})
	t.Run("another passes between the queue and the archive", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.queue(withoutID)
		p.archive(nurse)
		p.queue(nurse)
		p.archive(first)
		assert.Empty(t, p.overdue())
	})
	t.Run("another is queued when the time is up", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first)
		p.wait(2 * time.Second)
		p.queue(nurse)
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
	t.Run("another event does not reach the phone", func(t *testing.T) {
		p := newSleepingPhone(t)
		p.archive(first)
		p.handle(ArchiveAdded{Account: juliet, Stanza: first, NotArchived: true})
		assert.Equal(t, []Stanza{first}, p.overdue())
	})
}

// TestOverdueQueuedEarlier queues a stanza without an ID. For two seconds, it
// can be the one that is archived next. A later stanza is another one.
func TestOverdueQueuedEarlier(t *testing.T) {
	queued := chatLine("romeo", "", "")
	archived := chatLine("romeo", "a1", "")
	for pause, want := range map[time.Duration][]Stanza{
		2*time.Second - 1: nil,
		2 * time.Second:   {archived},
	} {
		p := newSleepingPhone(t)
		p.queue(queued)
		p.wait(pause)
		p.archive(archived)
		assert.Equal(t, want, p.overdue(), "after %v", pause)
	}

	// Other messages in between, queued in time or not, change nothing.
	for _, inTime := range []bool{true, false} {
		p := newSleepingPhone(t)
		p.queue(queued)
		p.wait(time.Minute)
		p.archive(chatLine("nurse", "n1", ""))
		if inTime {
			p.queue(chatLine("nurse", "n1", ""))
		}
		p.overdue()
		p.queue(chatLine("paris", "p1", ""))
		p.archive(archived)
		assert.Equal(t, []Stanza{archived}, p.overdue(), "queued in time: %t", inTime)
	}

	// If the stanza is never archived, Prune frees its memory.
	p := newSleepingPhone(t)
	p.queue(queued)
	require.True(t, sizes(p.account).Missing)
	p.account.Prune(p.account.NextPrune(p.now))
	assert.False(t, sizes(p.account).Missing)
}

// TestOverdueRead reads a chat while its messages wait to be queued. Only the
// unread ones become overdue.
func TestOverdueRead(t *testing.T) {
	const romeo = "romeo@example.net"
	nurse := chatLine("nurse", "n1", "m2") // senders can choose the same ID
	first := chatLine("romeo", "a1", "m1")
	second := chatLine("romeo", "a2", "m2")
	third := chatLine("romeo", "a3", "m3")
	for _, c := range []struct {
		chat, upTo string
		want       []Stanza
	}{
		{romeo, "m2", []Stanza{nurse, third}},
		{romeo, "a2", []Stanza{nurse, third}},
		{romeo, "unknown", []Stanza{nurse, first, second, third}},
		{romeo + "/home", "", []Stanza{nurse}},
	} {
		p := newSleepingPhone(t)
		p.archive(nurse, first, second, third)
		p.handle(Displayed{Account: juliet, Chat: c.chat, UpTo: c.upTo})
		assert.Equal(t, c.want, p.overdue(), "%s up to %q", c.chat, c.upTo)
	}
}

// TestOverdueReadReason checks that Displayed has an effect if any device waits
// for a message of the chat, even for one without an ID.
func TestOverdueReadReason(t *testing.T) {
	p := newSleepingPhone(t)
	p.archive(chatLine("romeo", "", ""))
	// The laptop falls asleep too late for Romeo's message.
	p.handle(PushEnable{Session: laptopSession, Key: Key{Service: phone.Service, Node: "z"}})
	p.handle(HibernationStart{Session: laptopSession})
	p.archive(chatLine("nurse", "", ""))

	read := Displayed{Account: juliet, Chat: "romeo@example.net"}
	assert.Equal(t, ReasonNone, p.handle(read))
	assert.Equal(t, ReasonUnknownStanza, p.handle(read), "nothing is left to read")
}

// TestOverdueRetractedInRoom retracts a room's message while it waits to be
// queued. Only its author and the room's moderation can do that.
func TestOverdueRetractedInRoom(t *testing.T) {
	const room = "verona@rooms.example.net"
	said := saidInVerona("hi")
	said.Details = &Details{RoomID: "r1"}
	for _, c := range []struct {
		name, from string
		typ        MessageType
		content    Content
		target     string
		retracted  bool
	}{
		{"by the author", room + "/romeo", MessageGroupchat, ContentRetraction, "r1", true},
		{"by moderation", room, MessageGroupchat, ContentModeration, "r1", true},
		{"another message", room, MessageGroupchat, ContentModeration, "r2", false},
		{"by an occupant", room + "/tybalt", MessageGroupchat, ContentModeration, "r1", false},
		{"another room", "padua@example.net", MessageGroupchat, ContentModeration, "r1", false},
		{"without moderation", room, MessageGroupchat, ContentRetraction, "r1", false},
		{"in a chat message", room, MessageChat, ContentModeration, "r1", false},
	} {
		var want []Stanza
		if !c.retracted {
			want = []Stanza{said}
		}
		p := newSleepingPhone(t)
		p.archive(said)
		p.archive(Stanza{
			ID: "m2", From: c.from, To: juliet, Kind: KindMessage, Type: c.typ,
			Content: c.content, Details: &Details{Target: c.target},
		})
		assert.Equal(t, want, p.overdue(), c.name)
	}
}

// TestOverdueReleasesStanza checks that a message does not stay in memory when
// the phone is back.
func TestOverdueReleasesStanza(t *testing.T) {
	p := newSleepingPhone(t)
	details := func() weak.Pointer[Details] {
		st := chatLine("romeo", "a1", "")
		st.Details = &Details{Hidden: "a secret"}
		p.archive(st)
		return weak.Make(st.Details)
	}()
	p.handle(HibernationEnd{Session: phoneSession})
	runtime.GC()
	assert.Nil(t, details.Value())
	runtime.KeepAlive(p)
}

// TestAccountStatus checks the status of an account that the inspector shows.
func TestAccountStatus(t *testing.T) {
	r := registered("n1")
	r[0].Options = []Field{{Var: "secret", Values: []string{"s"}}}
	a := NewAccount(juliet, nil, r)
	var d Decision
	for _, s := range []SessionOpen{
		{Session: SessionID{Account: juliet, ID: "s1"}, JID: juliet + "/phone"},
		{Session: SessionID{Account: juliet, ID: "s2"}, JID: juliet + "/laptop", Client: "id2"},
	} {
		a.Handle(s, Facts{Now: newYear}, &d)
	}
	st := a.Status(newYear)
	assert.Equal(t, []SessionStatus{{ID: "s1", Resource: "phone"}, {ID: "s2", Client: "id2"}},
		st.Sessions, "want no resource for a session with a client ID")
	assert.Zero(t, st.Registrations[0].Waiting)
	assert.Zero(t, st.Registrations[0].NextTry)
	st.Registrations[0].Options[0].Values[0] = "mine"
	for _, id := range []string{"m1", "m2"} {
		a.Handle(Offline{Account: juliet, Stanza: message(id)}, Facts{Now: newYear, Number: 1}, &d)
	}
	st = a.Status(newYear)
	assert.Equal(t, 2, st.Registrations[0].Waiting)
	assert.Equal(t, 2, st.Registrations[0].Unread)
	assert.WithinDuration(t, newYear, st.Registrations[0].NextTry, time.Second)
	assert.Equal(t, "s", st.Registrations[0].Options[0].Values[0],
		"Status must return a copy of the options")
}

type registrationSizes = accountsize.Sizes

// sizes returns the largest sizes among the registrations of an account.
func sizes(a *Account) registrationSizes { return accountsize.Of(a) }
