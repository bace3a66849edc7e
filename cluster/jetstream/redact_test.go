package jetstream

//lint:file-ignore SA1019 Older hosts still raise push.Groupchat.

import (
	"bytes"
	"io"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/trace"
	"github.com/xmpp-push/push/wishes"
)

func bare(p *push.Policy) *localPartition {
	return &localPartition{n: &Node{policy: p}, local: partition.NewLocal()}
}

// TestRedact checks for every event with stanzas that their texts are not
// written to the log.
func TestRedact(t *testing.T) {
	const text = "parting is such sweet sorrow"
	st := push.Stanza{ID: "m1", From: "romeo@example.net", Body: text,
		XML: "<message><body>" + text + "</body></message>", Class: push.ClassImportant,
		Details: &push.Details{Hidden: text}}
	session := push.SessionID{Account: "juliet@example.com", ID: "s1"}
	for _, ev := range []push.Event{
		push.ArchiveAdded{Account: session.Account, Stanza: st}, push.Offline{
			Account: session.Account, Stanza: st,
		}, push.Groupchat{Account: session.Account, Stanza: st},
		push.RoomMessage{
			Account: session.Account, Stanza: st,
		}, push.StanzaQueued{Session: session, Stanza: st},
		push.AckDelayed{Session: session, Stanzas: []push.Stanza{st}},
		push.HibernationStart{Session: session, Stanzas: []push.Stanza{st}},
	} {
		inLog := func(p *push.Policy) int {
			return bytes.Count(partition.AppendEvent(nil, bare(p).redact(ev)), []byte(text))
		}
		assert.Zero(t, inLog(new(push.Policy)), ev.Name())
		assert.Equal(t, 3, inLog(&push.Policy{IncludeBody: true}), ev.Name())
	}
}

// TestScenariosThroughLog decides the events of the rules' scenarios twice: as
// they are, and as another node reads them from the log. The verdicts must be
// the same. The scenarios that the vectors lack run in TestRulesWithoutTexts.
func TestScenariosThroughLog(t *testing.T) {
	f, err := os.Open("../../examples/vectors/vectors.jsonl")
	require.NoError(t, err)
	defer f.Close()
	var verdicts [2][]trace.RecordedVerdict
	var replays [2]*trace.Replay
	for i := range replays {
		replays[i] = trace.NewReplay(func(*trace.Line) {})
		replays[i].Observe(&push.Observer{Decided: func(_ uint64, _ time.Time, _ push.Event,
			d *push.Decision, _ time.Duration) {
			verdicts[i] = trace.RecordedOf(d).Verdicts
		}})
	}
	in, node, events := trace.NewReader(f), bare(new(push.Policy)), 0
	for {
		rec, err := in.Next()
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		logged := *rec
		if rec.Event != nil {
			events++
			rec.Event = withInfo(rec.Event, &rec.Decided.Answers)
			account := rec.Event.Subject().Account
			var rooms []wishes.Room
			for _, r := range replays[1].Inspect(account, rec.Time()).Registrations {
				if r.Wishes != nil {
					rooms = append(rooms, r.Wishes.Rooms...)
				}
			}
			node.local.Register(account, true, uint64(events), rooms...)
			queue := partition.NewQueue(partition.Origin{Node: "a"})
			queue.Add(node.redact(rec.Event), false, nil)
			batch, err := partition.ReadBatch(queue.Next(partition.Version))
			require.NoError(t, err)
			logged.Event = batch.Events[0]
		}
		require.NoError(t, replays[0].Step(rec))
		require.NoError(t, replays[1].Step(&logged))
		assert.Equal(t, verdicts[0], verdicts[1], "line %d of the vectors", rec.Line)
		verdicts[0], verdicts[1] = nil, nil
	}
	require.Greater(t, events, 1000)
}

// withInfo moves the answers about chats to Stanza.Info, where the host of a
// cluster puts them. It omits whether a stanza mentions the user.
func withInfo(ev push.Event, answers *push.Answers) push.Event {
	v := reflect.New(reflect.TypeOf(ev)).Elem()
	v.Set(reflect.ValueOf(ev))
	stanzas := slices.Clone(trace.Stanzas(ev))
	for _, c := range answers.Chats {
		c.Mentioned = push.FactUnknown
		stanzas[c.Stanza].Info = &c.ChatInfo
	}
	answers.Chats = nil
	if one := v.FieldByName("Stanza"); one.IsValid() {
		one.Set(reflect.ValueOf(stanzas[0]))
	} else if len(stanzas) > 0 {
		v.FieldByName("Stanzas").Set(reflect.ValueOf(stanzas))
	}
	return v.Interface().(push.Event)
}
