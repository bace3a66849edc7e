package test

import (
	"context"
	"encoding/xml"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	. "github.com/xmpp-push/push"
)

// statusOf returns the status of the only registration of an account.
func statusOf(t *testing.T, e *Engine, account string) RegistrationStatus {
	t.Helper()
	st, err := e.Inspect(t.Context(), account)
	require.NoError(t, err)
	require.Len(t, st.Registrations, 1)
	return st.Registrations[0]
}

// The text of an error reply reaches the log, the Observer and the status. The
// parts of the publish that it quotes do not.
func TestErrorTextReachesOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		router := &Router{Host: "example.com"}
		router.Send = func(_ context.Context, to string, iq []byte) error {
			id := regexp.MustCompile(` id="(.*?)"`).FindSubmatch(iq)[1]
			_, err := router.HandleReply(fmt.Appendf(nil, `<iq type="error" from="%s" id="%s">
				<error type="wait"><bad-request xmlns="%s"/><text xmlns="%[3]s">Unknown field
				'secret' (tiger-lily) for 'wherefore' of romeo@example.net</text></error></iq>`,
				to, id, stanza.NSError))
			return err
		}
		var log lockedBuffer
		var observed Reply
		e := newEngine(t, Config{
			Publisher: router, Policy: Policy{IncludeBody: true, IncludeSender: true},
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Observer: &Observer{Replied: func(_ time.Time, _ *Notification, r Reply, _ Result,
				_ time.Duration) {
				observed = r
			}},
		})
		defer e.Close(t.Context())
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone,
			Options: []Field{{Var: "secret", Values: []string{"tiger-lily"}}}},
			Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		want := Reply{Type: "wait", Condition: "bad-request",
			Detail: "Unknown field 'secret' ([…]) for '[…]' of […]"}
		assert.Equal(t, want, observed)
		assert.Equal(t, want, statusOf(t, e, juliet).LastError)
		log.mu.Lock()
		defer log.mu.Unlock()
		assert.Contains(t, log.String(), `error=bad-request took=0s text="`+want.Detail+`"`)
	})
}

func TestNotificationReplyOf(t *testing.T) {
	n := &Notification{Key: phone}
	_, read, err := ReadReply(
		xml.NewDecoder(strings.NewReader(`<iq type="error"><error type="cancel">
		<text xmlns="` + stanza.NSError + `">no STARTTLS</text><gone xmlns="` +
			stanza.NSError + `"/>
		</error></iq>`)))
	require.NoError(t, err)
	for _, err := range []error{
		read,
		fmt.Errorf("wrapped: %w", read),
		stanza.Error{Condition: stanza.Gone, Text: map[string]string{"de": "nein", "en": "no STARTTLS"}},
		&stanza.Error{Condition: stanza.Gone, Text: map[string]string{"": "no STARTTLS", "fr": "non"}},
	} {
		assert.Equal(t, Reply{Type: "cancel", Condition: "gone", Detail: "no STARTTLS"},
			n.ReplyOf(err))
		assert.Equal(t, Reply{Type: "cancel", Condition: "gone"}, ReplyOf(err))
	}
	assert.NotContains(t, read.Error(), "STARTTLS",
		"hosts log errors, and a text can quote secrets")
	assert.True(t, n.ReplyOf(nil).OK())
	assert.Len(t, n.ReplyOf(&ReplyError{Text: strings.Repeat("a b ", 1<<18)}).Detail, 200+len("…"))
}

// A lasting error of type wait is the device's problem only if the service
// works for others meanwhile.
func TestDeviceProblem(t *testing.T) {
	const romeo = "romeo@example.com"
	for name, c := range map[string]struct {
		others    time.Duration // when the service accepts another device, once
		condition func(try int) string
		want      bool
	}{
		"others work":         {others: 90 * time.Minute, want: true},
		"outage for everyone": {others: time.Minute},
		"changing errors": {others: 90 * time.Minute, condition: func(try int) string {
			return []string{"bad-request", "resource-constraint"}[try%2]
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				svc := service{answer: func(n *Notification) error {
					if n.Account == romeo || time.Since(start) > 6*time.Hour {
						return nil
					}
					err := &ReplyError{
						Type: "wait", Condition: "bad-request", Text: fmt.Sprint("request ", n.Try),
					}
					if c.condition != nil {
						err.Condition = c.condition(n.Try)
					}
					return err
				}}
				var log lockedBuffer
				var observed atomic.Bool
				e := newEngine(t, Config{
					Publisher: &svc, Policy: Policy{Expire: 24 * time.Hour},
					Logger: slog.New(slog.NewTextHandler(&log, nil)),
					Observer: &Observer{Replied: func(_ time.Time, _ *Notification, _ Reply,
						res Result, _ time.Duration) {
						observed.Store(res.DeviceProblem)
					}},
				})
				defer e.Close(t.Context())
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
					PushEnable{Session: SessionID{Account: romeo}, Key: phone},
					Offline{Account: juliet, Stanza: message("m1")})
				time.Sleep(c.others)
				handle(t, e, Offline{Account: romeo, Stanza: message("m2")})
				time.Sleep(119*time.Minute - c.others)
				assert.False(t, statusOf(t, e, juliet).DeviceProblem, "too early")

				time.Sleep(4 * time.Hour)
				synctest.Wait()
				st := statusOf(t, e, juliet)
				assert.Equal(t, c.want, st.DeviceProblem)
				assert.Equal(t, c.want, observed.Load())
				assert.Zero(t, st.Health.Disabled)
				log.mu.Lock()
				assert.Equal(t, c.want, strings.Contains(log.String(), "accepts other devices"))
				log.mu.Unlock()
				assert.Equal(t, c.condition == nil, st.ErrorSince.Equal(start))

				time.Sleep(62 * time.Minute)
				st = statusOf(t, e, juliet)
				assert.False(t, st.DeviceProblem, "after a success")
				assert.Zero(t, st.LastError)
			})
		})
	}
}
