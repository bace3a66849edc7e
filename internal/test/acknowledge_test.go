package test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestAcknowledgedManyAllocs checks that a long acknowledgement allocates no
// memory if the device was not notified, even if another device was.
func TestAcknowledgedManyAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	a := NewAccount(juliet, nil, registered("tablet"))
	f := Facts{Now: newYear}
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	a.Handle(PushEnable{Session: phoneSession, Key: phone}, f, nil)
	require.True(t, a.Notified(node("tablet"), newYear, "m1"))
	var ids []string
	for i := range 100 {
		ids = append(ids, fmt.Sprint("m", i))
	}
	var ev Event = Acknowledged{Session: phoneSession, IDs: ids}
	var d Decision
	assert.Zero(t, testing.AllocsPerRun(10, func() { a.Handle(ev, f, &d) }))
}

// TestAcknowledgedEmptyID checks that an empty ID does not acknowledge a
// subscription request without an ID. It can stand for any other stanza.
func TestAcknowledgedEmptyID(t *testing.T) {
	request, err := ParseStanza("",
		[]byte(`<presence from="romeo@example.net" to="juliet@example.com" type="subscribe"/>`))
	require.NoError(t, err)
	a := NewAccount(juliet, nil, nil)
	f := Facts{Now: newYear}
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	a.Handle(PushEnable{Session: phoneSession, Key: phone}, f, nil)
	a.Handle(AckDelayed{Session: phoneSession, Stanzas: []Stanza{request}}, f, nil)
	a.Handle(Acknowledged{Session: phoneSession, IDs: []string{""}}, f, nil)
	assert.Equal(t, []Key{phone}, a.Due(newYear, nil, nil))
}
