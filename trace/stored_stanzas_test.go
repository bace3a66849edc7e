package trace_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// storedStanzas returns stanzas that together use each field of a recording.
// Some combine values that no XML produces, as a host can.
func storedStanzas() []push.Stanza {
	const romeo, room = "romeo@example.net", "verona@rooms.example.net"
	const important = push.ClassImportant
	return []push.Stanza{
		{
			ID: "text", From: romeo, To: "juliet@example.com", Body: "a <hint>", MessageID: "m1",
			OriginID: "o1", Class: important, Type: push.MessageChat, Content: push.ContentText,
			Held: true, NotQueued: true, Archived: true, NoStore: true, NoCopy: true, Open: true,
			Attention: true, Automatic: true, Upload: true,
			Details: &push.Details{Hidden: "a spoiler", Private: true},
		},
		{
			ID: "mentions", From: room + "/romeo", Body: "hello", Class: important,
			Type: push.MessageGroupchat, Content: push.ContentText, History: true,
			Details: &push.Details{
				RoomID: "r1", OccupantID: "p1", Sender: romeo,
				Reply: push.ReplyTo{To: room + "/juliet", ID: "r0"},
				Mentions: []push.Mention{
					{Reference: true, URI: "xmpp:juliet@example.com"},
					{JID: "juliet@example.com", OccupantID: "p2", NoPing: true},
					{Channel: true, Active: true},
					{Group: "urn:xmpp:mentions:0#moderators"},
				},
			},
		},
		{
			ID: "call", From: romeo, Class: push.ClassUrgent, Content: push.ContentCall,
			Details: &push.Details{Call: &push.Call{
				ID: "c1", OtherIDs: []string{"c2", "c3"}, Invite: true,
				Media: []string{"audio", "video"},
				Sent:  time.Date(2026, 5, 1, 14, 0, 0, 5, time.UTC),
			}},
		},
		{
			ID: "end", From: romeo, Content: push.ContentCallEnd,
			Details: &push.Details{Call: &push.Call{ID: "c1", Action: push.CallRetract}},
		},
		{
			ID: "direct", From: romeo, Class: important, Content: push.ContentInvitation,
			Details: &push.Details{Room: room},
		},
		{
			ID: "mediated", From: room, Class: important, Content: push.ContentInvitation,
			Details: &push.Details{Inviter: romeo, Private: true},
		},
		{
			ID: "source", From: romeo, Class: important, Content: push.ContentFile,
			Details: &push.Details{Target: "m1", Source: true},
		},
		{
			ID: "removal", From: romeo, Content: push.ContentReactionRemoval,
			Details: &push.Details{Target: "m1"},
		},
		{
			ID: "sent", From: "juliet@example.com/a", To: romeo, Body: "hi",
			Content: push.ContentSent,
		},
		{ID: "encrypted", From: romeo, Class: important, Content: push.ContentEncrypted},
		{ID: "state", From: romeo, NoContent: true},
		{ID: "presence", From: romeo, Kind: push.KindPresence},
		{ID: "only a class", From: romeo, Kind: push.KindIQ, Class: important},
		{ID: "lowered", From: romeo, Body: "hi", Content: push.ContentText, NoContent: true},
		{ID: "archive", From: romeo, History: true},
		{
			ID: "headline", From: romeo, Body: "news", Class: important,
			Type: push.MessageHeadline, Content: push.ContentText,
		},
		{
			ID: "unknown call", From: romeo, Class: push.ClassUrgent, Content: push.ContentCall,
			Details: &push.Details{Private: true},
		},
	}
}

func writeStoredStanzas(t *testing.T, dir string) {
	at := time.Unix(1, 0)
	w := trace.NewWriter(true)
	text := bytes.Clone(w.First(at, "example.com", push.Policy{}, 0))
	for _, st := range storedStanzas() {
		ev := push.Offline{Account: "juliet@example.com", Stanza: st}
		text = append(text, w.Event(at, 0, ev, nil)...)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "stanzas.jsonl"), text, 0o644))
}

// TestStoredStanzas reads the stanzas that each format has recorded. Format 2
// has the names of the fields in Go, so this test fails if one is renamed.
func TestStoredStanzas(t *testing.T) {
	testenv.Samples(t, "stanzas", writeStoredStanzas, func(t *testing.T, dir string) {
		text, err := os.ReadFile(filepath.Join(dir, "stanzas.jsonl"))
		require.NoError(t, err)
		var got []push.Stanza
		for _, rec := range records(t, bytes.NewReader(text)) {
			got = append(got, trace.Stanzas(rec.Event)...)
		}
		assert.Equal(t, storedStanzas(), got)
	})
}
