package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// TestMessagesDoNotPushOutCall lets more messages follow a waiting call than a
// notification of Push 2.0 can include. The device could not ring without the
// call.
func TestMessagesDoNotPushOutCall(t *testing.T) {
	now := time.Unix(1e9, 0)
	match := wishes.Match{Profile: wishes.MatchImportant, Send: new(wishes.WebPush)}
	w := &wishes.Wishes{Push2: &wishes.Push2{Matches: []wishes.Match{match}}}
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})

	call := message("call")
	call.Class = ClassUrgent
	a.Handle(Offline{Account: juliet, Stanza: call}, Facts{Now: now}, nil)
	for i := range 20 {
		a.Handle(Offline{Account: juliet, Stanza: message(fmt.Sprint(i))}, Facts{Now: now}, nil)
	}
	n, ok := a.Begin(phone, now, nil)
	require.True(t, ok)
	require.Len(t, n.Carried, 8)
	assert.Equal(t, ClassUrgent, n.Carried[0].Stanza.Class)
}
