package pushhttp

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file checks what the pages say about the next try of a notification.

var julietsDesk = push.SessionID{Account: juliet, ID: "desk"}

// withDesk plays a story in which Juliet has a phone, and is connected at her
// desk.
func withDesk(t *testing.T, cfg push.Config, story func(*testing.T, *scene)) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, cfg)
		defer s.stop()
		s.enable(juliet, phone)
		s.raise(push.SessionOpen{Session: julietsDesk, JID: juliet + "/desk"})
		story(t, s)
	})
}

// plannedTry returns next_try_at of Juliet's only device.
func (s *scene) plannedTry() time.Time {
	var page struct {
		Devices []struct {
			At time.Time `json:"next_try_at"`
		}
	}
	s.data(userPage, &page)
	require.Len(s.t, page.Devices, 1)
	return page.Devices[0].At
}

// A broken push service gets only a few tries, so most devices wait for the end
// of the outage.
func TestNextTryInOutage(t *testing.T) {
	withDesk(t, push.Config{Publisher: downUntil(time.Hour)}, func(t *testing.T, s *scene) {
		s.storeOffline("late", juliet, time.Millisecond)
		s.writeToOthers(40, time.Millisecond)
		time.Sleep(5 * time.Minute)
		assert.Contains(t, s.says(latePage), "The next try waits for its turn.")
		assert.Contains(t, s.says("waiting"), "after other notifications")
	})
}

// The end of "do not disturb" is unknown, so the Engine reports the expiry.
func TestNoTryDuringDoNotDisturb(t *testing.T) {
	for _, expiry := range []time.Duration{7 * aDay, 800 * aDay} {
		cfg := push.Config{
			Policy:    push.Policy{DoNotDisturbAllDevices: true, ExpireImportant: expiry},
			Publisher: downUntil(time.Minute),
		}
		withDesk(t, cfg, func(t *testing.T, s *scene) {
			s.storeOffline("late", juliet, 30*time.Second)
			s.raise(push.SessionPresence{Session: julietsDesk, DoNotDisturb: true})
			time.Sleep(time.Hour)
			for _, path := range []string{latePage, userPage} {
				assert.Contains(t, s.says(path), "has the status “do not disturb”")
				assert.NotRegexp(t, "next try|tries again", s.says(path))
			}
			assert.Zero(t, s.plannedTry())
		})
	}
}

// A wake-up that waits for the end of "do not disturb" has neither a stanza nor
// a next try, but the page must list it.
func TestWakeUpWithoutNextTry(t *testing.T) {
	cfg := push.Config{Publisher: downUntil(aDay)}
	cfg.Policy.DoNotDisturbAllDevices = true
	withDesk(t, cfg, func(t *testing.T, s *scene) {
		s.raise(push.Ping{Account: juliet})
		time.Sleep(time.Second)
		s.raise(push.SessionPresence{Session: julietsDesk, DoNotDisturb: true})
		time.Sleep(time.Hour)
		require.Zero(t, s.plannedTry())
		assert.Contains(t, s.says(userPage), "waiting"+"a wake-up")
	})
}

func TestCallIsTriedDuringDoNotDisturb(t *testing.T) {
	cfg := push.Config{Publisher: downUntil(aDay)}
	cfg.Policy.DoNotDisturbAllDevices = true
	withDesk(t, cfg, func(t *testing.T, s *scene) {
		s.raise(push.SessionPresence{Session: julietsDesk, DoNotDisturb: true})
		call := push.Stanza{ID: "call", Class: push.ClassUrgent, Content: push.ContentCall}
		s.raise(push.Offline{Account: juliet, Stanza: call})
		time.Sleep(100 * time.Millisecond)
		assert.WithinRange(t, s.plannedTry(), time.Now(), time.Now().Add(30*time.Second))
	})
}

func TestEndOfGraceIsNextTry(t *testing.T) {
	withDesk(t, push.Config{Policy: push.Policy{Grace: time.Minute}}, func(t *testing.T, s *scene) {
		s.raise(push.SessionActive{Session: julietsDesk})
		s.storeOffline("late", juliet, 20*time.Second)
		assert.WithinDuration(t, time.Now().Add(40*time.Second), s.plannedTry(), 0)
	})
}

// The grace period ends at 00:01, and the wait for the retry much later.
func TestRetryOutlastsGrace(t *testing.T) {
	cfg := push.Config{
		Policy:    push.Policy{Grace: time.Minute, RetryMin: time.Hour, RetryMax: time.Hour},
		Publisher: downUntil(time.Minute),
	}
	withDesk(t, cfg, func(t *testing.T, s *scene) {
		s.storeOffline("late", juliet, 30*time.Second)
		retry := s.plannedTry()
		s.raise(push.SessionActive{Session: julietsDesk})
		time.Sleep(20 * time.Second)
		assert.Equal(t, retry, s.plannedTry())
		assert.Contains(t, s.says(userPage), "1 message, next try "+clock(retry))
		assert.Contains(t, s.says(latePage), "The next try is at "+clock(retry))
		assert.Contains(t, s.says(latePage), "delays the next try until "+retry.Format("15:04"))
	})
}

// rareRetries returns a Config whose push service is busy, and is tried again
// only after several minutes.
func rareRetries() push.Config {
	return push.Config{
		Policy:    push.Policy{RetryMin: 10 * time.Minute, RetryMax: 10 * time.Minute},
		Publisher: failWith(&push.ReplyError{Type: "wait", Condition: "resource-constraint"}),
	}
}

// A call expires before its retry. It becomes a missed call, which is tried.
func TestRetryOutlastsCall(t *testing.T) {
	withDesk(t, rareRetries(), func(t *testing.T, s *scene) {
		call := push.Stanza{ID: "late", Class: push.ClassUrgent, Content: push.ContentCall}
		s.raise(push.Offline{Account: juliet, Stanza: call})
		time.Sleep(50 * time.Second)
		planned := s.plannedTry()
		assert.NotZero(t, planned)
		time.Sleep(time.Minute)
		assert.Equal(t, planned, s.plannedTry())
	})
}

// The wait for a retry is longer than the messages last.
func TestExpiryBeforeRetry(t *testing.T) {
	cfg := rareRetries()
	cfg.Policy.ExpireImportant = 2 * time.Minute
	cfg.Policy.Grace = 10 * time.Second
	hasNoTry := func(t *testing.T, s *scene) {
		assert.Zero(t, s.plannedTry())
		assert.Contains(t, s.says(latePage), "tries again until the notification expires.")
		assert.Contains(t, s.says("waiting"), "none before it expires")
		assert.NotContains(t, s.get("waiting", asData).Body.String(), "next_try_at")
	}
	withDesk(t, cfg, func(t *testing.T, s *scene) {
		s.raise(push.SessionActive{Session: julietsDesk})
		s.storeOffline("late", juliet, 30*time.Second)
		hasNoTry(t, s)
		s.storeOffline("second", juliet, 20*time.Second)
		hasNoTry(t, s)
	})
}

func TestExpiryDuringQuietHours(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{Expire: time.Hour}, Veto: quietUntil(2 * time.Hour)}
	withDesk(t, cfg, func(t *testing.T, s *scene) {
		s.storeOffline("late", juliet, 30*time.Minute)
		assert.Zero(t, s.plannedTry())
		for _, path := range []string{latePage, userPage} {
			assert.Contains(t, s.says(path), "quiet hours. No try is planned before")
		}
	})
}
