package pushhost_test

import (
	"fmt"
	"os"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tries the values that the operators' pages advise.

// advisedConfig gives a setting the value that pattern finds in a page.
func advisedConfig(t *testing.T, setting, page, pattern string) (cfg push.Config) {
	text, err := os.ReadFile("../docs/" + page)
	require.NoError(t, err)
	value := regexp.MustCompile(pattern).FindSubmatch(text)
	require.NotNil(t, value, "%s advises no value of %s", page, setting)
	require.NoError(t, cfg.Policy.Set(setting+"="+string(value[1])))
	return cfg
}

// Monal and Conversations fetch and announce their messages at each publish. So
// only fewer publishes make a busy room quieter.
func TestAdvisedChatInterval(t *testing.T) {
	cfg := advisedConfig(t, "ChatInterval", "runbook.md", "`ChatInterval=(\\w+)`")
	const asConversations = `<enable xmlns="urn:xmpp:push:0" jid="p2.siacs.eu" node="phone"/>`
	for _, app := range []string{asMonal, asConversations} {
		inHousehold(t, cfg, app, func(h *household) {
			h.phone.joinRoom()
			h.phone.Disconnected()
			publishes := 0
			wait := func(d time.Duration) {
				if n := len(h.after(d)); n > 0 {
					publishes += n
					h.phone.resume()
					h.phone.Disconnected()
				}
			}
			for i := range 10 {
				h.phone.get(h.line("romeo", fmt.Sprint(i)))
				wait(12 * time.Second)
			}
			wait(time.Hour)
			require.Equal(h, 2, publishes, "want one for the first line, and one for the rest")
			require.Empty(h, h.phone.queue)
		})
	}
}

// A resumeTimer keeps the end of a hibernated session, even across a restart.
type resumeTimer struct {
	mu  sync.Mutex
	end time.Time
}

func (r *resumeTimer) ResumeTimeout(_ push.SessionID, d time.Duration, _ push.Reason) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.end = time.Now().Add(d)
}

func (r *resumeTimer) isRunning() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Now().Before(r.end)
}

// A phone is woken in time, whenever the server restarts.
func TestAdvisedWakeBefore(t *testing.T) {
	cfg := advisedConfig(t, "WakeBefore", "operators.md", "\\| `WakeBefore` \\|.*?`(\\d+h)`")
	for restartAt := time.Minute; restartAt < 72*time.Hour; restartAt += 7 * time.Hour {
		timer := new(resumeTimer)
		cfg.Resumption = timer
		inHousehold(t, cfg, asMonal, func(h *household) {
			h.desk.Close()
			h.phone.joinRoom()
			h.phone.Disconnected()
			if len(h.after(restartAt)) > 0 {
				return
			}
			h.restart(h.phone, "phone", false)
			for len(h.after(10*time.Minute)) == 0 {
				require.True(h, timer.isRunning(), "no wake-up after a restart at %v", restartAt)
			}
		})
	}
}
