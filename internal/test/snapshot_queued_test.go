package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestSnapshotQueuedEarly saves an account after a stanza without an ID was
// queued for a sleeping phone, and before it is archived. The restored
// account must not wait for a second StanzaQueued.
func TestSnapshotQueuedEarly(t *testing.T) {
	f := Facts{Now: time.Unix(1e9, 0)}
	a := NewAccount(juliet, nil, nil)
	for _, ev := range asleep {
		a.Handle(ev, f, nil)
	}
	a.Handle(StanzaQueued{Session: phoneSession, Stanza: message("")}, f, nil)
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	restored, err := RestoreAccount(juliet, nil, data)
	require.NoError(t, err)
	restored.Load(a.Registrations(), f.Now, nil)
	for _, a := range []*Account{a, restored} {
		a.Handle(ArchiveAdded{Account: juliet, Stanza: message("m1")}, f, nil)
		ev, _ := a.Overdue(f.Now.Add(time.Minute))
		require.Nil(t, ev)
	}
}
