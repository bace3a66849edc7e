package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file tests clients without stream management.

// connectUnmanaged logs in a client of Juliet that has no stream management,
// and answers no IQ.
func (w *world) connectUnmanaged(resource string) *peer.Client {
	w.t.Helper()
	login := w.login("juliet", resource)
	login.Resumable = false
	c, err := peer.Connect(pipe(w.srv.ServeClient), login)
	w.ok(err)
	w.ok(c.Available())
	settle()
	return c
}

func hasPing(e *element.Element) bool { return e.Child(nsPing, "ping") != nil }

// The app enables push only at its first login, and hangs after each login.
func TestHangingPhoneRings(t *testing.T) {
	bubble(t, func(w *world) {
		romeo := w.connect("romeo", "balcony")
		phone := w.connectUnmanaged("phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "n1", ""))
		for _, stanza := range []string{
			`<message type="chat" to="juliet@localhost"><body>first</body></message>`,
			`<message type="chat" to="juliet@localhost"><body>second</body></message>`,
			`<presence type="subscribe" to="juliet@localhost"/>`,
		} {
			w.published(time.Hour)
			w.ok(romeo.Raw([]byte(stanza)))
			w.published(65*time.Second, "n1 alert")
			assert.True(w.t, phone.IsGone())
			phone = w.connectUnmanaged("phone")
		}
	})
}

// Further messages do not give a hanging phone more time.
func TestHangingPhoneRingsInBusyChat(t *testing.T) {
	bubble(t, func(w *world) {
		romeo := w.connect("romeo", "balcony")
		phone := w.connectUnmanaged("phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "n1", ""))
		romeo.Chat("juliet@localhost", "first")
		w.published(50 * time.Second)
		romeo.Chat("juliet@localhost", "second")
		w.published(15*time.Second, "n1 alert")
	})
}

// The app hangs, and then logs in with another resource.
func TestSupersededSessionMustAnswerPing(t *testing.T) {
	bubble(t, func(w *world) {
		old := w.connectUnmanaged("old")
		w.ok(old.EnablePush(w.ctx(), pushDomain, "n1", ""))
		w.connect("romeo", "balcony").Chat(old.JID, "hello")
		w.ok(w.connect("juliet", "new").EnablePush(w.ctx(), pushDomain, "n1", ""))
		time.Sleep(2 * pingTimeout)
		assert.True(w.t, old.IsGone())
	})
}

func TestUnimportantStanzasNeedNoPing(t *testing.T) {
	bubble(t, func(w *world) {
		romeo := w.connect("romeo", "balcony")
		phone := w.connectUnmanaged("phone")
		w.ok(romeo.Raw([]byte(`<presence to="juliet@localhost/phone"/>
			<iq type="result" id="1" to="juliet@localhost/phone"/>
			<message type="chat" to="juliet@localhost">
			<composing xmlns="` + nsChatStates + `"/><thread>1</thread></message>`)))
		_, err := phone.Receive(w.soon(), isTyping)
		w.ok(err)
		w.nothing(phone, "a ping", hasPing)
	})
}

func TestListeningScriptStays(t *testing.T) {
	bubble(t, func(w *world) {
		phone := w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "n1", ""))
		script := w.connectUnmanaged("script")
		romeo := w.connect("romeo", "balcony")
		romeo.Chat("juliet@localhost", "first")
		w.published(time.Hour)
		phone.Close()
		romeo.Chat("juliet@localhost", "second")
		w.published(time.Hour, "n1 alert")
		assert.NoError(w.t, script.Body(w.soon(), "second"))
		assert.False(w.t, script.IsGone())
	})
}

// cutOffEngine cannot be inspected until a time, like a cluster in an outage.
type cutOffEngine struct {
	pushEngine
	until time.Time
}

func (e cutOffEngine) Inspect(ctx context.Context, account string) (push.AccountStatus, error) {
	if time.Now().Before(e.until) {
		return push.AccountStatus{}, context.DeadlineExceeded
	}
	return e.pushEngine.Inspect(ctx, account)
}

// The script stays, and the hanging phone rings after the outage at the latest.
func TestPingExpiresDuringOutage(t *testing.T) {
	bubble(t, func(w *world) {
		w.srv.push.engine = cutOffEngine{w.srv.push.engine, time.Now().Add(5 * time.Minute)}
		phone := w.connectUnmanaged("phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "n1", ""))
		script := w.connectUnmanaged("script")
		w.connect("romeo", "balcony").Chat("juliet@localhost", "hello")
		w.published(6*time.Minute, "n1 alert")
		assert.False(w.t, script.IsGone())
	})
}

// The web page refuses each IQ. In the background, it may do so late.
func TestLateRefusalAnswersPing(t *testing.T) {
	bubble(t, func(w *world) {
		page := w.connectUnmanaged("page")
		w.ok(page.EnablePush(w.ctx(), pushDomain, "n1", ""))
		romeo := w.connect("romeo", "balcony")
		for range 3 {
			romeo.Chat("juliet@localhost", "hello")
			ping, err := page.Receive(w.soon(), hasPing)
			w.ok(err)
			time.Sleep(50 * time.Second)
			w.ok(page.Send(element.Error(ping, "cancel", "service-unavailable")))
			w.published(time.Hour)
		}
		assert.False(w.t, page.IsGone())
	})
}
