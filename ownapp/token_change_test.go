package ownapp

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests what happens when a device gets a new token.

func (w *world) registerTablet(token string) {
	tokens := Tokens{Service: serviceFCM, Token: token}
	require.NoError(w.t, w.devices.Register(w.t.Context(), juliet, "tablet", tokens))
}

func TestNewTokenGetsWaitingAlert(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.registerTablet("old")
		w.answerNext(busy("30"))
		w.receive(romeo, textHi)
		w.expect(5 * time.Second)
		w.registerTablet("new")
		w.expect(time.Hour, "new text romeo@example.net")
		assert.Equal(t, []string{"new"}, w.tokensOf(juliet))
	})
}

// The request for the old token fails only after the change.
func TestNewTokenGetsAlertInFlight(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.registerTablet("old")
		w.vendors.respondWith(func(e exchange) (answer, error) {
			if e.token == "old" {
				time.Sleep(3 * time.Second)
				return down, nil
			}
			return accepted, nil
		})
		w.receive(romeo, textHi)
		time.Sleep(time.Second)
		w.registerTablet("new")
		w.expect(time.Hour, "new text romeo@example.net")
	})
}

func TestNewTokenKeepsOpenAppSilent(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.registerTablet("old")
		session := w.host.Open(pushhost.Client{JID: juliet + "/tablet", ID: "tablet"})
		defer session.Close()
		w.registerTablet("new")
		w.receive(romeo, textHi)
		w.expect(10 * time.Second)
	})
}

func TestNewTokenAtLimitRemovesNoOtherDevice(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for i := range 4 {
			w.enable(serviceFCM, fmt.Sprint("other", i), "")
			time.Sleep(time.Second)
		}
		w.registerTablet("old")
		w.registerTablet("new")
		want := []string{"new", "other0", "other1", "other2", "other3"}
		assert.ElementsMatch(t, want, w.tokensOf(juliet))
	})
}

// A new token does not inherit the long wait that the old one has earned.
func TestNewTokenRingsAtOnce(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.registerTablet("old")
		w.answerAll(down)
		w.chatFor(3 * time.Hour)
		w.receive(romeo, textHi)
		w.expect(time.Second)
		w.answerAll(accepted)
		w.registerTablet("new")
		w.receive(romeo, textHi)
		assert.NotEmpty(t, w.after(5*time.Second))
	})
}

// Devices of Push 2.0 have a limit of their own.
func TestNewTokenGetsWaitingAlertBesideOtherKinds(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.registerTablet("old")
		w.answerNext(busy("30"))
		w.receive(romeo, textHi)
		w.expect(5 * time.Second)
		for i := range 4 {
			key := push.Key{Service: "push.example.net", Node: fmt.Sprint(push.Push2Node, i)}
			_, err := w.store.Enable(t.Context(), push.Registration{Account: juliet, Key: key}, 0)
			require.NoError(t, err)
		}
		w.registerTablet("new")
		w.expect(time.Hour, "new text romeo@example.net")
	})
}

// The dead tokens of earlier installations fill the account. A device that is
// disabled for another cause may still exist, and must stay.
func TestNewTokenAtLimitReplacesDeadToken(t *testing.T) {
	for cause, isDead := range map[string]bool{"item-not-found": true, "forbidden": false} {
		inWorld(t, func(t *testing.T, w *world) {
			for i := range 4 {
				r := push.Registration{
					Account: juliet,
					Service: serviceFCM, Node: fmt.Sprint("other", i),
					Health: push.Health{Disabled: time.Now(), Cause: cause},
				}
				_, err := w.store.Enable(t.Context(), r, 0)
				require.NoError(t, err)
			}
			w.registerTablet("old")
			w.answerNext(busy("30"))
			w.receive(romeo, textHi)
			w.expect(5 * time.Second)
			w.registerTablet("new")
			if isDead {
				w.expect(time.Hour, "new text romeo@example.net")
			} else {
				assert.Len(t, w.tokensOf(juliet), 5)
			}
		})
	}
}
