package api

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// asStored returns the account of testdata/accounts-59fc106, before its phone
// was connected again. Its snapshot contains data that
// testdata/snapshots/v1.bin lacks: until when a session can be resumed, how
// sessions are used, a call, and a message that the device was notified of and
// has not fetched.
func asStored(t *testing.T) (inside.Account, time.Time) {
	const account = "juliet@example.com"
	now := time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)
	a := inside.NewAccount(account, nil, nil)
	n := uint64(0)
	do := func(ev push.Event) {
		var d push.Decision
		n++
		now = now.Add(time.Second)
		a.Handle(ev, push.Facts{Now: now, Number: n}, &d)
	}
	stanza := func(id, payload string) push.Stanza {
		st, err := push.ParseStanza(id,
			[]byte(`<message from="romeo@example.net/orchard" to="`+account+`" type="chat">`+
				payload+`</message>`))
		require.NoError(t, err)
		return st
	}
	publish := func(reply *push.Reply) {
		var e push.Effects
		now = now.Add(2 * time.Second)
		keys := a.Due(now, nil, &e)
		require.Len(t, keys, 1)
		_, ok := a.Begin(keys[0], now, &e)
		require.True(t, ok)
		if reply != nil {
			a.End(keys[0], *reply, now, &e)
		}
	}
	phone, laptop := push.SessionID{Account: account, ID: "s1"},
		push.SessionID{Account: account, ID: "s2"}
	do(push.SessionOpen{Session: phone, JID: account + "/phone"})
	do(push.PushEnable{Session: phone, Service: "push.example.net", Node: "n1"})
	do(push.SessionOpen{Session: laptop, JID: account + "/laptop"})
	do(push.SessionPresence{Session: laptop, Away: true})
	do(push.HibernationStart{Session: phone})
	do(push.StanzaQueued{Session: phone, Stanza: stanza("m1", "<body>Hi</body>")})
	publish(&push.Reply{})
	do(push.HibernationEnd{Session: phone})
	do(push.HibernationStart{Session: phone, Until: now.Add(time.Hour)})
	do(push.StanzaQueued{Session: phone,
		Stanza: stanza("c1", `<propose xmlns="urn:xmpp:jingle-message:0" id="call">
		<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`)})
	publish(nil)
	return a, now
}

func writeStoredAccounts(t *testing.T, to string) {
	a, _ := asStored(t)
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(to, "juliet.bin"), data, 0o644))
}

// TestStoredAccounts restores an account that earlier versions have written. It
// must have the same state as a new account after the same events, and behave
// in the same way.
func TestStoredAccounts(t *testing.T) {
	testenv.Samples(t, "accounts", writeStoredAccounts, checkStoredAccount)
}

func checkStoredAccount(t *testing.T, dir string) {
	data, err := os.ReadFile(filepath.Join(dir, "juliet.bin"))
	require.NoError(t, err)
	a, now := asStored(t)
	b, err := inside.RestoreAccount(a.Status(now).Account, nil, data)
	require.NoError(t, err)
	var e push.Effects
	b.Load(a.Registrations(), now, &e)
	require.Empty(t, e)
	require.Equal(t, a.Status(now), b.Status(now))
	id, until := b.Over(now.Add(2 * time.Hour))
	require.Equal(t, "s1 13:00:09", id+until.UTC().Format(" 15:04:05"))

	phone := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	stanza := func(id, payload string) push.Stanza {
		st, err := push.ParseStanza(id,
			[]byte(`<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">`+
				payload+`</message>`))
		require.NoError(t, err)
		return st
	}
	var rules []string
	for i, ev := range []push.Event{
		// The call has ended.
		push.StanzaQueued{Session: phone, Stanza: stanza("c2", `<retract xmlns="urn:xmpp:jingle-message:0" id="call"/>`)},
		// The device was already notified of it.
		push.StanzaQueued{Session: phone, Stanza: stanza("m1", "<body>Hi</body>")},
		push.HibernationEnd{Session: phone},
		push.SessionClose{Session: phone},
		// The device was connected, and has not fetched it.
		push.Offline{Account: phone.Account, Stanza: stanza("m1", "<body>Hi</body>")},
	} {
		now = now.Add(time.Second)
		f := push.Facts{Now: now, Number: uint64(100 + i)}
		var want, got push.Decision
		a.Handle(ev, f, &want)
		b.Handle(ev, f, &got)
		require.Equal(t, want, got, "%+v", ev)
		require.Equal(t, a.Status(now), b.Status(now), "%+v", ev)
		require.Equal(t, a.Next(), b.Next(), "%+v", ev)
		for _, v := range got.Verdicts {
			rules = append(rules, v.Rule.String())
		}
	}
	require.Equal(t, []string{"call-end", "once", "resumed", "offline"}, rules)
}

// TestStoredRequests restores an account whose phone has a pending notification
// of a subscription request and of an invitation to a room.
func TestStoredRequests(t *testing.T) {
	const account = "juliet@example.com"
	now := time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)
	key := push.Key{Service: "push.example.net", Node: "n1"}
	phone := push.SessionID{Account: account, ID: "s1"}
	a := inside.NewAccount(account, nil, nil)
	handle := func(ev push.Event) (d push.Decision) {
		a.Handle(ev, push.Facts{Now: now}, &d)
		return d
	}
	handle(push.SessionOpen{Session: phone, JID: account + "/phone"})
	handle(push.PushEnable{Session: phone, Key: key})
	handle(push.HibernationStart{Session: phone})
	for _, s := range []struct{ id, xml string }{
		{"request", `<presence from="romeo@example.net" type="subscribe"/>`},
		{"invitation", `<message from="nurse@example.net/a">
			<x xmlns="jabber:x:conference" jid="ball@rooms.example.net"/></message>`},
	} {
		st, err := push.ParseStanza(s.id, []byte(s.xml))
		require.NoError(t, err)
		d := handle(push.StanzaQueued{Session: phone, Stanza: st})
		require.True(t, d.Verdicts[0].Notify, s.id)
	}
	write := func(t *testing.T, dir string) {
		data, err := a.MarshalBinary()
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "juliet.bin"), data, 0o644))
	}
	testenv.Samples(t, "requests", write, func(t *testing.T, dir string) {
		data, err := os.ReadFile(filepath.Join(dir, "juliet.bin"))
		require.NoError(t, err)
		b, err := inside.RestoreAccount(account, nil, data)
		require.NoError(t, err)
		var e push.Effects
		b.Load(a.Registrations(), now, &e)
		require.Equal(t, a.Status(now), b.Status(now))
		require.Equal(t, []push.Key{key}, b.Due(now.Add(time.Minute), nil, &e))
	})
}
