package api

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
)

// TestSharedIDWithoutResource opens sessions for a stored registration whose
// device shares its client ID, and whose host has reported no resource. Stores
// have the hash 0 for such a device, so that hash must not change.
func TestSharedIDWithoutResource(t *testing.T) {
	for jid, isDevice := range map[string]bool{"": true, juliet: true, juliet + "/other": false} {
		a := newTold(t, nil, Registration{Account: juliet, Key: phone, Client: "id shared:0"})
		a.raiseLater(SessionOpen{Session: phoneSession, JID: jid, Client: "id"})
		a.raiseLater(ArchiveAdded{Account: juliet, Stanza: message("m1")})
		assert.Equal(t, !isDevice, a.d.Notifies(), "the session of %q", jid)
	}
}

// A session can be resumed before the read shows that its registration is
// disabled. It must then be unbound, as the Change says, and as it is in a
// snapshot.
func TestResumedBeforeReadOfDisabled(t *testing.T) {
	rs := registered("phone")
	rs[0].Client = "another device"
	rs[0].Health.Disabled = newYear
	snapshot, err := inside.NewAccount(juliet, nil, rs).MarshalBinary()
	require.NoError(t, err)
	a, err := inside.RestoreAccount(juliet, nil, snapshot)
	require.NoError(t, err)
	restored := SessionRestored{Session: phoneSession, Bound: phone, IsBound: true, Hibernated: true}
	a.Handle(restored, Facts{Now: newYear}, nil)
	a.Handle(HibernationEnd{Session: phoneSession}, Facts{Now: newYear}, nil)

	var e Effects
	a.Load(rs, newYear, &e)
	require.Len(t, e.Changes, 1)
	assert.Equal(t, ChangeUnbound, e.Changes[0].Kind)
	assert.False(t, a.Status(newYear).Sessions[0].IsBound)
}
