package main

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
)

// These tests check that the operator learns of a phone that cannot register.

// registering returns the command with which Conversations registers at its
// push service.
func registering() *element.Element {
	return element.New(nsCommands, "command", "node", "register-push-fcm", "action", "execute")
}

// warnings returns a logger that writes its warnings to out.
func warnings(out *output) *slog.Logger {
	return slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func TestRegistrationWithoutLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log output
		w := newWorldLogged(t, 1, push.Policy{}, warnings(&log))
		var reported error
		w.srv.cfg.Link.CommandFailed = func(_, _ string, cause error) { reported = cause }
		phone := w.connect("juliet", "phone")
		w.refused(phone, "push.example.net", element.New(nsPing, "ping"), "remote-server-not-found")
		require.NotContains(t, log.String(), "-s2s")
		for range 3 {
			w.refused(phone, "push.example.net", registering(), "remote-server-not-found")
		}
		require.Regexp(t, `-s2s.*juliet@localhost.*push\.example\.net`, log.String())
		require.Equal(t, 1, strings.Count(log.String(), "-s2s"))
		require.Equal(t, errNoLink, reported)
	})
}

func TestRegistrationAtServiceThatIsNotAllowed(t *testing.T) {
	var log output
	certificate := issue(t, nil, "localhost")
	s, err := NewServer(Config{
		Domain:      "localhost",
		S2S:         "127.0.0.1:0",
		Certificate: []string{written(t, certificate.cert+certificate.key)},
		Policy:      push.Policy{AllowedServices: "allowed.invalid"},
		Logger:      warnings(&log),
	})
	require.NoError(t, err)
	defer s.Close(context.Background())
	require.NoError(t, s.AddAccount("juliet", "pw"))
	w := &world{t: t, srv: s}
	phone := w.connect("juliet", "phone")

	_, err = phone.Request(t.Context(), "set", "first.invalid", registering())
	require.ErrorContains(t, err, "not-allowed")
	require.Regexp(t, `juliet@localhost.*first\.invalid.*AllowedServices`, log.String())

	// Monal needs no command, and enables push at once.
	err = phone.EnablePush(t.Context(), "second.invalid", "n", "")
	require.ErrorContains(t, err, "not-allowed")
	log.waitFor(t, `(second\.invalid)`)
}
