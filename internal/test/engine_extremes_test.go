package test

import (
	"context"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

func TestUnusableEvents(t *testing.T) {
	e := newEngine(t, Config{Publisher: &service{}})
	for _, c := range []struct {
		ev   Event
		says string
	}{
		{Offline{}, "no account"}, {Ping{}, "no account"}, {SessionOpen{}, "no account"},
		{SessionOpen{Session: SessionID{Account: juliet}}, "no session"},
		{PushEnable{Session: phoneSession}, "no service"},
		{PushEnable{Session: phoneSession, Key: Key{Node: "n1"}}, "no service"},
		{AffiliationNone{Account: juliet}, "no service"},
		{nil, "the event is nil"},
		{&Offline{Account: juliet}, "*push.Offline"},
	} {
		ev := c.ev
		d, err := e.Handle(t.Context(), ev)
		assert.ErrorContains(t, err, c.says)
		assert.ErrorIs(t, err, ErrEvent, "%#v", ev)
		assert.NotErrorIs(t, err, ErrStore, "%#v", ev)
		assert.Equal(t, ReasonNone, d.Reason, "%#v", ev)
		assert.Empty(t, d.Verdicts)
	}
	require.NoError(t, e.Close(t.Context()))
}

// TestClassUnknown passes a class that does not exist. It must count as the
// highest one, and cause no panic.
func TestClassUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc})
		wishes := &wishes.Wishes{
			Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret("0123456789abcdef"),
			},
		}
		handle(t, e, PushEnable{
			Session: SessionID{Account: juliet}, Key: phone, Wishes: wishes,
		}, Offline{
			Account: juliet, Stanza: Stanza{ID: "m1", Class: 77, Kind: 99, Type: 50, Content: 200},
		}, Offline{Account: juliet, Stanza: message("m2")})
		require.NoError(t, e.Close(t.Context()))
		require.NotEmpty(t, svc.published())
		assert.Equal(t, ClassUrgent, svc.published()[0].Class)
	})
}

// TestNilContext passes a nil context, which must have no time limit.
func TestNilContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc})
		var none context.Context
		for _, ev := range []Event{
			PushEnable{Session: phoneSession, Key: phone}, PushDisable{
				Session: phoneSession, Key: phone,
			}, PushEnable{Session: phoneSession, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")},
		} {
			_, err := e.Handle(none, ev)
			require.NoError(t, err)
		}
		st, err := e.Inspect(none, juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
		require.NoError(t, e.Refresh(none, juliet))
		require.NoError(t, e.RefreshAll(none))
		require.NoError(t, e.Close(none))
		require.NoError(t, e.Close(none))
		assert.Len(t, svc.published(), 1)
	})
}

// TestMaximumDurations sets each duration to its maximum, which hosts use for
// "never". The Engine must not treat it as a time in the past.
func TestMaximumDurations(t *testing.T) {
	const never = time.Duration(math.MaxInt64)
	for name, c := range map[string]Config{
		"HookTimeout":  {HookTimeout: never},
		"StoreTimeout": {StoreTimeout: never},
		"Expire":       {Policy: Policy{Expire: never}},
		"ExpireUrgent": {Policy: Policy{ExpireUrgent: never}},
		"RetryMax":     {Policy: Policy{RetryMin: never, RetryMax: never}},
		"ReplyTimeout": {Policy: Policy{ReplyTimeout: never}},
		"RememberFor":  {Policy: Policy{RememberFor: never}},
		"MaxResume":    {Policy: Policy{MaxResume: never}},
		"ProbeEvery":   {Policy: Policy{ProbeEvery: never}},
		"AskAgain":     {Policy: Policy{AskAgain: never}},
		"Grace":        {Policy: Policy{Grace: never}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &service{}
				c.Publisher, c.Store = svc, &hookedStore{Store: NewMemoryStore()}
				e := newEngine(t, c)
				handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
					Session: phoneSession, Key: phone,
				}, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}},
					SessionClose{Session: phoneSession})
				pass(time.Hour)
				assert.Len(t, svc.published(), 1)
				handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
				require.NoError(t, e.Close(t.Context()))
				assert.Empty(t, e.Hooks())
			})
		})
	}
}

// TestMaximumNumbers sets each number to its maximum, which hosts use for "no
// limit".
func TestMaximumNumbers(t *testing.T) {
	const most = math.MaxInt
	for name, c := range map[string]Config{
		"ServiceInFlight":  {Policy: Policy{ServiceInFlight: most}},
		"BreakAfter":       {Policy: Policy{BreakAfter: most}},
		"Remember":         {Policy: Policy{Remember: most}},
		"Causes":           {Policy: Policy{Causes: most}},
		"MaxErrors":        {Policy: Policy{MaxErrors: most, MaxErrorsUnproven: most, MaxRefusals: most}},
		"MaxRegistrations": {Policy: Policy{MaxRegistrations: most}},
		"MaxDeferred":      {MaxDeferred: most},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &service{}
				c.Publisher, c.Store = svc, &hookedStore{Store: NewMemoryStore()}
				e := newEngine(t, c)
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
				for i := range 3 {
					handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint(i))},
						Offline{Account: juliet, Stanza: message(fmt.Sprint(i))})
					pass(time.Minute)
				}
				assert.Len(t, svc.published(), 3)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}
