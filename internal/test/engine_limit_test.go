package test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestUnlimitedRegistrations notifies hundreds of devices of an account,
// because the policy has no limit.
func TestUnlimitedRegistrations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const devices = 400
		memory, svc := NewMemoryStore(), &service{}
		for i := range devices {
			_, err := memory.Enable(t.Context(), Registration{
				Account: juliet, Key: node(fmt.Sprint("n", i)), Enabled: time.Now(),
			}, 0)
			require.NoError(t, err)
		}
		e := newEngine(t,
			Config{Publisher: svc, Store: memory, Policy: Policy{MaxRegistrations: -1}})
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m")})
		assert.Len(t, d.Verdicts, devices)
		pass(time.Minute)
		assert.Len(t, svc.published(), devices)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestClockSetBack restarts the Engine with an earlier clock. In the Store, the
// devices were enabled an hour in the future.
func TestClockSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		for i := range 5 {
			r := Registration{
				Account: juliet, Key: node(fmt.Sprint("old", i)),
				Enabled: time.Now().Add(time.Hour + time.Duration(i)*time.Second),
			}
			_, err := memory.Enable(t.Context(), r, 5)
			require.NoError(t, err)
		}
		e := newEngine(t, Config{Publisher: &service{}, Store: memory})
		for i := range 5 {
			d := handle(t, e,
				PushEnable{Session: SessionID{Account: juliet}, Key: node(fmt.Sprint("new", i))})
			assert.Contains(t, d.Changes,
				Change{Key: node(fmt.Sprint("old", i)), Kind: ChangeRemoved, Reason: ReasonLimit})
			rs, err := memory.List(t.Context(), juliet)
			require.NoError(t, err)
			assert.Len(t, rs, 5)
			is, err := e.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			require.Len(t, is.Registrations, 5)
			for i := range rs {
				assert.Equal(t, rs[i], is.Registrations[i].Registration,
					"the Engine and the Store have different registrations")
			}
		}
		require.NoError(t, e.Close(t.Context()))
	})
}
