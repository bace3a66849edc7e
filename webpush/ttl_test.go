package webpush_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// A browser that comes online must not ring for a call that is over.
func TestLateCallGetsRestOfItsMinute(t *testing.T) {
	const propose = `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/>`
	for age, want := range map[time.Duration]string{0: "60", 50 * time.Second: "10"} {
		withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
			stamp := time.Now().Add(-age).UTC().Format(time.RFC3339)
			c.hears("romeo", propose+`<delay xmlns="urn:xmpp:delay" stamp="`+stamp+`"/>`)
			got := c.acceptedAfter(time.Second)
			require.Len(t, got, 1)
			assert.Equal(t, want, got[0].Get("TTL"))
		})
	}
}
