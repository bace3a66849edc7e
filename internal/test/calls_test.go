package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// TestAccountHandleAllocs checks that Decisions about calls and the user's own
// actions allocate no memory if they notify nobody.
func TestAccountHandleAllocs(t *testing.T) {
	const account = "juliet@example.com"
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	session := SessionID{Account: account, ID: "1"}
	key := Key{Service: "push.example.net", Node: "n1"}
	a := NewAccount(account, &Policy{AlertReactions: true}, nil)
	a.Handle(SessionOpen{Session: session, JID: account + "/phone"}, Facts{Now: now}, nil)
	a.Handle(PushEnable{Session: session, Key: key, Wishes: &wishes.Wishes{IgnoreUnknown: true}},
		Facts{Now: now}, nil)
	info := &ChatInfo{
		Nick: "juliet", Settings: []wishes.ChatSetting{{Notify: wishes.NotifyOnMention}},
	}
	for name, xml := range map[string]string{
		"reaction":                 `<message from="romeo@example.net/x" to="juliet@example.com" type="chat" id="1"><reactions xmlns="urn:xmpp:reactions:0" id="m1"><reaction>🌹</reaction></reactions></message>`,
		"removed reaction":         `<message from="romeo@example.net/x" to="juliet@example.com" type="chat" id="1"><reactions xmlns="urn:xmpp:reactions:0" id="m1"/></message>`,
		"correction in a room":     `<message from="verona@rooms.example.net/romeo" to="juliet@example.com" type="groupchat" id="1"><body>hi juliet</body><replace xmlns="urn:xmpp:message-correct:0" id="m1"/></message>`,
		"own message in a room":    `<message from="verona@rooms.example.net/juliet" to="juliet@example.com" type="groupchat" id="1"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="g1"/></message>`,
		"own message":              `<message from="juliet@example.com/laptop" to="romeo@example.net" type="chat" id="1"><body>hi</body></message>`,
		"own chat state":           `<message from="juliet@example.com/laptop" to="romeo@example.net" type="chat"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`,
		"call for attention":       `<message from="romeo@example.net/x" to="juliet@example.com"><attention xmlns="urn:xmpp:attention:0"/></message>`,
		"request to confirm login": `<message from="files.example.net" to="juliet@example.com"><confirm xmlns="http://jabber.org/protocol/http-auth" id="k1"/></message>`,
	} {
		st, err := ParseStanza("a1", []byte(xml))
		require.NoError(t, err)
		st.Info = info
		var ev Event = ArchiveAdded{Account: account, Stanza: st}
		var d Decision
		a.Handle(ev, Facts{Now: now}, &d)
		assert.False(t, d.Notifies(), name)
		assert.Zero(t, testing.AllocsPerRun(100, func() {
			a.Handle(ev, Facts{Now: now}, &d)
		}), name)
	}
}

// TestContactMemoryIsBounded writes to a thousand contacts, and checks that the
// account's memory stays small.
func TestContactMemoryIsBounded(t *testing.T) {
	const account = "juliet@example.com"
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	a := NewAccount(account, nil, []Registration{
		{Account: account, Key: Key{Service: "push.example.net", Node: "n1"},
			Wishes: &wishes.Wishes{IgnoreUnknown: true}},
	})
	size := func(n int) int {
		for i := range n {
			st, err := ParseStanza(
				"", fmt.Appendf(nil, `<message from="juliet@example.com/laptop" to="friend%d@example.net" type="chat"><body>hi</body></message>`, i))
			require.NoError(t, err)
			a.Handle(ArchiveAdded{Account: account, Stanza: st}, Facts{Now: now}, nil)
		}
		data, err := a.MarshalBinary()
		require.NoError(t, err)
		return len(data)
	}
	some := size(256)
	assert.Greater(t, some, 4*256, "the snapshot does not contain all contacts")
	assert.InDelta(t, some, size(1000), 64)
}
