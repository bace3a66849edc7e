package pushhttp

import (
	"context"
	"net/http"
	"net/url"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file tests which devices "Enable again" changes, and its notices.

var noticeElement = regexp.MustCompile(`(?s)<p [^>]*role="status">.*?</p>`)

// notice returns the confirmation of an action on a page, or "".
func (s *scene) notice(address string) string {
	synctest.Wait()
	return plain(noticeElement.FindString(s.get(address).Body.String()))
}

// disabled returns the nodes of the disabled devices of an account.
func (s *scene) disabled(account string) (nodes []string) {
	st, err := s.Inspect(s.t.Context(), account)
	require.NoError(s.t, err)
	for _, r := range st.Registrations {
		if !r.Health.Disabled.IsZero() {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// lose gives Juliet a device, and lets its push service disable it.
func (s *stage) lose(service, node string, reply error) {
	s.enable(juliet, push.Key{Service: service, Node: node})
	s.replies.set(node, reply)
	s.write()
	require.Contains(s.t, s.disabled(juliet), node)
}

func TestEnableAgainChangesTheDevicesThatItNames(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		const nurse = "nurse@example.com"
		s.lose(appServer, "phone", errLost)
		s.lose(appServer, "", &push.ReplyError{Type: "cancel", Condition: "gone"})
		s.lose("push.example.org", "tablet", errLost)
		s.enable(juliet, push.Key{Service: appServer, Node: "watch"})
		s.enable(nurse, phone)
		s.storeOffline("n", nurse, time.Minute)

		page := s.get(userPage).Body.String()
		forms := regexp.MustCompile(`(?s)<form [^>]*action="revive">.*?</form>`)
		require.Len(s.t, forms.FindAllString(page, -1), 2, "one for each push service")
		question := plain(forms.FindString(page))
		assert.Contains(s.t, question, "phone")
		assert.Contains(s.t, question, "device at "+appServer)
		assert.NotRegexp(s.t, "tablet|watch", question)

		notice := s.notice(s.press(page, "revive"))
		assert.Contains(s.t, notice, "phone")
		assert.Contains(s.t, notice, "device at "+appServer)
		assert.NotRegexp(s.t, "tablet|watch", notice)
		assert.Equal(s.t, []string{"tablet"}, s.disabled(juliet))
		assert.Equal(s.t, []string{"phone"}, s.disabled(nurse))
	})
}

// The tablet was disabled after the operator had opened the page.
func TestEnableAgainRefusesOutdatedForm(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		s.lose(appServer, "tablet", errLost)
		form := url.Values{
			"jid": {juliet}, "service": {appServer}, "since": {"0s"}, "of": {deviceKey(phone)},
		}
		assert.Equal(s.t, http.StatusConflict, s.post("revive", form).Code)
		assert.Len(s.t, s.disabled(juliet), 2)

		form.Add("of", deviceKey(push.Key{Service: appServer, Node: "tablet"}))
		assert.Equal(s.t, http.StatusSeeOther, s.post("revive", form).Code)
		notice := s.notice(s.post("revive", form).Header().Get("Location"))
		assert.Regexp(s.t, "phone is already enabled.*tablet is already enabled", notice)

		s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: phone})
		assert.Equal(s.t, http.StatusConflict, s.post("revive", form).Code, "the phone is gone")
	})
}

// The Store cannot decode the row of Juliet's other device.
func TestEnableAgainBesideUnreadableDevice(t *testing.T) {
	onStage(t, push.Config{Store: partlyReadable{push.NewMemoryStore()}}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		time.Sleep(aDay) // the account leaves memory
		s.shows(userPage, "cannot be read")
		s.press(s.get(userPage).Body.String(), "revive")
		assert.Empty(s.t, s.disabled(juliet))
	})
}

// partlyReadable answers as store/sql does if each account has a further,
// corrupt row. It reports that row unless another device works.
type partlyReadable struct{ *push.MemoryStore }

func (s partlyReadable) List(ctx context.Context, account string) ([]push.Registration, error) {
	rs, err := s.MemoryStore.List(ctx, account)
	if len(rs) == 1 && !rs[0].Health.Disabled.IsZero() {
		hostcall.ReportUnreadable(ctx, hostcall.ErrUnreadable)
	}
	return rs, err
}

func TestEnabledAgainEndsWithNextRefusal(t *testing.T) {
	for _, address := range []string{userPage, servicesPage} {
		onStage(t, push.Config{}, func(s *stage) {
			s.lose(appServer, "phone", errLost)
			page := s.get(address).Body.String()
			enabled := s.press(page, "revive")
			notices := map[string]string{enabled: "enabled"}
			if address == servicesPage {
				notices[s.press(page, "revive")] = "No disabled device"
			}
			time.Sleep(time.Hour)
			for next, want := range notices {
				assert.Contains(s.t, s.notice(next), want, address)
			}
			s.write()
			for next := range notices {
				assert.Empty(s.t, s.notice(next), address)
			}
		})
	}
}

func TestEnabledAgainEndsWithRemoval(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		next := s.press(s.get(userPage).Body.String(), "revive")
		s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: phone})
		assert.Empty(s.t, s.notice(next))
	})
}

func TestEnableAgainSaysThatPeriodWasTooShort(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		time.Sleep(2 * aDay)
		w := s.post("revive", url.Values{"service": {appServer}, "since": {"24h"}})
		notice := s.notice(w.Header().Get("Location"))
		assert.Contains(s.t, notice, "within a day")
		assert.NotContains(s.t, notice, "already")
	})
}

func TestOverviewListsEnableAgainOfService(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		s.press(s.get(servicesPage).Body.String(), "revive")
		s.shows("", "enabled the devices of 1 user at "+appServer+" again")
	})
}

// The operator enables only the devices with one of two errors.
func TestEnabledAgainBesideOlderRefusal(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "phone", errLost)
		s.lose(appServer, "tablet", &push.ReplyError{Type: "cancel", Condition: "gone"})
		form := url.Values{"service": {appServer}, "cause": {"gone"}, "since": {"1h"}}
		w := s.post("revive", form)
		assert.Equal(s.t, []string{"phone"}, s.disabled(juliet))
		assert.Contains(s.t, s.notice(w.Header().Get("Location")), "1 user")
	})
}
