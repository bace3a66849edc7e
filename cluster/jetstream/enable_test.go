package jetstream

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestEnableAfterNodeKilled kills a node. Clients then enable push at the other
// nodes, while some partitions have no owner. Hosts wait two seconds for an
// answer, and clients try again. If a client was told that push is enabled, its
// phone must be notified of a message that another node receives right
// afterwards. No client may wait longer than it takes to find another owner.
func TestEnableAfterNodeKilled(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	time.Sleep(2 * time.Second)
	f.procs[0].kill()
	var (
		wg      sync.WaitGroup
		longest atomic.Int64
		refused atomic.Int64
	)
	const phones = 60
	for i := range phones {
		wg.Go(func() {
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			account := userAccount(i)
			for {
				_, err := f.procs[1+i%2].handleFor(ctx, 2*time.Second, push.PushEnable{
					Session: push.SessionID{Account: account},
					Key:     push.Key{Service: "push.example.net", Node: "n1"},
				})
				if err == nil {
					break
				}
				refused.Add(1)
				if !assert.NoError(t, ctx.Err()) {
					return
				}
			}
			took := time.Since(began)
			f.procs[2-i%2].must(t, push.ArchiveAdded{
				Account: account, Stanza: push.Stanza{
					ID: "m1", From: "romeo@example.net/x", To: account, Class: push.ClassImportant,
				},
			})
			for was := longest.Load(); int64(took) > was &&
				!longest.CompareAndSwap(was, int64(took)); was = longest.Load() {
			}
		})
		time.Sleep(50 * time.Millisecond)
	}
	wg.Wait()
	t.Logf("the slowest enable took %v; %d attempts were refused",
		time.Duration(longest.Load()).Round(10*time.Millisecond), refused.Load())
	rang := func() (n int) {
		for i := range phones {
			if f.toldOf(userAccount(i)) > 0 {
				n++
			}
		}
		return n
	}
	assert.Eventually(t, func() bool { return rang() == phones }, time.Minute, 50*time.Millisecond)
	assert.Equal(t, phones, rang(), "number of notified phones")
	// Otherwise the time depends more on the machine than on the code.
	if testenv.Full {
		assert.Less(t, time.Duration(longest.Load()), 6*time.Second)
	}
}
