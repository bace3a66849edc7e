package pushhost_test

import (
	"fmt"
	"hash/fnv"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the IDs that the package chooses. They must tell a bot's
// messages apart, but not reveal their texts.

func messageOfBank(text string) pushhost.XML {
	return el(`<message type="chat" id="1" from="bank@example.net/bot" to=%q><body>%s</body></message>`,
		juliet, text)
}

// withOwnBody is a Parsed that changes the result of Read.
type withOwnBody struct{ pushhost.XML }

func (e withOwnBody) Stanza(account string) push.Stanza {
	st := pushhost.Read(account, e.XML)
	st.Body = "A new code"
	return st
}

func TestChosenIDHasOneByteOfText(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		for code := range 600 {
			m := messageOfBank(fmt.Sprintf("Your code is %04d", code))
			w.Offline(juliet, m)
			w.Offline(juliet, withOwnBody{m})
		}
		ends := make(map[string]bool)
		for _, ev := range raised[push.Offline](w) {
			ends[ev.Stanza.ID[strings.LastIndex(ev.Stanza.ID, "#")+1:]] = true
		}
		require.Greater(w, len(ends), 200)
		require.LessOrEqual(w, len(ends), 256)
	})
}

// The state has the ID that an older version chose, and which the Keeper knows.
func TestOlderStateKeepsItsIDs(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		h := fnv.New64a()
		h.Write([]byte("bank@example.net/bot\x001\x00text\x00Hi\x00"))
		id := "~#s#1#" + strconv.FormatUint(h.Sum64()>>32, 36)
		w.forget()
		w.continuePhone(fmt.Appendf(nil, `{"id":"s","ids":{"1":%q}}`, id), 0, messageOfBank("Hi"))
		require.Contains(w, w.takeIDs(), id)
	})
}
