package trace_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// storedEvents returns an event of every kind. They happen ten seconds apart.
func storedEvents(t *testing.T) []push.Event {
	const (
		juliet = "juliet@example.com"
		romeo  = `<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat"`
		room   = `<message from="verona@rooms.example.net/romeo" type="groupchat"`
	)
	stanza := func(id, start, inside string) push.Stanza {
		st, err := push.ParseStanza(id, []byte(start+` id="id-`+id+`">`+inside+`</message>`))
		require.NoError(t, err)
		return st
	}
	text := func(id, start string) push.Stanza { return stanza(id, start, "<body>hello</body>") }
	call := stanza("c1", romeo, `<propose xmlns="urn:xmpp:jingle-message:0" id="call"/>`)
	phone := push.SessionID{Account: juliet, ID: "phone"}
	tablet := push.SessionID{Account: juliet, ID: "tablet"}
	works := push.Key{Service: "push.example.net", Node: "works"}
	down := push.Key{Service: "push.example.org", Node: "down"}
	secret := []push.Field{{Var: "secret", Values: []string{"s3cret"}}}
	return []push.Event{
		push.SessionOpen{Session: phone, JID: juliet + "/phone", Client: "c1"},
		push.PushEnable{Session: phone, Key: works, Options: secret},
		push.SessionRestored{Session: tablet, JID: juliet + "/tablet", InRoom: push.FactYes},
		push.PushEnable{Session: tablet, Key: down},
		push.SessionPresence{Session: phone, Away: true},
		push.SessionActive{Session: tablet},
		push.SessionClose{Session: tablet},
		push.ArchiveAdded{Account: juliet, Stanza: call},
		push.ArchiveAdded{Account: juliet, Stanza: text("m1", romeo)},
		push.AckDelayed{Session: phone, Stanzas: []push.Stanza{text("m1", romeo)}},
		push.Acknowledged{Session: phone, IDs: []string{"m1"}},
		push.HibernationStart{Session: phone, Stanzas: []push.Stanza{text("m2", romeo)}},
		push.StanzaQueued{Session: phone, Stanza: text("m3", romeo)},
		push.HibernationEnd{Session: phone},
		push.RoomMessage{Account: juliet, Joined: []string{"phone"}, Stanza: text("g1", room)},
		push.RoomMessage{Account: juliet, Stanza: text("g2", room)},
		push.Offline{Account: juliet, Stanza: text("m4", romeo)},
		push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m4", Session: "phone"},
		push.ChatChanged{Account: juliet, Chat: "romeo@example.net"},
		push.Ping{Account: juliet, Registrations: []push.Key{works}},
		push.PushDisable{Session: phone, Key: works},
		push.AffiliationNone{Account: juliet, Key: down},
		push.AccountRemoved{Account: juliet},
	}
}

func writeStoredRecording(t *testing.T, dir string) {
	synctest.Test(t, func(t *testing.T) {
		create := func(string) (io.WriteCloser, error) {
			return os.Create(filepath.Join(dir, "recording.jsonl"))
		}
		cfg := trace.RecorderConfig{Create: create, Bodies: true, Options: true}
		rec, err := trace.NewRecorder(cfg)
		require.NoError(t, err)
		publish := func(_ context.Context, n *push.Notification) error {
			if n.Node == "down" {
				return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
			}
			return nil
		}
		policy := push.Policy{ExpireUrgent: 5 * time.Second, ExpireImportant: 45 * time.Second}
		e, err := push.New(push.Config{
			Host:      "example.com",
			Store:     push.NewMemoryStore(),
			Policy:    policy,
			Publisher: push.PublisherFunc(publish),
			Observer:  rec.Observer(),
		})
		require.NoError(t, err)
		for _, ev := range storedEvents(t) {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
			time.Sleep(10 * time.Second)
		}
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
}

// TestStoredRecording reads the recordings of earlier commits. Their events
// must be those that the Engine got, and a replay must agree with that Engine.
func TestStoredRecording(t *testing.T) {
	testenv.Samples(t, "recording", writeStoredRecording, checkStoredRecording)
}

func checkStoredRecording(t *testing.T, dir string) {
	file, err := os.Open(filepath.Join(dir, "recording.jsonl"))
	require.NoError(t, err)
	defer file.Close()
	replayed := make(map[string]int)
	replay := trace.NewReplay(func(l *trace.Line) {
		assert.NotEqual(t, "difference", l.Kind, l.Text)
		replayed[l.Kind]++
	})
	var events []push.Event
	recorded := make(map[string]int)
	for r := trace.NewReader(file); ; {
		rec, err := r.Next()
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		require.NoError(t, replay.Step(rec))
		recorded[rec.Type]++
		if rec.Event != nil {
			events = append(events, rec.Event)
		}
	}
	assert.Equal(t, storedEvents(t), events)
	assert.Zero(t, replay.Incomparable())
	assert.NotZero(t, recorded["publish"])
	assert.Equal(t, recorded["publish"], replayed["publish"])
	assert.NotZero(t, recorded["publish-error"])
	assert.Equal(t, recorded["publish-error"], replayed["reply"])
}
