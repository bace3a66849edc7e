package pushhost_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/pushhost"
)

// A camera repeats its attribute id and its caption, but not the address.
func TestPhotosWithOneCaptionDiffer(t *testing.T) {
	idOf := func(address string) string {
		return pushhost.Read(juliet, pushhost.XML(`<message from="door@example.net/a" id="1">`+
			`<body>Motion `+address+`</body><x xmlns="jabber:x:oob"><url>`+address+`</url></x>`+
			`<fallback xmlns="urn:xmpp:fallback:0" for="jabber:x:oob">`+
			`<body start="7" end="32"/></fallback></message>`)).ID
	}
	assert.NotEqual(t, idOf("https://example.net/a.jpg"), idOf("https://example.net/b.jpg"))
}
