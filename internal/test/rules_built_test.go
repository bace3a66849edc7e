package test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file checks rules with input that is too long for a scenario, or that
// only a host can build.

// TestPlainStanzaLeftToQueue archives more messages for a sleeping phone than
// the account tracks. A further message notifies at once, but an error is still
// left to the session's queue.
func TestPlainStanzaLeftToQueue(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	asleep := SessionRestored{
		Session: phoneSession, IsBound: true, Bound: key("n1"), Hibernated: true,
	}
	a.Handle(asleep, Facts{Now: a.now}, nil)
	archive := func(st Stanza) Reason {
		a.Handle(ArchiveAdded{Account: juliet, Stanza: st}, Facts{Now: a.now}, &a.d)
		return a.d.Verdicts[0].Reason
	}
	for i := range 64 {
		archive(message(fmt.Sprint("m", i)))
	}
	bounce := Stanza{
		ID: "e1", From: "romeo@example.net", To: juliet,
		Kind: KindMessage, Type: MessageError, Content: ContentError,
	}
	assert.Equal(t, ReasonHibernated, archive(bounce))
	assert.Equal(t, ReasonQueued, archive(message("last")))
}

// TestSenderOutsideChannel checks that only a channel can say that the user has
// written a message.
func TestSenderOutsideChannel(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	a.message(func(st *Stanza) { st.Details = &Details{Sender: juliet} })
	assert.True(t, a.d.Notifies())
}

// TestEmptyMutedEntry checks that an empty entry in the list of muted chats
// does not mute a message that names no room.
func TestEmptyMutedEntry(t *testing.T) {
	rs := registered("n1")
	rs[0].Wishes = &wishes.Wishes{Muted: []string{""}}
	a := newTold(t, nil, rs...)
	a.message(func(st *Stanza) { st.Details = &Details{Reply: ReplyTo{To: juliet, ID: "m0"}} })
	assert.True(t, a.d.Notifies())
}
