package jackal

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/ortuman/jackal/pkg/hook"
	"github.com/stretchr/testify/assert"
)

// TestStopCalls checks that stopCalls waits for a running hook of a client's
// stream, and that no such hook begins afterwards.
func TestStopCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ss sessions
		calls := 0
		release := make(chan struct{})
		handler := ss.handler(func(context.Context, stream, *hook.C2SStreamInfo) error {
			calls++
			<-release
			return nil
		})
		x := &hook.ExecutionContext{Sender: struct{ stream }{}, Info: &hook.C2SStreamInfo{}}
		go func() { assert.NoError(t, handler(x)) }()
		synctest.Wait()

		stopped := false
		go func() {
			ss.stopCalls()
			stopped = true
		}()
		synctest.Wait()
		assert.False(t, stopped, "the hook is still running")

		close(release)
		synctest.Wait()
		assert.True(t, stopped)
		assert.NoError(t, handler(x))
		assert.Equal(t, 1, calls)
	})
}
