package pushhttp

// This file checks that the pages use the facts that they have, although other
// facts are missing.

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/detail"
	"github.com/xmpp-push/push/internal/test/double"
)

// The History of a busy server is always full. The token from before a
// reinstallation still has no connection. Once a session has ended, nothing
// shows which token it had.
func TestOldTokenInFullHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHistory(HistoryConfig{Lines: 50})
		s := startWith(t, push.Config{Observer: h.Observer()}).with(Config{History: h})
		desktop := push.SessionID{Account: juliet, ID: "s2"}
		tablet := push.SessionID{Account: juliet, ID: "s3"}
		id := push.SessionID{Account: juliet, ID: "s1"}
		s.raise(
			push.SessionOpen{Session: id, JID: juliet + "/phone"},
			push.PushEnable{Session: id, Key: phone},
			push.PushEnable{Session: id, Service: appServer, Node: "new"},
			push.SessionOpen{Session: desktop, JID: juliet + "/desktop"},
			push.SessionOpen{Session: tablet, JID: juliet + "/tablet"},
			push.PushEnable{Session: tablet, Service: "example.org", Node: "only"},
		)
		for range 50 {
			s.storeOffline("other", "busy@example.com", time.Second)
		}
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)})
		labels := func() map[string]string {
			var page struct{ Answers []shownAnswer }
			s.data("story?stanza=m1&jid="+juliet, &page)
			byToken := make(map[string]string)
			for _, a := range page.Answers {
				byToken[a.Node] = a.Label
				assert.Equal(t, a.Label != "not concerned", a.Mark == MarkShown, a.Node)
			}
			return byToken
		}
		const connected = "on its connection"
		const unknown = "connected, or an old token"
		want := map[string]string{"phone": "not concerned", "new": connected, "only": connected}
		assert.Equal(t, want, labels())

		s.raise(push.SessionClose{Session: desktop})
		want["phone"] = unknown
		assert.Equal(t, want, labels())

		s.raise(push.SessionClose{Session: id}, push.SessionClose{Session: tablet})
		want["new"] = unknown
		assert.Equal(t, want, labels())
	})
}

// The user reads one of two delayed messages. The other has the same cause as
// before.
func TestCauseOfDelayOutlastsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{Policy: push.Policy{
			ChatInterval: time.Hour, Services: &push.ServiceTable{appServer: {Loud: true}},
		}})
		s.enable(juliet, phone)
		for _, id := range []string{"m1", "m2", "m3"} {
			s.storeOffline(id, juliet, time.Minute)
		}
		s.raise(push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m2"})
		assert.Contains(t, s.says("story?stanza=m2&jid="+juliet), "read the message")
		var page struct{ Summary string }
		s.data("account?jid="+juliet, &page)
		assert.Contains(t, page.Summary, "The setting ChatInterval says for how long.")

		s.raise(push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m3"})
		a := s.pages.info(plainRequest(), juliet, time.Now())
		assert.Zero(t, a.track.device(phone).delay, "the next delay can have another cause")
	})
}

func TestConfirmedWithoutDevice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{})
		id := push.SessionID{Account: juliet, ID: "s1"}
		s.raise(
			push.SessionOpen{Session: id, JID: juliet + "/desktop"},
			push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)},
		)
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet), "not know whether the app got")
		s.raise(push.Acknowledged{Session: id, IDs: []string{"m1"}})
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet), "connected and got the message")
	})
}

// A recording has the setting that keeps some phones silent.
func TestReplayNamesNoStandIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{Policy: push.Policy{NoStandIn: true}})
		s.pages.cfg.Differences = []Difference{}
		s.enable(juliet, phone)
		s.storeOffline("m1", juliet, time.Minute)
		page := s.says("story?stanza=m1&jid=" + juliet)
		assert.Contains(t, page, "because of the setting NoStandIn")
		assert.Contains(t, page, "The recording does not show whether")

		// A running server can have its own clock.
		s = s.with(Config{History: s.History, Now: time.Now})
		assert.NotContains(t, s.says("story?stanza=m1&jid="+juliet), "recording")

		// A recording without decisions has such a clock, but no Store.
		s.pages.cfg.Engine = struct{ Engine }{s.Engine}
		page = s.says("story?stanza=m1&jid=" + juliet)
		assert.Contains(t, page, "The recording does not show whether")
		assert.Contains(t, s.get("").Body.String(), "data-live", "it may be a wrapped Engine")
		assert.NotContains(t, s.says(""), "This is a recording")

		s.pages.cfg.Cluster = struct{ Cluster }{}
		assert.False(t, s.pages.isReplay(), "a node has no Store either")
	})
}

// slowVeto is a Vetoer that takes four seconds to allow a stanza.
type slowVeto struct{}

func (slowVeto) VetoPublish(context.Context, *push.Notification) string { return "" }

func (slowVeto) VetoStanza(*push.Registration, push.Stanza) string {
	time.Sleep(4 * time.Second)
	return ""
}

func TestSlowHookIsNoWaitForDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := double.NewStore(double.Slow(10*time.Millisecond, "List"))
		s := startWith(t, push.Config{Store: store, Veto: slowVeto{}})
		s.enable(juliet, phone)
		for i := range 5 {
			ev := push.Offline{Account: juliet, Stanza: chat(fmt.Sprint("m", i), juliet)}
			go func() { assert.NoError(t, s.HandleTo(t.Context(), ev, nil)) }()
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Minute)
		page := s.says("story?stanza=m4&jid=" + juliet)
		assert.Contains(t, page, "accepted")
		assert.NotContains(t, page, "for the database")
	})
}

// A host's own Reviver, or an older node, compares the whole cause.
func TestReviveOffersWholeCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cause = "forbidden" + detail.DeviceBack
		store := push.NewMemoryStore()
		_, err := store.Enable(t.Context(), push.Registration{
			Account: juliet, Key: phone, Health: push.Health{Disabled: time.Now(), Cause: cause},
		}, 0)
		require.NoError(t, err)
		off := startWith(t, push.Config{Store: store}).pages.givenUp(t.Context())
		assert.Contains(t, off.causes(appServer), cause)
	})
}

// The Engine knows that a device is disabled, so its messages do not wait for a
// database that hangs.
func TestDisabledDeviceNeedsNoDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hangsAt := time.Now().Add(4 * time.Minute)
		store := double.NewStore(func(ctx context.Context, _, _ string) error {
			if time.Now().After(hangsAt) {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		s := startOn(t, store, failWith(&push.ReplyError{Type: "cancel", Condition: "gone"}))
		s.asleep(juliet, phone)
		time.Sleep(4 * time.Minute)
		began := time.Now()
		s.storeOffline("m2", juliet, 0)
		assert.Zero(t, time.Since(began))
		time.Sleep(time.Minute)
	})
}

// On a quiet server, the latest line can be older than an hour.
func TestProblemsAreOfLastHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{})
		s.CommandFailed(juliet, appServer, nil)
		assert.NotEmpty(t, s.pages.problems(time.Now()))
		assert.Empty(t, s.pages.problems(time.Now().Add(2*time.Hour)))
	})
}

// If this server loses its connection, earlier answers of another push service
// prove nothing.
func TestAllServicesFallSilent(t *testing.T) {
	all := []serviceView{
		{Service: appServer, State: serviceSilent},
		{Service: "push.example.org", State: serviceSilent, Accepted: 1},
	}
	assert.Contains(t, all[0].explain(all).String(), "Check this server’s own connection")
}
