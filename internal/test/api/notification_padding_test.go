package api

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The size of an encrypted payload must not tell a yes from a no, and must stay
// within the size that the app has asked for.
func TestEncryptedPayloadHidesLength(t *testing.T) {
	for _, maxSize := range []int{600, 1500, 3000} {
		sizeWith := func(text string) int {
			n := sealing(stanzaOf(t,
				`<message type="chat" from="romeo@example.net/a"><body>`+text+`</body></message>`))
			n.Wishes.Encryption.MaxSize = maxSize
			payload, iq := unsealed(t, n.AppendStanza(nil, "example.com", "id1"))
			assert.Equal(t, text, payload["message"])
			return len(iq.Notification.Encrypted.Text)
		}
		size := sizeWith("no")
		assert.Less(t, size, maxSize)
		assert.Equal(t, size, sizeWith("yes"))
		assert.Equal(t, size, sizeWith(strings.Repeat("maybe ", 40)+"not"))
	}
}
