package parity_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/pushhost"
)

// A cluster's log lacks the text that shows that a message is an upload.
func TestOwnAppGetsUploadAsFile(t *testing.T) {
	const address = "https://upload.example.net/x7/balcony.jpg"
	const photo = `<message type="chat" from="romeo@example.net/orchard"><body>` + address +
		`</body><x xmlns="jabber:x:oob"><url>` + address + `</url></x></message>`
	bothWithApp(t, func(w *appWorld) {
		w.register(juliet, "phone", "token")
		w.host.Message(juliet, "1", pushhost.XML(photo))
		require.NoError(w, w.host.Wait(w.limited(), juliet))
		w.settle()
		require.Len(w, w.bodies, 1)
		assert.Regexp(w, `"kind":"file","time":"2\d{3}-`, <-w.bodies)
	})
}
