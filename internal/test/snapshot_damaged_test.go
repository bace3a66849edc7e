package test

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file restores snapshots that this version does not write. They are
// damaged, or come from another version.

// snapshotValues encodes values as a snapshot does. A uint64 takes eight bytes,
// an int as few as possible, and a []byte is copied.
func snapshotValues(values ...any) (b []byte) {
	for _, v := range values {
		switch v := v.(type) {
		case int:
			b = binary.AppendUvarint(b, uint64(v))
		case uint64:
			b = binary.LittleEndian.AppendUint64(b, v)
		case string:
			b = binary.AppendUvarint(b, uint64(len(v)))
			b = append(b, v...)
		case []byte:
			b = append(b, v...)
		}
	}
	return b
}

// snapshotSection returns a section with the given values.
func snapshotSection(tag int, values ...any) []byte {
	return snapshotValues(tag, string(snapshotValues(values...)))
}

// handmadeSnapshot returns a snapshot of juliet's account with the registration
// n1 and further sections. The time 1 in these sections is newYear.
func handmadeSnapshot(hasHashKey bool, sections ...[]byte) []byte {
	base := binary.AppendVarint(nil, newYear.UnixNano()+1)
	data := snapshotSection(2, juliet, base, 0, 0, 0)
	if hasHashKey {
		data = append(data, snapshotSection(4, uint64(1), uint64(2))...)
	}
	data = append(data, snapshotSection(6, "push.example.net", "n1")...)
	return summed(append(data, slices.Concat(sections...)...))
}

// notifiedSection returns the state of n1, which was notified of the stanzas
// with the given hashes.
func notifiedSection(unread int, hashes ...uint64) []byte {
	notified := snapshotValues(len(hashes))
	for _, h := range hashes {
		notified = append(notified, snapshotValues(h, 0)...)
	}
	return snapshotSection(10, 0, unread, 0, 0, notified, make([]byte, 7))
}

// inFlightSection returns the state of n1, which has a plain stanza with the
// given hash in flight.
func inFlightSection(hash uint64) []byte {
	batch := snapshotValues(0, 0, "", 1, 1, make([]byte, 5), 1, 8, hash, 2)
	return snapshotSection(10, make([]byte, 5), 1, 1, make([]byte, 5), 1, batch)
}

// TestSnapshotDamagedHead checks that the version and the checksum count even
// if all sections can be read.
func TestSnapshotDamagedHead(t *testing.T) {
	data, err := NewAccount(juliet, nil, registered("n1")).MarshalBinary()
	require.NoError(t, err)

	newer := bytes.Clone(data)
	newer[0]++
	_, err = RestoreAccount(juliet, nil, newer)
	assert.ErrorIs(t, err, ErrSnapshot, "a newer version")

	_, err = RestoreAccount(juliet, nil, bytes.Replace(data, []byte("n1"), []byte("n2"), 1))
	assert.ErrorIs(t, err, ErrSnapshot, "a changed byte")
}

// TestSnapshotDamagedSections restores pairs of snapshots with valid checksums.
// The two differ in one detail, which makes the second one unusable.
func TestSnapshotDamagedSections(t *testing.T) {
	with := func(sections ...[]byte) []byte { return handmadeSnapshot(true, sections...) }
	keyless := func(sections ...[]byte) []byte { return handmadeSnapshot(false, sections...) }
	written := snapshotSection(41, 7)
	missing := func(n, archivedAt int) []byte {
		stanza := snapshotValues(0, archivedAt, `{"ID":"m1"}`)
		return snapshotSection(43, bytes.Repeat(stanza, n))
	}
	const obsolete, retracted = 2, 4
	delivery := func(hash uint64, flags int) []byte {
		return snapshotSection(55, 0, 1, hash, 1, 1, 1, 1, 1, flags)
	}
	lastPublish := func(c Class) []byte { return snapshotSection(23, 1, int(c)<<2, 1, 0) }
	var many []uint64
	for i := range uint64(40) {
		many = append(many, 8*(i+1))
	}
	for _, c := range []struct {
		name      string
		good, bad []byte
	}{
		{"empty section", with(written), with(snapshotSection(41))},
		{"written chats without a key", with(written), keyless(written)},
		{"stanza in flight without a key", with(inFlightSection(8)), keyless(inFlightSection(8))},
		{"delivery without a key", with(delivery(8, 0)), keyless(delivery(8, 0))},
		{"missing event without a key", with(missing(1, 1)), keyless(missing(1, 1))},
		{"missing event without a time", with(missing(1, 1)), with(missing(1, 0))},
		{"too many missing events", with(missing(64, 1)), with(missing(65, 1))},
		{"notified without a hash", with(notifiedSection(1, 8|1)), with(notifiedSection(1, 1))},
		{
			"long list that begins without a hash",
			with(notifiedSection(0, many...)),
			with(notifiedSection(0, append([]uint64{0}, many...)...)),
		},
		{"stanza with other flags", with(inFlightSection(8)), with(inFlightSection(8 | 4))},
		{"no deliveries", with(delivery(8, 0)), with(snapshotSection(55, 0, 0))},
		{"delivery without a hash", with(delivery(8, 0)), with(delivery(0, 0))},
		{
			"retracted delivery that is still needed",
			with(delivery(8, retracted|obsolete)),
			with(delivery(8, retracted)),
		},
		{"unknown class", with(lastPublish(ClassUrgent)), with(lastPublish(ClassUrgent + 1))},
	} {
		_, err := RestoreAccount(juliet, nil, c.good)
		assert.NoError(t, err, c.name)
		_, err = RestoreAccount(juliet, nil, c.bad)
		assert.ErrorIs(t, err, ErrSnapshot, c.name)
	}
}

// restoredHandmade returns the account of a handmadeSnapshot, with its
// registration.
func restoredHandmade(t *testing.T, p *Policy, sections ...[]byte) *Account {
	a, err := RestoreAccount(juliet, p, handmadeSnapshot(true, sections...))
	require.NoError(t, err)
	a.Load(registered("n1"), newYear, nil)
	return a
}

// Earlier versions marked a publish as overtaken even after its end. The device
// must not wait for a reply to that publish.
func TestSnapshotOvertakenLongAgo(t *testing.T) {
	const overtaken = 2
	a := restoredHandmade(t, nil, snapshotSection(23, 1, overtaken, 1, 0))
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: newYear}, nil)
	assert.Equal(t, []Key{node("n1")}, a.Due(newYear, nil, nil))
}

// A device with unread messages shows a badge, even if the snapshot has no flag
// for that. Its notifications therefore include the count.
func TestSnapshotBadgeWithoutFlag(t *testing.T) {
	const lastWake = 1
	a := restoredHandmade(t, nil, notifiedSection(1, 8|1), snapshotSection(15, 1, lastWake, 0))
	a.Handle(Ping{Account: juliet}, Facts{Now: newYear}, nil)
	n, ok := a.Begin(node("n1"), newYear, nil)
	require.True(t, ok)
	assert.True(t, n.TellZero)
}
