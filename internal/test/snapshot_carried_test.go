package test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// A call for Siskin still rings after the Engine was restarted. The Keeper
// receives neither the text of a message nor the client's key.
func TestEncryptedCallAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key := string(sealKey)
		w := &wishes.Wishes{
			Encryption: &wishes.Encryption{Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(key)},
		}
		call := Stanza{ID: "m0", From: "romeo@example.net/orchard", To: juliet, Class: ClassUrgent,
			Content: ContentCall,
			Details: &Details{Call: &Call{ID: "c1", Media: []string{"audio"}}}}
		store := NewMemoryStore()
		down := service{answer: func(*Notification) error { return errors.New("no route") }}
		e := newEngine(t, Config{Publisher: &down, Store: store})
		handle(t, e, SessionOpen{Session: phoneSession},
			PushEnable{Session: phoneSession, Key: phone, Wishes: w},
			HibernationStart{Session: phoneSession, Stanzas: []Stanza{call, message("m1")}})
		require.NoError(t, e.Close(t.Context()))
		for kept, err := range store.Kept(t.Context()) {
			require.NoError(t, err)
			assert.NotContains(t, string(kept.State), message("m1").Body)
			assert.NotContains(t, string(kept.State), key)
		}

		var up service
		e = newEngine(t, Config{Publisher: &up, Store: store})
		e.Resumed()
		pass(2 * time.Second)
		require.NoError(t, e.Close(t.Context()))
		require.Len(t, up.published(), 1)
		wire := string(up.published()[0].AppendStanza(nil, "example.com", "1"))
		assert.Contains(t, wire, `type="voip"`)
		payload, _ := unsealed(t, []byte(wire))
		assert.Equal(t, map[string]any{
			"unread": 2.0, "sender": "romeo@example.net/orchard", "type": "call", "sid": "c1",
			"media": []any{"audio"},
		}, payload)
	})
}
