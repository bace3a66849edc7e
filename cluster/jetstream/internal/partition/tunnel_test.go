package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestNodeOfUnreachablePhoneDies sends messages to a phone in a tunnel. The
// phone's node dies before it notices that the phone acknowledges nothing. The
// new owner must notify the phone of all messages, and must not notify devices
// that are connected to other nodes.
func TestNodeOfUnreachablePhoneDies(t *testing.T) {
	const account = "juliet@example.com"
	phone, tablet := push.Key{Service: "push.example.net", Node: "phone"},
		push.Key{Service: "push.example.net", Node: "tablet"}
	dead := false
	w := &script{}
	o := NewOwner(&Config{
		Policy: &push.Policy{}, SnapshotEvery: 1000, SnapshotAge: time.Hour,
		Alive: func(o Origin) bool {
			return o != nodeB || !dead
		}, Silent: func(Origin) time.Duration { return 4 * time.Second },
	}, nodeA, w)
	o.Want(at(0), true)
	o.Tailed(at(0), 0, nil, nil)
	o.Appended(at(0), 1, nil)
	o.Loaded(at(0), nil, nil)
	o.Message(at(0), Message{Seq: 1, Time: at(0), Records: true, Data: claimOf(nodeA)})
	seq := uint64(1)
	happens := func(now time.Time, by Origin, evs ...push.Event) {
		seq++
		data, err := (&Batch{Origin: by, Number: seq, Events: evs}).AppendBinary(nil)
		require.NoError(t, err)
		o.Message(now, Message{Seq: seq, Time: now, Data: data})
	}
	connect := func(by Origin, k push.Key) push.SessionID {
		id := push.SessionID{Account: account, ID: k.Node}
		happens(at(time.Second), by, push.SessionOpen{Session: id, JID: account + "/" + k.Node},
			push.PushEnable{Session: id, Key: k})
		return id
	}
	connect(nodeB, phone)
	other := connect(nodeA, tablet)
	for i, at := range []time.Time{
		at(20 * time.Second), at(50 * time.Second), at(58 * time.Second),
	} {
		happens(at, nodeA, push.ArchiveAdded{
			Account: account, Stanza: push.Stanza{
				ID: string(rune('1' + i)), From: "romeo@example.net/x", To: account,
				Class: push.ClassImportant,
			},
		})
	}
	happens(at(59*time.Second), nodeA, push.SessionClose{Session: other})
	dead, w.shown = true, nil
	o.Tick(at(time.Minute))
	told := make(map[push.Key]int)
	for _, out := range w.shown {
		for _, d := range out.Decided {
			for _, v := range d.Decision.Verdicts {
				if v.Notify {
					told[v.Key] += len(v.Stanzas)
				}
			}
		}
	}
	assert.Equal(t, map[push.Key]int{phone: 3}, told)
}
