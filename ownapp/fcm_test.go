package ownapp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

func TestWakeUpOnAndroid(t *testing.T) {
	with(t, tablet, func(t *testing.T, w *world) {
		w.host.Raise(push.Ping{Account: juliet})
		assert.JSONEq(t, `{"message": {"token": "cc03",
			"android": {"priority": "normal", "ttl": "604800s", "collapse_key": "wake"},
			"data": {"kind": "wake", "account": "juliet@example.com", "badge": "0"}}}`,
			string(w.one(time.Minute).body))
	})
}

func TestRetriedCallExpiresEarlier(t *testing.T) {
	with(t, tablet, func(t *testing.T, w *world) {
		w.answerNext(down)
		w.receive(romeo, callPropose)
		w.one(time.Second)
		assert.Regexp(t, `"ttl":"5[5-7]s"`, string(w.one(5*time.Second).body))
	})
}
