package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// TestCallEndMatch checks that a device with Push 2.0 is notified of the end of
// a call for which it was notified, even if none of its matches selects such
// stanzas.
func TestCallEndMatch(t *testing.T) {
	rs := registered(Push2Node + "phone")
	rs[0].Wishes = &wishes.Wishes{
		Push2: &wishes.Push2{
			Client:  wishes.NewSecret("c"),
			Matches: []wishes.Match{{Profile: wishes.MatchImportant}},
		},
	}
	a := NewAccount(juliet, nil, rs)
	var d Decision
	call := Stanza{
		ID: "c1", Kind: KindMessage, Class: ClassUrgent, Content: ContentCall,
		From: "romeo@example.net/x", To: juliet, Details: &Details{Call: &Call{ID: "c"}},
	}
	end := call
	end.ID, end.Class, end.Content, end.Details = "c2", ClassPlain, ContentCallEnd,
		&Details{Call: &Call{ID: "c", Action: CallRetract}}
	a.Handle(ArchiveAdded{Account: juliet, Stanza: call}, Facts{Now: newYear}, &d)
	require.True(t, d.Notifies())
	require.Len(t, a.Due(newYear, nil, &d.Effects), 1)
	_, ok := a.Begin(rs[0].Key, newYear, &d.Effects)
	require.True(t, ok)
	a.Handle(ArchiveAdded{Account: juliet, Stanza: end}, Facts{Now: newYear}, &d)
	require.Equal(t, ReasonCallEnded, d.Verdicts[0].Reason)
	assert.Equal(t, 1, d.Verdicts[0].Match)
}
