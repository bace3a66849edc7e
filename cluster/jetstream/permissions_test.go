package jetstream

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestJoinMissingPermission checks that Join names each right that
// README.md lists, if the user of the connection only lacks this one.
func TestJoinMissingPermission(t *testing.T) {
	skipShort(t)
	t.Parallel()
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	_, text, _ := strings.Cut(string(page), "publish: [")
	text, _, _ = strings.Cut(text, "]")
	rights := regexp.MustCompile(`"[^"]+"`).FindAllString(text, -1)
	require.Len(t, rights, 18)
	for _, right := range rights {
		t.Run(strings.Trim(right, `"`), func(t *testing.T) {
			t.Parallel()
			s := configured(t, right, `"none"`)
			err := joinErr(t, time.Minute, dial(t, s, nats.UserInfo("push", "s3cret"),
				nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})), "a")
			require.ErrorIs(t, err, ErrConfig)
			assert.ErrorContains(t, err, strings.TrimSuffix(strings.Trim(right, `"`), ">"))
		})
	}
}
