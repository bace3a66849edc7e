package partition

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file opens data of the format version combining. It has what that
// version has added to the data in stored_test.go.

// combiningPolicy puts Juliet near her limit of devices, so her logins count.
var combiningPolicy = push.Policy{MaxRegistrations: 3}

// combiningMute is the Info of a muted chat.
var combiningMute = &push.ChatInfo{
	Settings: []wishes.ChatSetting{{Notify: wishes.NotifyNever}},
	Expires:  storedAt.Add(time.Hour),
}

// combiningCopy returns a stanza without an Info or a text.
func combiningCopy(id string) push.Stanza {
	st := storedStanza(id)
	st.Info = nil
	st.Details = nil
	return st
}

// combiningLine returns a room's line that mentions Juliet.
func combiningLine() push.Stanza {
	st := storedStanza("line")
	st.From = "verona@rooms.example.net/romeo"
	st.Type = push.MessageGroupchat
	st.Details = &push.Details{Hidden: "…jule", RoomID: "r1"}
	return st
}

// combiningRecords end node c after the first batch.
func combiningRecords() []Record {
	return []Record{Down{When{After: 1, Now: storedAt}, Origin{"c", 3}, storedAt}}
}

// combiningBatches returns a story in which Juliet's phone and tablet lose node
// c, and log in on node b. Node c comes back with the phone's old session. Then
// three reports wait for another node.
func combiningBatches() []*Batch {
	open := func(id, device string) push.Event {
		return push.SessionOpen{Session: storedSession(id), JID: storedJuliet + "/" + device}
	}
	phone := storedSession("phone")
	tablet := storedSession("tablet")
	muted := storedStanza("muted")
	muted.Info = combiningMute
	return []*Batch{{Origin: Origin{"c", 3}, Number: 1, combines: true, Events: []push.Event{
		open("old-phone", "phone"),
		push.PushEnable{Session: storedSession("old-phone"), Key: storedPhone},
		open("old-tablet", "tablet"),
		push.PushEnable{Session: storedSession("old-tablet"), Key: storedTablet},
	}}, {Origin: Origin{"b", 2}, Number: 1, combines: true, Events: []push.Event{
		open("phone", "phone"),
		open("tablet", "tablet"),
		push.HibernationStart{Session: tablet, Until: storedAt.Add(time.Hour)},
	}}, {Origin: Origin{"c", 4}, Number: 1, combines: true, Events: []push.Event{
		push.SessionRestored{
			Session: storedSession("old-phone"), JID: storedJuliet + "/old",
			Hibernated: true, Since: storedAt,
		},
	}}, {Origin: Origin{"a", 1}, Number: 1, combines: true, Events: []push.Event{
		push.ChatChanged{Account: storedJuliet, Chat: "tybalt@example.net", Blocked: true},
		push.ArchiveAdded{Account: storedJuliet, Stanza: muted},
		open("laptop", "laptop"),
		push.RoomMessage{
			Account: storedJuliet, Joined: []string{"laptop"}, Stanza: combiningLine(),
		},
	}}, {Origin: Origin{"b", 2}, Number: 2, combines: true, Events: []push.Event{
		push.StanzaQueued{Session: tablet, Stanza: combiningCopy("early")},
		push.AckDelayed{Session: phone, Stanzas: []push.Stanza{combiningCopy("early")}},
	}}}
}

// replayCombining returns the State after a log like that of combiningBatches.
func replayCombining(batches []*Batch, records []Record) *State {
	s := New(&combiningPolicy, nil)
	var out Out
	s.Batch(1, storedAt, batches[0], &out)
	s.Record(2, Origin{"a", 1}, records[0], &out)
	for i, batch := range batches[1:] {
		s.Batch(uint64(i+3), storedAt.Add(time.Second), batch, &out)
	}
	return s
}

func writeCombining(t *testing.T, dir string) {
	write := func(name string, data []byte) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), data, 0o644))
	}
	for i, batch := range combiningBatches() {
		var events []byte
		for _, ev := range batch.Events {
			events = AppendEvent(events, ev)
		}
		num := len(batch.Events)
		data := AppendBatch(nil, combining, batch.Origin, batch.Number, nil, num, events)
		write(storedBatchFile(i), data)
	}
	write("records.bin", AppendRecords(nil, combining, Origin{"a", 1}, combiningRecords()))
	s := replayCombining(combiningBatches(), combiningRecords())
	write("snapshot.bin", sealSnapshot(combining, s.snapshot(), s.Seq, 2))
}

// TestStoredCombining expects the same state from the log and its snapshot.
func TestStoredCombining(t *testing.T) {
	testenv.Samples(t, "combining", writeCombining, func(t *testing.T, dir string) {
		read := func(name string) []byte {
			data, err := os.ReadFile(filepath.Join(dir, name))
			require.NoError(t, err)
			return data
		}
		var batches []*Batch
		for i := range combiningBatches() {
			batch, err := ReadBatch(read(storedBatchFile(i)))
			require.NoError(t, err)
			batches = append(batches, batch)
		}
		require.Equal(t, combiningBatches(), batches)
		_, records, err := ReadRecords(read("records.bin"))
		require.NoError(t, err)
		require.Equal(t, combiningRecords(), records)
		want := replayCombining(batches, records).accounts[storedJuliet]

		s := New(&combiningPolicy, nil)
		_, _, err = s.restore(read("snapshot.bin"))
		require.NoError(t, err)
		got := s.accounts[storedJuliet]
		require.NotNil(t, got)
		assert.Equal(t, want.Registrations(), got.Registrations())
		assert.Equal(t, want.Status(s.now).Sessions, got.Status(s.now).Sessions)
		assert.Equal(t, want.lost, got.lost)
		assert.Equal(t, want.infos, got.infos)
		assert.Equal(t, want.waits, got.waits)
		assert.Equal(t, want.logins, got.logins)
		checkCombiningState(t, s)
	})
}

// checkCombiningState checks that s has each addition, and ends its waits.
func checkCombiningState(t *testing.T, s *State) {
	a := s.accounts[storedJuliet]
	assert.True(t, a.location("old-phone").Abandoned)
	lost, _ := a.findLost("old-tablet")
	assert.True(t, lost.Abandoned)
	assert.True(t, a.logins.of(storedTablet).After(storedAt))

	late := combiningCopy("muted")
	a.infos.inherit(&late, s.now)
	assert.Equal(t, combiningMute, late.Info)
	line := a.infos.find(keyOf(new(combiningLine())))
	require.NotNil(t, line)
	assert.Equal(t, "…jule", line.Report.Hidden)
	assert.Equal(t, []string{"laptop"}, line.Report.Joined)

	var out Out
	s.Advance(s.now.Add(5*time.Second), &out)
	var notified []string
	for _, d := range out.Decided {
		for _, v := range d.Decision.Verdicts {
			if v.Notify {
				notified = append(notified, fmt.Sprint(d.Event.Name(), " ", v.Key.Node))
			}
		}
	}
	want := []string{"room-message phone", "stanza-queued tablet", "ack-delayed phone"}
	assert.Equal(t, want, notified)
}
