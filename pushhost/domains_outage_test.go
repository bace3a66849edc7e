package pushhost_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// failFor lets ten phones of a domain get a message, and the publishes of all
// accounts with the given suffix fail.
func (h *household) failFor(domain, suffix string) {
	require.Equal(h, 1, h.publishesToJuliet(-1)) // the service has worked
	h.service.SetReply(func(_ context.Context, n *push.Notification) error {
		if strings.HasSuffix(n.Account, suffix) {
			return push.ErrNotReached
		}
		return nil
	})
	for i := range 10 {
		account := fmt.Sprintf("u%d@%s", i, domain)
		_, err := h.Handle(h.Context(), push.PushEnable{
			Session: push.SessionID{Account: account},
			Service: "push.example.net", Node: account,
		})
		require.NoError(h, err)
		h.Message(account, "a", el(`<message type="chat" from="romeo@example.net/a" to=%q>`+
			`<body>Hi</body></message>`, account))
	}
}

// publishesToJuliet sends her a message, and counts her publishes in a second.
func (h *household) publishesToJuliet(id int) (count int) {
	h.from("romeo", fmt.Sprint(id), "<body>Hi</body>")
	for _, n := range h.after(time.Second) {
		if n.Account == juliet {
			count++
		}
	}
	return count
}

// A domain that cannot reach a push service does not delay another domain.
func TestBrokenDomainDelaysNoOther(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		h.failFor("broken.example", "@broken.example")
		for i := range 24 {
			h.after(5 * time.Minute)
			require.Equal(h, 1, h.publishesToJuliet(i))
		}
	})
}

// If the service fails for all domains, each skips its pauses only once.
func TestFailedDomainKeepsPause(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		h.failFor("other.example", "")
		h.after(10 * time.Minute)
		require.Equal(h, 1, h.publishesToJuliet(0))
		assert.Less(h, len(h.after(10*time.Minute)), 20)
	})
}
