package push

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/seen"
)

// accountWithKeys returns an account as after a restart. It has n registrations
// that have not been read yet.
func accountWithKeys(n int) *Account {
	a := OpenAccount(testAccount, nil)
	for i := range n {
		k := Key{Service: "push.example.net", Node: fmt.Sprintf("n%02d", i)}
		a.regs = append(a.regs, &registration{
			Registration: Registration{Account: a.name, Key: k}, pace: pacer{keyOnly: true},
		})
	}
	return a
}

// pendingAccount returns an account with two registrations, two sessions, and
// notifications that are waiting and in flight.
func pendingAccount() *Account {
	a := accountWithKeys(2)
	a.hashKey, a.lastClaimSeq, a.lastRemembered = seen.Key{1, 2}, 2, 100
	r := a.regs[0]
	a.sessions = []*session{
		{id: "s1", bound: r, claim: &r.Key, claimSeq: 1},
		{id: "s2", claim: &a.regs[1].Key, claimSeq: 2},
	}
	r.unread = 2
	r.notified.Add(8|seen.Counts, time.Unix(1, 0), 9)
	r.notified.Add(16, time.Unix(1, 0), 9)
	r.pace.sendAt, r.pace.state = 50, paceInFlight
	r.pace.waiting = []batch{{
		stanzas: []pendingStanza{{hash: 8 | 1, event: 1}}, unreadWithoutID: 1,
		count: [3]int32{ClassImportant: 2}, latest: [3]instant{ClassImportant: 50},
	}}
	r.pace.flight = []batch{
		{session: a.sessions[0], noRetry: true, wakes: true, stanzas: []pendingStanza{{hash: 16, event: 1}}, count: [3]int32{1}, latest: [3]instant{50}},
		{session: a.sessions[0], wakes: true, latest: [3]instant{50}},
	}
	return a
}

// restore returns the account that results from a snapshot of a.
func restore(t *testing.T, a *Account) (*Account, error) {
	t.Helper()
	data, err := a.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	return RestoreAccount(testAccount, nil, data)
}

// TestSnapshotInvariants checks that RestoreAccount returns an error for
// snapshots that are well-formed but violate an invariant.
func TestSnapshotInvariants(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(a *Account, r *registration)
		valid  bool
	}{
		{"no change", func(*Account, *registration) {}, true},
		{"final batch after another", func(_ *Account, r *registration) {
			slices.Reverse(r.pace.flight)
		}, true},
		{"other account", func(a *Account, _ *registration) {
			a.name = "romeo@example.com"
		}, false},
		{"session without ID", func(a *Account, _ *registration) { a.sessions[1].id = "" }, false},
		{"duplicate session ID", func(a *Account, _ *registration) {
			a.sessions[1].id = "s1"
		}, false},
		{"claimSeq above lastClaimSeq", func(a *Account, _ *registration) {
			a.sessions[1].claimSeq = 3
		}, false},
		{"registration with two sessions", func(a *Account, r *registration) {
			a.sessions[1].bound, a.sessions[1].claim = r, &r.Key
		}, false},
		{"duplicate hash in notified", func(_ *Account, r *registration) {
			r.notified.Find(16).Hash = 8
		}, false},
		{"two batches of a session", func(_ *Account, r *registration) {
			r.pace.flight[0].noRetry = false
		}, false},
		{"two batches of a session and a final one", func(_ *Account, r *registration) {
			f := r.pace.flight
			r.pace.flight = []batch{f[1], f[0], f[1]}
		}, false},
		{"two batches without a session", func(_ *Account, r *registration) {
			r.pace.waiting = append(r.pace.waiting, r.pace.waiting[0])
		}, false},
		{"empty batch", func(_ *Account, r *registration) {
			r.pace.flight[1].wakes, r.pace.flight[1].latest = false, [3]instant{}
		}, false},
		{"unread below notified", func(_ *Account, r *registration) { r.unread = 1 }, false},
		{"unreadWithoutID above count", func(_ *Account, r *registration) {
			r.pace.waiting[0].unreadWithoutID, r.unread = 3, 9
		}, false},
		{"waiting without sendAt", func(_ *Account, r *registration) { r.pace.sendAt = 0 }, false},
		{"unknown class", func(_ *Account, r *registration) {
			r.pace.waiting[0].stanzas[0].hash = 8 | 3
		}, false},
		{"stanzas above count", func(_ *Account, r *registration) {
			r.pace.flight[0].count[ClassPlain] = 0
		}, false},
		{"latest without count", func(_ *Account, r *registration) {
			r.pace.waiting[0].latest[ClassUrgent] = 50
		}, false},
		{"count without latest", func(_ *Account, r *registration) {
			r.pace.waiting[0].count[ClassPlain] = 1
		}, false},
		{"unsorted keys", func(a *Account, _ *registration) { slices.Reverse(a.regs) }, false},
		{"duplicate key", func(a *Account, r *registration) { a.regs[1].Key = r.Key }, false},
		{"no hashKey", func(a *Account, _ *registration) { a.hashKey = seen.Key{} }, false},
		// Each kind of hash needs the key, even without the other kinds.
		{"no hashes", func(a *Account, _ *registration) { *a = *accountWithKeys(1) }, true},
		{"notified without hashKey", func(a *Account, _ *registration) {
			*a = *accountWithKeys(1)
			a.regs[0].notified.Add(8, time.Unix(1, 0), 9)
		}, false},
		{"recent without hashKey", func(a *Account, _ *registration) {
			*a = *accountWithKeys(1)
			a.recent = []recentStanza{{hash: 8, chat: 1}}
		}, false},
		{"waiting without hashKey", func(a *Account, _ *registration) {
			*a = *accountWithKeys(1)
			p := &a.regs[0].pace
			p.waiting, p.sendAt = []batch{
				{count: [3]int32{1}, latest: [3]instant{50}, stanzas: []pendingStanza{{hash: 8}}},
			}, 50
		}, false},
	} {
		a := pendingAccount()
		c.change(a, a.regs[0])
		if _, err := restore(t, a); c.valid && err != nil ||
			!c.valid && !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: RestoreAccount error = %v, want ErrSnapshot = %v", c.name, err, !c.valid)
		}
	}
}

// TestSnapshotFields checks that a snapshot contains each field, even if all
// other fields are zero.
func TestSnapshotFields(t *testing.T) {
	wake := func(updatesCount bool) []batch {
		return []batch{{wakes: true, updatesCount: updatesCount, latest: [3]instant{50}, since: 50}}
	}
	for i, change := range []func(a *Account, r *registration){
		func(_ *Account, r *registration) { r.unread, r.pace.hasBadge = 1, true },
		func(_ *Account, r *registration) { r.pace.hasBadge = true },
		func(_ *Account, r *registration) { r.retriedAt = 5 },
		func(_ *Account, r *registration) { r.Health.Disabled = time.Unix(100, 0) },
		func(_ *Account, r *registration) { r.pace.pausedUntil = 60 },
		func(_ *Account, r *registration) { r.pace.lastError = 1234 },
		func(_ *Account, r *registration) { r.pace.lastWake = 7 },
		func(_ *Account, r *registration) { r.pace.notBefore = 60 },
		func(_ *Account, r *registration) { r.pace.grace = time.Second },
		func(_ *Account, r *registration) { r.stale = true },
		func(_ *Account, r *registration) { r.alerts = []chatAlert{{chat: 1, at: 2}} },
		func(_ *Account, r *registration) { r.pace.waiting, r.pace.sendAt = wake(false), 50 },
		func(_ *Account, r *registration) { r.pace.waiting, r.pace.sendAt = wake(true), 50 },
		func(_ *Account, r *registration) {
			r.pace.flight, r.pace.state = wake(false), paceInFlight
		},
		func(_ *Account, r *registration) {
			r.pace.flight, r.pace.state = wake(true), paceInFlight
		},
		func(_ *Account, r *registration) {
			for i := range 40 { // so many that the memory has an index
				r.notified.Add(uint64(i+1)<<3, time.Unix(int64(i), 0), 1024)
			}
		},
		func(a *Account, r *registration) {
			a.sessions = []*session{{id: "s1", claim: &r.Key, claimSeq: 3}}
		},
		func(a *Account, r *registration) {
			a.sessions = []*session{{id: "s1", claim: &r.Key, bound: r}}
		},
		func(a *Account, _ *registration) {
			a.sessions = []*session{{id: "s1", claim: &Key{Service: "push.example.org", Node: "x"}}}
		},
		func(a *Account, _ *registration) {
			a.sessions = []*session{
				{id: "s1", resource: 5}, {id: "s2", lastActive: 6}, {id: "s3", away: true},
				{id: "s4", dnd: true},
				{id: "s5", resumableUntil: 7}, {id: "s6", normalTimeout: 8},
			}
		},
		func(a *Account, _ *registration) { // as earlier versions wrote it
			a.removedInFlight = &[]Drop{{Key: Key{Service: "push.example.org"}}}
		},
	} {
		a := accountWithKeys(3)
		a.hashKey, a.lastRemembered, a.lastClaimSeq = seen.Key{1, 2}, 100, 9
		change(a, a.regs[1])
		b, err := restore(t, a)
		if err != nil {
			t.Fatalf("change %d: %v", i, err)
		}
		expect(t, fmt.Sprintf("change %d: registration", i), b.regs[1], a.regs[1])
		expect(t, fmt.Sprintf("change %d: account", i), b, a)
	}
	// Earlier versions also stored the text of silent wake-ups.
	a := pendingAccount()
	a.regs[0].pace.flight[0].text = &text{
		at: 50, hash: 16, sender: "romeo@example.net", body: "sealed",
	}
	b, err := restore(t, a)
	if err != nil {
		t.Fatal(err)
	}
	expect(t, "text", b.regs[0].pace.flight[0].text,
		&text{at: 50, hash: 16, sender: "romeo@example.net"})
}

// TestSnapshotOmitsEmptyState checks that a snapshot contains no state of
// registrations and sessions without any.
func TestSnapshotOmitsEmptyState(t *testing.T) {
	a := accountWithKeys(2)
	a.sessions = []*session{{id: "s1"}, {id: "s2"}}
	for _, s := range sections {
		var e codec
		s.code(&e, a)
		if always := s.tag == 2 || s.tag == 6 || s.tag == 8; len(e.b) > 0 != always {
			t.Errorf("section %d has %d bytes, want some = %v", s.tag, len(e.b), always)
		}
	}
}

// encodeSection returns a section of a snapshot. A uint64 is written with eight
// bytes, and an int with as few as possible.
func encodeSection(tag int, values ...any) []byte {
	var content, e codec
	for _, v := range values {
		switch v := v.(type) {
		case byte:
			content.b = append(content.b, v)
		case int:
			content.uint(uint64(v), 0)
		case int64:
			content.uint(uint64(v), 0)
		case uint64:
			content.fixed(&v)
		case string:
			content.string(&v)
		}
	}
	e.uint(uint64(tag), 0)
	e.string(new(string(content.b)))
	return e.b
}

// TestSnapshotSections checks which sections RestoreAccount accepts.
func TestSnapshotSections(t *testing.T) {
	restoreSections := func(sections ...[]byte) (*Account, error) {
		body := slices.Concat(sections...)
		data := binary.LittleEndian.AppendUint32([]byte{snapshotVersion},
			crc32.Checksum(body, castagnoli))
		return RestoreAccount(testAccount, nil, append(data, body...))
	}
	head := encodeSection(2, testAccount, 0, 0, 0, 9)
	hash := encodeSection(4, uint64(1), uint64(2))
	keys := encodeSection(6, "push.example.net", "n1", "push.example.net", "n2")
	session := func(flags byte, more ...any) []byte {
		return encodeSection(8, append([]any{"s1", "", flags}, more...)...)
	}
	// state returns the state of registration i without notifications.
	state := func(i, flags int) []any { return []any{i, 0, 0, 0, 0, flags, 0, 0, 0, 0, 0, 0} }
	// waiting returns the state of a registration with a waiting batch.
	waiting := func(notified []any, flags int, stanza ...any) []byte {
		n := len(stanza) / 3
		values := slices.Concat([]any{0, 0, 0, 0}, notified,
			[]any{0, 0, 3, 0, 0, 0, 1, 0, flags, "", n, 3, 0, 0, 0, 0, 0, n}, stanza)
		return encodeSection(10, values...)
	}
	none, one := []any{0}, func(hash uint64) []any { return []any{1, hash, 2} }
	removed := encodeSection(12, "push.example.net", "n3")
	drop := func(reason string) []byte { return encodeSection(19, reason, 1, 2, 1, 7) }
	for _, c := range []struct {
		name     string
		valid    bool
		sections [][]byte
	}{
		{"session", true, [][]byte{head, hash, keys, session(claimsNothing, 1, 0)}},
		{"bound session", true, [][]byte{head, hash, keys, session(claimsBound, 1, 1, 0)}},
		{"session with an unknown key", true, [][]byte{head, hash, keys, session(claimsUnknown, "a.example", "", 1, 0)}},
		{"unknown optional section", true, [][]byte{head, encodeSection(99, 7)}},
		{"unknown optional section in the middle", true, [][]byte{head, encodeSection(3), hash}},
		{"states", true, [][]byte{head, keys, encodeSection(10, append(state(0, 0), state(1, 0)...)...)}},
		{"wake-up", true, [][]byte{head, hash, keys, waiting(none, 2)}},
		{"wake-up and notified stanza", true, [][]byte{head, hash, keys, waiting(one(16), 2)}},
		{"stanza", true, [][]byte{head, hash, keys, waiting(none, 0, 8, uint64(8), 2)}},
		{"drop", true, [][]byte{head, removed, drop(ReasonRevoked.String())}},
		{"updated count without a notification", true, [][]byte{head, keys, encodeSection(15, 1, 9, 3)}},

		{"no sections", false, nil},
		{"duplicate section", false, [][]byte{head, hash, hash}},
		{"unsorted sections", false, [][]byte{head, keys, hash}},
		{"unknown mandatory section", false, [][]byte{head, encodeSection(14)}},
		{"unknown mandatory section with a long tag", false, [][]byte{head, encodeSection(5000)}},
		{"unknown mandatory section after an optional one", false, [][]byte{head, encodeSection(3), encodeSection(100)}},
		{"section too long", false, [][]byte{head, encodeSection(4, uint64(1), uint64(2), 0)}},
		{"section too short", false, [][]byte{head, encodeSection(4, uint64(1))}},
		{"unterminated number", false, [][]byte{head, {4, 1, 0x80}, keys}},
		{"unterminated length", false, [][]byte{head, {4, 0x80}}},
		{"length above the rest", false, [][]byte{head, {4, 9, 1}}},
		{"unterminated base time", false, [][]byte{{2, 2, 0, 0x80}}},
		{"unknown flags of a session", false, [][]byte{head, hash, keys, session(128, 1, 0)}},
		{"session of an unknown registration", false, [][]byte{head, hash, keys, session(claimsBound, 2, 1, 0)}},
		{"time that means none", false, [][]byte{encodeSection(2, testAccount, 2, 0, 0, 9), keys, session(claimsNothing, 1, 2)}},
		{"duplicate state", false, [][]byte{head, keys, encodeSection(10, append(state(1, 0), state(1, 0)...)...)}},
		{"unsorted states", false, [][]byte{head, keys, encodeSection(10, append(state(1, 0), state(0, 0)...)...)}},
		{"unknown flags of a registration", false, [][]byte{head, keys, encodeSection(10, state(0, 4)...)}},
		{"state of an unknown registration", false, [][]byte{head, keys, encodeSection(10, state(2, 0)...)}},
		{"notified stanza without a hash", false, [][]byte{head, hash, keys, waiting(one(1), 2)}},
		{"notified stanza with unknown flags", false, [][]byte{head, hash, keys, waiting(one(16|2), 2)}},
		{"unknown flags of a batch", false, [][]byte{head, hash, keys, waiting(none, 8|2)}},
		{"stanza with other flags than its hash", false, [][]byte{head, hash, keys, waiting(none, 0, 8, uint64(9), 2)}},
		{"drop without a removed registration", false, [][]byte{head, drop(ReasonRevoked.String())}},
		{"drop without a reason", false, [][]byte{head, removed, drop(ReasonNone.String())}},
		{"recent stanza without a hash", false, [][]byte{head, hash, keys, encodeSection(17, uint64(0), 1, 1, 1, 1)}},
		{"recent stanza with a long chat hash", false, [][]byte{head, hash, keys, encodeSection(17, uint64(8), int64(1<<32), 1, 1, 1)}},
		{"old recent stanza without a hash", false, [][]byte{head, hash, keys, encodeSection(13, uint64(0), uint64(0), 0, 0, 0, 0)}},
		{"activity of an unknown session", false, [][]byte{head, hash, keys, encodeSection(15, 0, 1, 1, 0)}},
		{"activity without values", false, [][]byte{head, hash, keys, encodeSection(15, 0)}},
		{"count of an unknown registration", false, [][]byte{head, hash, keys, encodeSection(15, 2<<1|1, 1, 0)}},
		{"count without values", false, [][]byte{head, hash, keys, encodeSection(15, 2<<1|1)}},
	} {
		if _, err := restoreSections(c.sections...); c.valid && err != nil ||
			!c.valid && !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: RestoreAccount error = %v, want ErrSnapshot = %v", c.name, err, !c.valid)
		}
	}

	a, err := restoreSections(head, removed, drop("reason-of-a-newer-version"))
	if err != nil {
		t.Fatal(err)
	}
	expect(t, "*a.removedInFlight", *a.removedInFlight, []Drop{{
		Key: Key{Service: "push.example.net", Node: "n3"}, Class: ClassImportant, Count: 2,
		Reason: ReasonRemoved, Events: []uint64{7},
	}})
	a, err = restoreSections(head, hash, encodeSection(13, uint64(8), uint64(1<<40), 1, 2, 3, 4))
	if err != nil {
		t.Fatal(err)
	}
	expect(t, "a.recent", a.recent,
		[]recentStanza{{hash: 8, chat: shorten(1 << 40), message: 1, roomID: 2, sender: 3}})
}

// TestCodecErrors checks that the methods of a codec return an error for
// invalid data, and zero after an error, so that loops over lists end.
func TestCodecErrors(t *testing.T) {
	for _, tt := range []struct {
		name string
		data []byte // invalid if base is 5
		read func(c *codec) any
	}{
		{"bits", nil, func(c *codec) any { return c.bits(1) }},
		{"flags", []byte{2}, func(c *codec) any { var f bool; c.flags(&f); return f }},
		{"truncated uint", []byte{0x80}, func(c *codec) any { return c.uint(1, 200) }},
		{"large uint", []byte{5}, func(c *codec) any { return c.uint(1, 4) }},
		{"count", append([]byte{3}, make([]byte, 21)...), func(c *codec) any {
			return c.count(1, 11)
		}},
		{"int", []byte{0x80}, func(c *codec) any { return c.int(1) }},
		{"fixed", make([]byte, 7), func(c *codec) any { var u uint64; c.fixed(&u); return u }},
		{"string", []byte{2, 0}, func(c *codec) any { var s string; c.string(&s); return s }},
		{"key", []byte{1, 'x'}, func(c *codec) any { var k Key; c.key(&k); return k }},
		{"instant", []byte{10}, func(c *codec) any { var i instant; c.instant(&i); return i }},
	} {
		c := codec{b: tt.data, base: 5, reading: true}
		if got := tt.read(&c); c.err == nil {
			t.Errorf("%s of %v = %v, want an error", tt.name, tt.data, got)
		}
		c = codec{b: make([]byte, 99), reading: true}
		c.fail("first")
		c.fail("second")
		if got := tt.read(&c); !reflect.ValueOf(got).IsZero() || c.err.Error() != "first" {
			t.Errorf("%s after an error = %v, %v, want zero and the first error", tt.name,
				got, c.err)
		}
	}
	c := codec{b: append([]byte{2}, make([]byte, 21)...), reading: true}
	expect(t, "c.count(0, 11)", c.count(0, 11), 2)
}
