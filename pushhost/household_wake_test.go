package pushhost_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the wake-up before a session ends (Policy.WakeBefore).

// fallAsleep lets the phone lose its connection. Nobody else is online.
func (h *household) fallAsleep(inRoom bool) {
	h.desk.Close()
	if inRoom {
		h.phone.joinRoom()
	}
	h.phone.Disconnected()
}

// By default, a phone is woken only if that keeps it in a room.
func TestWakeUpBeforeSessionEnds(t *testing.T) {
	for name, c := range map[string]struct {
		policy push.Policy
		app    string
		inRoom bool
		want   string
	}{
		"in a room":            {push.Policy{}, asMonal, true, "plain"},
		"in no room":           {push.Policy{}, asMonal, false, ""},
		"app does not connect": {push.Policy{}, asSiskin, true, ""},
		"short MaxResume":      {push.Policy{MaxResume: time.Hour}, asMonal, true, ""},
		"SkipPlain":            {push.Policy{SkipPlain: true}, asMonal, true, ""},
		"off":                  {push.Policy{WakeBefore: -1}, asMonal, true, ""},
		"set by the operator":  {push.Policy{WakeBefore: 36 * time.Hour}, asMonal, false, "plain"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := push.Config{Policy: c.policy, Resumption: new(resumeTimer)}
			inHousehold(t, cfg, c.app, func(h *household) {
				h.fallAsleep(c.inRoom)
				assert.Empty(h, h.kinds(36*time.Hour-time.Minute))
				assert.Equal(h, c.want, h.kinds(36*time.Hour))
			})
		})
	}
}

// A server that restarts daily wakes the phone in time. The phone is lost, and
// its session still ends after MaxResume.
func TestWakeUpWithDailyRestarts(t *testing.T) {
	for _, policy := range []push.Policy{{}, {WakeBefore: 36 * time.Hour}} {
		timer := new(resumeTimer)
		inHousehold(t, push.Config{Policy: policy, Resumption: timer}, asMonal, func(h *household) {
			h.fallAsleep(true)
			require.Empty(h, h.kinds(24*time.Hour))
			h.restart(h.phone, "phone", false)
			require.Empty(h, h.kinds(12*time.Hour-time.Minute))
			require.Equal(h, "plain", h.kinds(12*time.Hour+time.Minute))

			// The new process cannot know whether the wake-up was sent.
			h.restart(h.phone, "phone", false)
			require.Equal(h, "plain", h.kinds(24*time.Hour-time.Minute))
			require.True(h, timer.isRunning())
			require.Empty(h, h.kinds(2*time.Minute))
			require.False(h, timer.isRunning())
		})
	}
}
