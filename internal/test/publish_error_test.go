package test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	. "github.com/xmpp-push/push"
)

// TestRouterSendError uses a host whose Router cannot send yet. Its error must
// be in the log, in the calls of the Observer, and in the error of
// Config.Strict. Close must not take long.
func TestRouterSendError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const text = "server-to-server streams are not written yet"
		var log bytes.Buffer
		var details []string
		e := newEngine(t, Config{
			Strict: true, Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Publisher: &Router{
				Host: "example.com", Send: func(context.Context, string, []byte) error {
					return errors.New(text)
				},
			},
			Observer: &Observer{Replied: func(_ time.Time, _ *Notification, r Reply, _ Result,
				_ time.Duration) {
				assert.True(t, r.Missing)
				details = append(details, r.Detail)
			}},
		})
		handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
			PushEnable{Session: phoneSession, Key: phone}, SessionClose{Session: phoneSession})
		_, err := e.Handle(t.Context(), Offline{Account: juliet, Stanza: message("m1")})
		require.NoError(t, err)
		pass(5 * time.Minute)
		require.NotEmpty(t, details)
		assert.Contains(t, details[0], text)
		assert.Contains(t, log.String(), text)
		_, err = e.Handle(t.Context(), Ping{Account: juliet})
		assert.ErrorIs(t, err, ErrMisuse)
		assert.ErrorContains(t, err, text)
		start := time.Now()
		var unsent *UnsentError
		require.ErrorAs(t, e.Close(t.Context()), &unsent)
		assert.Len(t, unsent.Unsent, 1)
		assert.Less(t, time.Since(start), 6*time.Second)
	})
}

// TestPublisherError checks that an Observer gets the error of a Publisher,
// even if it is very long or its methods panic.
func TestPublisherError(t *testing.T) {
	for _, err := range []error{errors.New(strings.Repeat("é", 1000)), errorThatPanics{}} {
		synctest.Test(t, func(t *testing.T) {
			var got []Reply
			e := newEngine(t, Config{
				Publisher: PublisherFunc(func(context.Context, *Notification) error { return err }),
				Observer: &Observer{
					Replied: func(_ time.Time, _ *Notification, r Reply, _ Result,
						_ time.Duration) {
						got = append(got, r)
					},
				},
			})
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
				Offline{Account: juliet, Stanza: message("m1")})
			pass(time.Second)
			require.NotEmpty(t, got)
			assert.True(t, got[0].Missing)
			assert.NotEmpty(t, got[0].Detail)
			assert.LessOrEqual(t, len(got[0].Detail), 510)
			_ = e.Close(t.Context())
		})
	}
}

type errorThatPanics struct{}

func (errorThatPanics) Error() string { panic("an error that panics") }

// TestErrorReplyForms checks each form in which a Publisher can return a reply.
func TestErrorReplyForms(t *testing.T) {
	gone := stanza.Error{Type: stanza.Cancel, Condition: stanza.Gone}
	refused := Reply{Type: "cancel", Condition: "gone"}
	for i, c := range []struct {
		err  error
		want Reply
	}{
		{gone, refused}, {&gone, refused},
		{&ReplyError{Type: "cancel", Condition: "gone"}, refused},
		{(*stanza.Error)(nil), Reply{}}, {(*ReplyError)(nil), Reply{}},
		{errors.Join((*ReplyError)(nil), &gone), refused},
		{errors.Join((*ReplyError)(nil), io.EOF), Reply{Missing: true}},
	} {
		for _, err := range []error{c.err, fmt.Errorf("publish: %w", c.err), errors.Join(c.err)} {
			assert.Equal(t, c.want, ReplyOf(err), "case %d, %T", i, err)
		}
	}
}

// TestUserAsPushService checks events that the host has made itself.
func TestUserAsPushService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error { return nil }),
		})
		for service, want := range map[string]error{
			"nurse@example.com": ErrEvent, "nurse@EXAMPLE.com/hall": ErrEvent,
			"example.com": nil, "example.com/a@example.com": nil, "bot@push.example.com": nil,
		} {
			_, err := e.Handle(t.Context(), PushEnable{
				Session: SessionID{Account: juliet}, Key: Key{Service: service, Node: "n"},
			})
			assert.ErrorIs(t, err, want, service)
		}
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestReplyOfErrorWithoutCause checks that an error whose method Unwrap returns
// nil does not count as an accepted publish.
func TestReplyOfErrorWithoutCause(t *testing.T) {
	var cause error
	err := fmt.Errorf("not connected: %w", cause)
	assert.Equal(t, OutcomeTransient, ReplyOf(err).Classify())
}
