package test

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

func TestAllows(t *testing.T) {
	p := Policy{AllowedServices: "P2.siacs.eu,*.push.apple.com ntfy.example:8443,\n" +
		"https://fcm.googleapis.com:443, xn--bcher-kva.example, [2001:db8::1]"}
	require.NoError(t, p.Validate())
	for service, want := range map[string]bool{
		"p2.siacs.eu":                   true,
		"P2.Siacs.EU":                   true,
		"bot@p2.siacs.eu/r":             true,
		"https://p2.siacs.eu":           true,
		"https://web.push.apple.com":    true,
		"a.b.push.apple.com":            true,
		"https://ntfy.example:8443":     true,
		"https://fcm.googleapis.com":    true,
		"bücher.example":                true,
		"https://xn--bcher-kva.example": true,
		"https://[2001:db8::1]":         true,

		"":                          false,
		"siacs.eu":                  false,
		"xp2.siacs.eu":              false,
		"x.p2.siacs.eu":             false,
		"p2.siacs.eu.evil.example":  false,
		"p2.siacs.eu@evil.example":  false,
		"evil.example/@p2.siacs.eu": false,
		"push.apple.com":            false,
		"evilpush.apple.com":        false,
		"evil.example..":            false,
		"ntfy.example":              false,
		"https://ntfy.example":      false,
		"https://p2.siacs.eu:8443":  false,
	} {
		assert.Equal(t, want, p.Allows(service), service)
		assert.True(t, new(Policy).Allows(service), service)
	}
	p.AllowedServices = "*.push.monal-im.org, p2.siacs.eu"
	assert.Zero(t, testing.AllocsPerRun(1000, func() { p.Allows("p2.siacs.eu") }))
}

func TestSetAllowedServices(t *testing.T) {
	for _, all := range []string{"", "default", "All", "*", "off"} {
		p := Policy{AllowedServices: "a.example"}
		require.NoError(t, p.Set("allowed_services="+all))
		assert.Zero(t, p, all)
	}
	var p Policy
	require.NoError(t,
		p.SetMap(map[string]any{"allowed-services": []any{"a.example", "*.b.example"}}))
	assert.Equal(t, "a.example,*.b.example", p.AllowedServices)

	for list, cause := range map[string]string{
		"none":                    "is not a domain; list the domains",
		"a.example, all":          "is not a domain; list the domains",
		",":                       "lists nothing",
		"bot@a.example":           "write only the domain",
		"https://a.example/x":     "write only the domain",
		"http://a.example":        "write only the domain",
		"a.example:20s":           "port",
		"a.example:":              "port",
		"a.example:080":           "port",
		":https":                  "port",
		":8443":                   "not a domain such as",
		"*.":                      "not a domain such as",
		"[192.0.2.10":             "not a domain such as",
		"192.0.2.1]":              "not a domain such as",
		"::ffff:192.0.2.1:8443":   "not a domain such as",
		"a.example;b.example":     "not a domain such as",
		"*a.example":              "not a domain such as",
		".example":                "not a domain such as",
		`["a.example"]`:           "not a domain such as",
		"a.example,*.*.b.example": "not a domain such as",
	} {
		assert.ErrorContains(t, new(Policy).Set("AllowedServices="+list), cause, list)
		assert.ErrorContains(t, Policy{AllowedServices: list}.Validate(), cause, list)
	}
}

// TestEnableAtOtherService checks what the client and the operator learn of a
// refused request.
func TestEnableAtOtherService(t *testing.T) {
	var log bytes.Buffer
	var observed []Reason
	store := NewMemoryStore()
	e := newEngine(t, Config{
		Publisher: &service{},
		Store:     store,
		Policy:    Policy{AllowedServices: "push.example.net"},
		Logger:    slog.New(slog.NewTextHandler(&log, nil)),
		Observer: &Observer{
			Decided: func(_ uint64, _ time.Time, _ Event, d *Decision, _ time.Duration) {
				observed = append(observed, d.Reason)
			},
		},
	})
	defer e.Close(t.Context())

	want := refusal("cancel", "not-allowed", "this server does not allow this push service")
	for _, payload := range []string{
		`<enable xmlns="urn:xmpp:push:0" jid="other.example" node="token"/>`,
		`<enable xmlns="urn:xmpp:push2:0"><service>other.example</service>` +
			`<client>token</client><match profile="urn:xmpp:push2:match:all">` +
			`<send xmlns="urn:xmpp:push2:send:notify-only:0"/></match></enable>`,
	} {
		log.Reset()
		observed = nil
		request, err := ParseRequest(phoneSession, []byte(set(payload)))
		require.NoError(t, err)
		answer := request.Answer(t.Context(), e)
		assert.Equal(t, want, string(answer.AppendXML(nil)))
		assert.NoError(t, answer.Err)
		assert.Equal(t, []Reason{ReasonServiceNotAllowed}, observed)
		assert.Regexp(t, "level=WARN .*juliet.*AllowedServices.*other.example", log.String())
		assert.NotContains(t, log.String(), "token")
	}

	_, err := e.Handle(t.Context(),
		PushEnable{Session: phoneSession, Key: Key{Service: "b.example"}})
	assert.ErrorIs(t, err, ErrServiceNotAllowed)
	stored, err := store.List(t.Context(), juliet)
	require.NoError(t, err)
	assert.Empty(t, stored)
}

// TestPendingAtOtherService restarts a server with a list that excludes the
// service of a pending notification, and later without the list.
func TestPendingAtOtherService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := NewMemoryStore()
		down := &service{answer: func(*Notification) error {
			return &ReplyError{Type: "wait", Condition: "resource-constraint"}
		}}
		e := newEngine(t, Config{Publisher: down, Store: store})
		handle(t, e, PushEnable{Session: phoneSession, Key: phone})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		time.Sleep(time.Second)
		require.NoError(t, e.Close(t.Context()))

		var up service
		var drops []Reason
		e = newEngine(t, Config{
			Publisher: &up,
			Store:     store,
			Policy:    Policy{AllowedServices: "other.example"},
			Observer: &Observer{Affected: func(_ string, _ time.Time, eff *Effects) {
				for _, drop := range eff.Drops {
					drops = append(drops, drop.Reason)
				}
			}},
		})
		d := handle(t, e, Ping{Account: juliet})
		assert.Equal(t, ReasonServiceNotAllowed, d.Verdicts[0].Reason)
		time.Sleep(time.Minute)
		require.NoError(t, e.Close(t.Context()))
		assert.Empty(t, up.published())
		assert.Equal(t, []Reason{ReasonServiceNotAllowed}, drops)

		e = newEngine(t, Config{Publisher: &up, Store: store})
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		time.Sleep(time.Minute)
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, up.published(), 1, "the registration was kept")
	})
}

// FuzzAllowedServices checks that a further entry leaves a list valid, and
// excludes no service.
func FuzzAllowedServices(f *testing.F) {
	for _, s := range []string{"a.example", "*.a.example:8443", "[::1]:1", "https://A", "a,b c"} {
		f.Add(s, "https://a.example")
	}
	f.Fuzz(func(t *testing.T, list, service string) {
		p := Policy{AllowedServices: list}
		allowed := p.Allows(service)
		if list == "" || p.Validate() != nil {
			return
		}
		longer := Policy{AllowedServices: "unrelated.invalid, " + list}
		require.NoError(t, longer.Validate())
		require.True(t, !allowed || longer.Allows(service))
	})
}
