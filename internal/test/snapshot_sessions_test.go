package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// Nothing identifies the device of a session without a client ID and a
// resource. If two such sessions enable push after a restart, they must not
// count as one device.
func TestSnapshotUnknownDevices(t *testing.T) {
	f := Facts{Now: newYear}
	a := NewAccount(juliet, nil, nil)
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	a.Handle(SessionOpen{Session: laptopSession}, f, nil)

	b := restored(t, a, nil, newYear)
	b.Handle(PushEnable{Session: phoneSession, Key: node("n1")}, f, nil)
	b.Handle(PushEnable{Session: laptopSession, Key: node("n2")}, f, nil)
	rs := b.Registrations()
	require.Len(t, rs, 2)
	assert.Empty(t, rs[0].Client)
	assert.Empty(t, rs[1].Client)
}
