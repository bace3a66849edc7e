package pushhost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the limits on the number and the memory of sessions.

func TestReplacingNeedsNoRoom(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		oldest := w.login("oldest")
		var last *pushhost.Session
		for i := range 127 {
			last = w.login(fmt.Sprint(i))
		}
		w.login("126")
		last.Close()
		require.NotNil(w, oldest.State())
	})
}

func TestSleepingSessionStaysSmall(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		time.Sleep(time.Hour)
		s.ToClient(el(`<presence from="romeo@example.net/a" type="unavailable"/>`))
		state := s.State()
		require.False(w, s.HasExtras())
		s = w.Open(pushhost.Client{JID: juliet + "/phone", State: state})
		require.False(w, s.HasExtras())
	})
}
