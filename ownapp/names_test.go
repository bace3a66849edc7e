package ownapp

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests which addresses the vendors learn.

// onlyRequired leaves only the setting that Start requires.
func onlyRequired(s *setup) { s.cfg.Policy = push.Policy{CarryStanzas: true} }

func TestVendorsGetNoAddress(t *testing.T) {
	for _, device := range []push.Key{iPhone, tablet} {
		with(t, device, func(t *testing.T, w *world) {
			w.receive(romeo, textHi)
			w.host.Message(juliet, "a1", pushhost.XML(`<message type="groupchat" `+
				`from="ball@rooms.example.net/Tybalt" to="`+juliet+`">`+textHi+`</message>`))
			requests := w.after(time.Minute)
			w.receive(romeo, callPropose)
			requests = append(requests, w.after(5*time.Second)...)
			w.receive(romeo, callRetract)
			requests = append(requests, w.after(time.Minute)...)

			require.Len(t, requests, 4)
			for _, e := range requests {
				assert.NotRegexp(t, `romeo|juliet|ball|Tybalt|@`, string(e.body))
			}
		}, onlyRequired)
	}
}

// Apple could find an address by trying, if the hash depended on it.
func TestCollapseIDDependsOnNoHiddenAddress(t *testing.T) {
	with(t, iPhone, func(t *testing.T, w *world) {
		w.receive(romeo, textHi)
		want := collapseID(item{StanzaID: "m1"})
		assert.Equal(t, want, w.one(time.Minute).header.Get("apns-collapse-id"))
	}, onlyRequired)
}

func TestSettingsThatShowAddresses(t *testing.T) {
	for name, change := range map[string]func(*setup){
		"Config.IncludeSender": func(s *setup) { s.own.IncludeSender = true },
		"Policy.IncludeSender": func(s *setup) { s.cfg.Policy.IncludeSender = true },
		"Policy.IncludeBody":   func(s *setup) { s.cfg.Policy.IncludeBody = true },
	} {
		with(t, iPhone, func(t *testing.T, w *world) {
			w.receive(romeo, textHi)
			it := w.itemIn(w.one(time.Minute))
			want := []string{juliet, "romeo@example.net", romeo}
			assert.Equal(t, want, []string{it.Account, it.Chat, it.Sender}, name)
		}, onlyRequired, change)
	}
}

func TestAddressesFollowChangedPolicy(t *testing.T) {
	with(t, iPhone, func(t *testing.T, w *world) {
		policy := w.engine.Policy()
		require.NoError(t, policy.Set("include-body=no"))
		require.NoError(t, w.engine.SetPolicy(policy))
		w.receive(romeo, textHi)
		assert.NotContains(t, string(w.one(time.Minute).body), "@")
	})
}

// One phone is logged in to two accounts.
func TestAliasTellsAccountsApart(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		const other = "nurse@example.com"
		for account, alias := range map[string]string{juliet: "j", other: "n"} {
			tokens := Tokens{Service: serviceAPNs, Token: iPhoneToken, Alias: alias}
			require.NoError(t, w.devices.Register(t.Context(), account, "phone", tokens))
		}
		w.receive(romeo, textHi)
		first := w.one(time.Minute)
		w.host.Message(other, "m1", pushhost.XML(
			`<message type="chat" from="`+romeo+`" to="`+other+`">`+textHi+`</message>`))
		second := w.one(time.Minute)

		assert.Equal(t, "j", w.itemIn(first).Alias)
		assert.Equal(t, "n", w.itemIn(second).Alias)
		const id = "apns-collapse-id"
		assert.NotEqual(t, first.header.Get(id), second.header.Get(id))

		long := Tokens{Service: serviceAPNs, Token: iPhoneToken, Alias: strings.Repeat("j", 65)}
		assert.ErrorIs(t, w.devices.Register(t.Context(), juliet, "phone", long), ErrInvalid)
	}, onlyRequired, shareTokens)
}
