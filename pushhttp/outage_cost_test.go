package pushhttp

import (
	"fmt"
	"net/http"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// pageCosts returns the bytes that a user's page and the overview allocate,
// while the given number of devices wait for a service that is not reached.
func pageCosts(t *testing.T, devices int) (account, overview uint64) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{Publisher: failWith(push.ErrNotReached)})
		defer s.stop()
		for i := range devices {
			name := fmt.Sprintf("u%d@example.com", i)
			s.enable(name, push.Key{Service: "push.example.net", Node: fmt.Sprint(i)})
			s.storeOffline("m", name, 0)
		}
		time.Sleep(time.Minute)
		cost := func(path string) uint64 {
			s.get(path) // prepares the templates
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			require.Equal(t, http.StatusOK, s.get(path).Code)
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		account = cost(fmt.Sprintf("account?jid=u%d@example.com", devices-1))
		overview = cost("")
	})
	return account, overview
}

// TestPagesInOutage checks that a user's page does not depend on the number of
// waiting devices, and that the overview copies the state of each only once.
func TestPagesInOutage(t *testing.T) {
	testenv.Slow(t)
	const few, many = 200, 3000
	smallAccount, smallOverview := pageCosts(t, few)
	largeAccount, largeOverview := pageCosts(t, many)
	assert.Less(t, largeAccount, smallAccount+smallAccount/4)
	assert.Less(t, (largeOverview-smallOverview)/(many-few), uint64(2400), "bytes for each device")
}
