package pushhost_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

func TestWithInfo(t *testing.T) {
	info := func(chat string) push.ChatInfo { return push.ChatInfo{Nick: chat} }
	const text = `<message type="chat" id="1" from="romeo@example.net/orchard"><body>Hi</body></message>`
	message := pushhost.XML(text)
	held := parsed{tokens(message), func(st *push.Stanza) { st.Held = true }}
	for i, e := range []pushhost.Element{message, tokens(message), held} {
		st := pushhost.WithInfo(e, info).Stanza(juliet)
		assert.Equal(t, &push.ChatInfo{Nick: "romeo@example.net"}, st.Info)
		assert.Equal(t, "Hi", st.Body)
		assert.Equal(t, i == 2, st.Held)
	}
}
