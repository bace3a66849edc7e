package pushhttp

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
)

// startWith starts an Engine with a new History, and its pages.
func startWith(t *testing.T, cfg push.Config) *scene {
	h := NewHistory(HistoryConfig{})
	cfg.Host = "example.com"
	cfg.Observer = push.Observers(h.Observer(), cmp.Or(cfg.Observer, new(push.Observer)))
	if cfg.Publisher == nil {
		cfg.Publisher = failWith(nil)
	}
	e, err := push.New(cfg)
	require.NoError(t, err)
	p, err := New(Config{Engine: e, History: h, Authorize: anybody})
	require.NoError(t, err)
	return &scene{t, e, h, p}
}

func failWith(err error) push.PublisherFunc {
	return func(context.Context, *push.Notification) error { return err }
}

// stop closes the Engine, which stores the pending notifications.
func (s *scene) stop() {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
	defer cancel()
	_ = s.Close(ctx) // the error says that notifications are pending
}

// restarted returns a server that was restarted at 00:10 while its push service
// was down. The notification of m0 was accepted, and that of m1 and m2 has been
// pending since 00:01. After the restart, the server has reported the given
// messages again. The service works again when the test calls repair.
func restarted(t *testing.T, again ...string) (s *scene, repair func()) {
	var replies answering
	cfg := push.Config{Store: push.NewMemoryStore()}
	cfg.Publisher = push.PublisherFunc(func(context.Context, *push.Notification) error {
		return replies.to("")
	})
	report := func(ids ...string) {
		for _, id := range ids {
			s.raise(push.Offline{Account: juliet, Stanza: chat(id, juliet)})
		}
	}
	s = startWith(t, cfg)
	s.enable(juliet, phone)
	report("m0")
	time.Sleep(time.Minute)
	replies.set("", push.ErrNotReached)
	report("m1", "m2")
	time.Sleep(9*time.Minute - time.Second)
	s.stop()

	s = startWith(t, cfg)
	s.enable("romeo@example.com", phone) // the Engine reads what was stored
	report(again...)
	return s, func() {
		replies.set("", nil)
		time.Sleep(30 * time.Minute)
	}
}

// TestPendingAcrossRestart checks that a notification that is older than the
// history has a row. That row stays if the messages that are reported again do
// not say which of them were pending.
func TestPendingAcrossRestart(t *testing.T) {
	for _, again := range [][]string{nil, {"m0", "m1", "m2"}} {
		synctest.Test(t, func(t *testing.T) {
			s, repair := restarted(t, again...)
			const row = `00:01:00 or later\s*2 earlier messages\s*phone `
			assert.Regexp(t, row+"waiting", s.says("account?jid="+juliet))
			repair()
			o := &operator{t: t, s: s}
			o.open("account?jid=" + juliet)
			page := s.says("account?jid=" + juliet)
			assert.Regexp(t, row+"alert accepted", page)
			assert.Equal(t, len(again), strings.Count(page, "phone decided earlier"))
			assert.Equal(t, len(again), strings.Count(page, " or earlier"))
			assert.Contains(t, plain(o.click("2 earlier messages").body), "accepted after")
		})
	}
}

// TestReportedAgainAfterRestart checks that pending messages get their time and
// their notification back if the server reports them again.
func TestReportedAgainAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, repair := restarted(t, "m1", "m2")
		assert.Equal(t, 2, strings.Count(s.says("account?jid="+juliet), "phone waiting"))
		repair()
		assert.NotContains(t, s.says("account?jid="+juliet), "earlier message")
		for _, id := range []string{"m1", "m2"} {
			story := s.says("story?jid=" + juliet + "&stanza=" + id)
			assert.Contains(t, story, "00:01:00 or later")
			assert.Contains(t, story, "This result is a guess.")
			assert.Contains(t, story, "The push service accepted the notification for phone")
		}
	})
}

// TestQueueAfterRestart is like TestReportedAgainAfterRestart, for a restored
// session that reports its queue in one event.
func TestQueueAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, repair := restarted(t)
		id := push.SessionID{Account: juliet, ID: "s1"}
		queue := []push.Stanza{chat("m1", juliet), chat("m2", juliet)}
		s.raise(
			push.SessionRestored{Session: id, JID: juliet + "/phone", Bound: phone, IsBound: true},
			push.HibernationStart{Session: id, Stanzas: queue},
		)
		repair()
		page := s.says("account?jid=" + juliet)
		assert.NotContains(t, page, "earlier message")
		assert.Equal(t, 2, strings.Count(page, "phone alert accepted"))
	})
}

// TestHistoryOutlivesEngine checks the row of a message whose notification the
// next Engine sends, if both Engines use one History.
func TestHistoryOutlivesEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		old := startWith(t, push.Config{Store: store, Publisher: failWith(push.ErrNotReached)})
		old.enable(juliet, phone)
		old.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		old.stop()
		s := startWith(t, push.Config{Store: store, Observer: old.Observer()})
		s.pages.cfg.History = old.History
		s.enable("romeo@example.com", phone)
		time.Sleep(30 * time.Minute)
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "phone alert accepted")
		assert.NotContains(t, page, "earlier message")
		assert.Equal(t, 1, strings.Count(s.says(""), "This server was started."))
	})
}

// frozenStatus is an Engine whose accounts keep one state.
type frozenStatus struct {
	*push.Engine
	status push.AccountStatus
}

func (e frozenStatus) Inspect(context.Context, string) (push.AccountStatus, error) {
	return e.status, nil
}

// TestAcceptedWhilePageIsMade checks that a notification is not taken for an
// earlier one if it is accepted after the page has read the Engine's state.
func TestAcceptedWhilePageIsMade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{})
		s.asleep(juliet, phone)
		s.raise(
			push.Offline{Account: juliet, Stanza: chat("m2", juliet)},
			push.Offline{Account: juliet, Stanza: chat("m3", juliet)}, // waits for MinInterval
		)
		status, err := s.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		require.Equal(t, 1, status.Registrations[0].Waiting)
		time.Sleep(time.Minute)
		s.pages.cfg.Engine = frozenStatus{s.Engine, status}
		assert.NotContains(t, s.says("account?jid="+juliet), "earlier message")
	})
}

// TestSentMessage checks that a message of the user is shown with its
// recipient.
func TestSentMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable(juliet, phone)
		st := chat("m1", "romeo@example.net")
		st.From = juliet + "/laptop"
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
		assert.Contains(t, s.says("story?stanza=m1&jid="+juliet),
			"Message from juliet@example.com to romeo@example.net,")
		assert.Contains(t, s.says("account?jid="+juliet), "message to romeo@example.net")
	})
}

// TestOnlyTheUserMutes checks that the pages say "muted" only of what the user
// has muted.
func TestOnlyTheUserMutes(t *testing.T) {
	byUser := []push.Reason{push.ReasonMuted, push.ReasonRoomNever, push.ReasonChatNever}
	for reason := range reasonWords {
		f := &delivery{of: new(message), last: &line{kind: isVerdict, reason: reason}}
		assert.Equal(t, slices.Contains(byUser, reason), f.label() == "muted", reason)
	}
}

// TestUnarchivedMessage checks the results of a message that is not archived,
// for a device that is logged out, a connected one, and one that is asleep.
func TestUnarchivedMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		asleep := s.asleep(juliet, phone)
		laptop := push.SessionID{Account: juliet, ID: "laptop"}
		s.enable(juliet, push.Key{Service: "push.example.org", Node: "tablet"})
		s.raise(
			push.SessionOpen{Session: laptop, JID: juliet + "/laptop"},
			push.PushEnable{Session: laptop, Key: push.Key{Service: appServer, Node: "laptop"}},
			push.ArchiveAdded{Account: juliet, Stanza: chat("m2", juliet), NotArchived: true},
			push.StanzaQueued{Session: asleep, Stanza: chat("m2", juliet)},
		)
		time.Sleep(time.Minute)
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "tablet not archived")
		assert.Contains(t, page, "laptop on its connection")
		assert.NotContains(t, page, "phone not archived")
		story := s.says("story?stanza=m2&jid=" + juliet)
		assert.Contains(t, story, "did not archive the message, so tablet cannot fetch it later")
		assert.NotContains(t, story, "archive-added")
	})
}

// TestServiceNotAllowed checks that the pages show a refused request, and a
// stored device whose push service is no longer allowed.
func TestServiceNotAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const romeo = "romeo@example.com"
		store := push.NewMemoryStore()
		_, err := store.Enable(t.Context(), push.Registration{Account: juliet, Key: phone}, 0)
		require.NoError(t, err)
		policy := push.Policy{AllowedServices: "push.example.org"}
		s := startWith(t, push.Config{Store: store, Policy: policy})
		for range 2 {
			enable := push.PushEnable{Session: push.SessionID{Account: romeo}, Key: phone}
			_, err = s.Handle(t.Context(), enable)
			require.ErrorIs(t, err, push.ErrServiceNotAllowed)
		}
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})

		var overview struct {
			Barred []barredView `json:"services_not_allowed"`
		}
		s.data("", &overview)
		want := barredView{appServer, 2, 1, time.Now().UTC(), juliet}
		assert.Equal(t, []barredView{want}, overview.Barred)
		assert.Contains(t, s.says(""), "Push services that are not allowed")
		assert.Contains(t, s.says("accounts?only=trouble"), romeo)

		page := s.says("account?jid=" + romeo)
		assert.Contains(t, page, "This server does not allow push.example.net")
		assert.Contains(t, page, "refused 2 times")
		assert.Contains(t, page, "None. No app of this user")

		page = s.says("account?jid=" + juliet)
		assert.Contains(t, page, "phone: service not allowed")
		assert.Contains(t, page, "phone service not allowed", "the row of the message")
		assert.Contains(t, s.get("account?jid="+juliet).Body.String(), "<button disabled")
	})
}

// ownedBy is a cluster in which this node is n1, and one node owns all
// accounts.
type ownedBy string

func (ownedBy) Status() cluster.Status { return cluster.Status{Node: "n1"} }
func (o ownedBy) Owner(string) string  { return string(o) }

// TestOwnerIsNamed checks that a node sends the operator to the node that owns
// an account.
func TestOwnerIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner := newScene(t, Config{Cluster: ownedBy("n1")}, nil)
		owner.asleep(juliet, phone)
		assert.NotContains(t, owner.says("account?jid="+juliet), "owns this user")

		other := newScene(t, Config{Cluster: ownedBy("n2")}, nil)
		other.pages.cfg.Engine = owner.Engine // a Node asks the owner
		for _, path := range []string{"account?jid=", "story?stanza=m1&jid="} {
			assert.Contains(t, other.says(path+juliet), "The node n2 owns this user", path)
		}
		assert.Contains(t, other.says("account?jid="+juliet), "notified lastsee the node n2")
		assert.NotContains(t, other.get("account?jid="+juliet).Body.String(), `class="strip"`)
	})
}
