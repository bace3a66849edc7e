package parity_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// A reply in a channel has only the ID of her line. A cluster keeps that ID in
// its log and in its snapshots.
func TestReplyToOwnLine(t *testing.T) {
	const format = `<message type="groupchat" from="verona@rooms.example.net/%s"><body>Hi</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="%s"/>%s</message>`
	both(t, func(w *world) {
		say := func(nick, id, child string) {
			st, err := push.ParseStanza(id, fmt.Appendf(nil, format, nick, id, child))
			require.NoError(w, err)
			st.Info = &push.ChatInfo{Nick: "jule", Public: push.FactYes}
			w.raise(push.RoomMessage{Account: juliet, Stanza: st})
		}
		w.start(push.Config{})
		w.enable(juliet)
		say("jule", "1", "")
		say("romeo", "2", `<reply xmlns="urn:xmpp:reply:0" id="0"/>`)
		require.Empty(w, w.settle())
		if w.isCluster() {
			w.stop()
			w.start(push.Config{})
		}
		say("romeo", "3", `<reply xmlns="urn:xmpp:reply:0" id="1"/>`)
		require.Len(w, w.settle(), 1)
	})
}
