package pushhttp

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/test/double"
)

// withoutKey returns a Store that answers as store/sql does without its
// encryption key, until isRepaired is set.
func withoutKey(isRepaired *atomic.Bool) push.Store {
	store := double.NewStore(nil)
	store.OnList = func(ctx context.Context, account string) ([]push.Registration, error) {
		if isRepaired.Load() {
			return []push.Registration{{Account: account, Key: phone}}, nil
		}
		hostcall.ReportUnreadable(ctx, hostcall.ErrUnreadable)
		return nil, nil
	}
	return store
}

func TestUnreadableDevices(t *testing.T) {
	const head = "Stored devices cannot be read"
	for name, readFirst := range map[string]func(s *scene){
		"message": func(*scene) {},
		"look-up": func(s *scene) {
			assert.Contains(s.t, s.follow("find?q=juliet"), head)
			assert.Contains(s.t, s.says(""), head)
		},
		"login": func(s *scene) {
			s.raise(push.SessionOpen{Session: push.SessionID{Account: juliet, ID: "s1"}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var isRepaired atomic.Bool
				s := startWith(t, push.Config{Store: withoutKey(&isRepaired)})
				readFirst(s)
				s.storeOffline("m1", juliet, 49*time.Hour)
				for _, path := range []string{"", "account?jid=" + juliet} {
					var v struct{ Summary string }
					s.data(path, &v)
					assert.Regexp(t, "^"+head+".*encryption key", v.Summary)
					assert.NotRegexp(t, "No device|no device|not answer|is well", v.Summary)
				}
				assert.Contains(t, s.says("accounts?only=trouble"), "could not be read")
				events := s.says("account?view=events&jid=" + juliet)
				assert.Contains(t, events, push.ReasonStore.Sentence())
				form := url.Values{"jid": {juliet}, "service": {appServer}, "node": {phone.Node}}
				assert.Equal(t, http.StatusServiceUnavailable, s.post("ping", form).Code)
				withoutHistory := s.with(Config{})
				assert.Contains(t, withoutHistory.says(""), head)

				isRepaired.Store(true)
				assert.NoError(t, s.Refresh(t.Context(), juliet))
				assert.Contains(t, s.says(""), "All is well since 01:00")
				assert.NotContains(t, withoutHistory.says(""), head)
				page := s.says("account?jid=" + juliet)
				assert.NotContains(t, page, head)
				assert.Contains(t, page, "could not read the user’s stored devices")
			})
		})
	}
}

// The warning ends when the app enables push again, and not only when an
// operator opens a page.
func TestTimeOfRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isRepaired atomic.Bool
		s := startWith(t, push.Config{Store: withoutKey(&isRepaired)})
		s.storeOffline("m1", juliet, time.Hour)
		isRepaired.Store(true)
		s.enable(juliet, phone)
		time.Sleep(time.Hour)
		assert.Contains(t, s.says(""), "All is well since 01:00")
	})
}

// A failing database neither ends the warning, nor brings it back.
func TestUnreadableWithoutHistory(t *testing.T) {
	const head = "Stored devices cannot be read"
	synctest.Test(t, func(t *testing.T) {
		var isRepaired, isDown atomic.Bool
		store := double.NewStore(nil)
		store.OnList = func(ctx context.Context, account string) ([]push.Registration, error) {
			if isDown.Load() {
				return nil, assert.AnError
			}
			return withoutKey(&isRepaired).List(ctx, account)
		}
		s := startWith(t, push.Config{Store: store}).with(Config{})
		s.storeOffline("m1", juliet, 49*time.Hour)
		isDown.Store(true)
		assert.Contains(t, s.says(""), head)

		isDown.Store(false)
		isRepaired.Store(true)
		assert.NotContains(t, s.says(""), head)
		isDown.Store(true)
		assert.NotContains(t, s.says(""), head)
	})
}

// Without a History, a repair must count even if nobody opens the overview
// before the next failure of the database.
func TestUnseenRepair(t *testing.T) {
	for name, repair := range map[string]push.Event{
		"enable":  push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone},
		"removal": push.AccountRemoved{Account: juliet},
	} {
		synctest.Test(t, func(t *testing.T) {
			var isDown atomic.Bool
			store := double.NewStore(nil)
			store.OnList = func(ctx context.Context, _ string) ([]push.Registration, error) {
				if isDown.Load() {
					return nil, assert.AnError
				}
				hostcall.ReportUnreadable(ctx, hostcall.ErrUnreadable)
				return nil, nil
			}
			s := startWith(t, push.Config{Store: store}).with(Config{})
			s.storeOffline("m1", juliet, time.Hour)
			s.raise(repair)
			time.Sleep(49 * time.Hour)
			isDown.Store(true)
			assert.NotContains(t, s.says(""), "Stored devices cannot be read", name)
		})
	}
}

func TestUnreadableAccountsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHistory(HistoryConfig{Lines: 16})
		s := startWith(t, push.Config{Store: withoutKey(new(atomic.Bool)), Observer: h.Observer()})
		for i := range 40 {
			s.storeOffline("m1", fmt.Sprint("user", i, "@example.com"), 0)
		}
		assert.Len(t, h.unreadableAccounts(), 16)
		assert.Contains(t, h.unreadableAccounts(), "user39@example.com")
	})
}
