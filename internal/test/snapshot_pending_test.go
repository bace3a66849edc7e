package test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// offlineCallStep returns the event for a stanza with which romeo proposes or
// retracts a call.
func offlineCallStep(t *testing.T, action string) Offline {
	st, err := ParseStanza(action, []byte(`<message from="romeo@example.net/orchard" type="chat">`+
		`<`+action+` xmlns="urn:xmpp:jingle-message:0" id="c1"/></message>`))
	require.NoError(t, err)
	return Offline{Account: juliet, Stanza: st}
}

// A call that has not been tried yet is still pressing in a restored account.
func TestSnapshotPressingCall(t *testing.T) {
	a := NewAccount(juliet, nil, registered("n1"))
	a.Handle(offlineCallStep(t, "propose"), Facts{Now: newYear}, nil)
	assert.True(t, restored(t, a, nil, newYear).Pressing(node("n1")))
}

// TestSnapshotOvertaking checks that a call overtakes a publish in flight at
// the same time in a restored account, and only once. Taking the snapshot does
// not change the original account.
func TestSnapshotOvertaking(t *testing.T) {
	p := &Policy{MinInterval: -1}
	k := node("n1")
	a := NewAccount(juliet, p, registered("n1"))
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: newYear}, nil)
	_, ok := a.Begin(k, newYear, nil)
	require.True(t, ok)

	a = restored(t, a, p, newYear)
	a.Handle(offlineCallStep(t, "propose"), Facts{Now: newYear}, nil)
	assert.Empty(t, a.Due(newYear, nil, nil), "the push service has a second for its reply")
	now := newYear.Add(time.Second)
	require.Equal(t, []Key{k}, a.Due(now, nil, nil))

	for name, a := range map[string]*Account{"original": a, "restored": restored(t, a, p, now)} {
		assert.Empty(t, a.Due(now, nil, nil), name)
		assert.True(t, a.End(k, Reply{Missing: true}, now, nil).Overtaken, name)
	}
}

// After hours of failures, the waits between two tries are long. They stay long
// in a restored account.
func TestSnapshotLongOutage(t *testing.T) {
	p := &Policy{MinInterval: -1}
	k := node("n1")
	fail := func(a *Account, now time.Time) (wait time.Duration) {
		_, ok := a.Begin(k, now, nil)
		require.True(t, ok)
		return a.End(k, Reply{Missing: true}, now, nil).RetryAt.Sub(now)
	}
	a := NewAccount(juliet, p, registered("n1"))
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: newYear}, nil)
	fail(a, newYear)

	now := newYear.Add(4 * time.Hour)
	assert.GreaterOrEqual(t, fail(restored(t, a, p, now), now), 30*time.Minute)
}

// TestSnapshotCallEnd checks that the end of a call still stops the ringing if
// it was waiting or in flight when the snapshot was taken.
func TestSnapshotCallEnd(t *testing.T) {
	for _, inFlight := range []bool{false, true} {
		k := node("n1")
		a := NewAccount(juliet, nil, registered("n1"))
		a.Handle(offlineCallStep(t, "propose"), Facts{Now: newYear}, nil)
		_, ok := a.Begin(k, newYear, nil)
		require.True(t, ok)
		a.End(k, Reply{}, newYear, nil)
		now := newYear.Add(10 * time.Second)
		a.Handle(offlineCallStep(t, "retract"), Facts{Now: now}, nil)
		if inFlight {
			_, ok := a.Begin(k, now, nil)
			require.True(t, ok)
		}

		b := restored(t, a, nil, now)
		b.Interrupted(now, nil)
		n, ok := b.Begin(k, now, nil)
		require.True(t, ok)
		assert.True(t, n.CallEnd, "in flight: %v", inFlight)
	}
}

// The notification in flight and the waiting one each keep the time of their
// own first stanza.
func TestSnapshotSinceOfEach(t *testing.T) {
	k := node("n1")
	a := NewAccount(juliet, nil, registered("n1"))
	now := newYear
	arrive := func(id string) time.Time {
		now = now.Add(time.Second)
		a.Handle(Offline{Account: juliet, Stanza: message(id)}, Facts{Now: now}, nil)
		return now
	}
	first := arrive("m1")
	arrive("m2")
	_, ok := a.Begin(k, now, nil)
	require.True(t, ok)
	third := arrive("m3")

	b := restored(t, a, nil, now)
	assert.WithinDuration(t, first, b.Status(now).Registrations[0].Since, 0)
	b.End(k, Reply{}, now, nil)
	assert.WithinDuration(t, third, b.Status(now).Registrations[0].Since, 0)
}

// If a newer version has stored the content of a notification in a form that
// this one cannot read, the notification is sent without that content.
func TestSnapshotUnreadableContent(t *testing.T) {
	rs := registered("n1")
	rs[0].Wishes = &wishes.Wishes{Encryption: &wishes.Encryption{
		Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(sealKey)),
	}}
	a := NewAccount(juliet, nil, rs)
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: newYear}, nil)
	data, err := a.MarshalBinary()
	require.NoError(t, err)

	for class, carried := range map[string]int{"important": 1, "momentous": 0} {
		sections := bytes.Replace(data[5:], []byte("important"), []byte(class), 1)
		b, err := RestoreAccount(juliet, nil, summed(sections))
		require.NoError(t, err, class)
		b.Load(rs, newYear, nil)
		n, ok := b.Begin(node("n1"), newYear, nil)
		require.True(t, ok, class)
		assert.Len(t, n.Carried, carried, class)
	}
}

// A message that the host has yet to queue for a sleeping phone is in the
// snapshot. Its text is not, neither as the body nor as part of the XML.
func TestSnapshotOmitsXML(t *testing.T) {
	a := NewAccount(juliet, nil, nil)
	for _, ev := range asleep {
		a.Handle(ev, Facts{Now: newYear}, nil)
	}
	st := message("m1")
	st.XML = "<message><body>" + st.Body + "</body></message>"
	a.Handle(ArchiveAdded{Account: juliet, Stanza: st}, Facts{Now: newYear}, nil)
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	assert.Contains(t, string(data), st.From)
	assert.NotContains(t, string(data), st.Body)
}
