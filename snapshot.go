package push

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/seen"
)

// This file writes and reads snapshots.
//
// A snapshot is an encoded Account. It contains the sessions, the pending
// notifications, the unread counts, and the hashes of stanzas that have caused
// notifications. With a snapshot, an account can continue after a restart or on
// another machine. The registrations themselves are not in the snapshot,
// because the Store contains them.
//
// A snapshot begins with a version byte and a checksum of the rest. The rest
// consists of sections. Each section has a tag, a length and its content. The
// sections are in the order of their tags, and empty sections are left out. If
// a reader does not know a tag, it skips the section if the tag is odd, and
// rejects the snapshot if the tag is even.
//
// To store a new property, add a section with the next odd tag. During an
// upgrade, older versions may run in the same cluster. They skip the section,
// so an account must work without it.
//
// The content of an existing section must not change. If a change is not
// possible with a new section, it needs a new snapshotVersion and a reader for
// the old one.

// snapshotVersion is the first byte of a snapshot.
const snapshotVersion = 1

// ErrSnapshot is wrapped by errors about snapshots that cannot be read
// completely.
var ErrSnapshot = errors.New("push: unusable snapshot")

// section is one section of a snapshot.
type section struct {
	tag uint64
	// code writes or reads the content of the section. It writes nothing if the
	// account has nothing to store there. When it reads, the sections with
	// lower tags have been read before.
	code func(c *codec, a *Account)
}

// sections are sorted by tag. Tags are below 128. The tag of a removed section
// must not be reused.
var sections = []section{
	{2, codeHead},
	{4, codeHashKey},
	{6, codeKeys},
	{8, codeSessions},
	{10, codeStates},
	{12, codeRemoved},
	{13, codeOldRecent},
	{15, codeActivity},
	{17, codeRecent},
	{19, codeRemovedDrops},
	{21, codeMemoryFlags},
	{23, codeLastPublish},
	{31, codeResumableUntil},
	{33, codeArrivalTimes},
	{35, codeDelays},
	{41, codeWritten},
	{43, codeMissing},
	{45, codeNormalTimeouts},
	{47, codeQueuedEarly},
	{49, codeCountFrom},
	{51, codeCarried},
	{53, codeInRoom},
	{55, codeDeliveries},
	{61, codeRingEvidence},
}

// AppendBinary appends a snapshot of the account to b. Equal accounts have
// equal snapshots. The error is always nil. A snapshot can contain the senders
// of pending notifications, and with Policy.IncludeBody their texts. Protect it
// like messages. A snapshot does not contain publish options.
func (a *Account) AppendBinary(b []byte) ([]byte, error) {
	c := &codec{b: append(b, snapshotVersion, 0, 0, 0, 0)}
	c.base = max(a.lastRemembered, a.lastSessionEnd)
	head := len(c.b)
	for _, s := range sections {
		c.b = append(c.b, byte(s.tag), 0)
		start := len(c.b)
		s.code(c, a)
		switch n := len(c.b) - start; {
		case n == 0:
			c.b = c.b[:start-2]
		case n < 0x80:
			c.b[start-1] = byte(n)
		default: // the length takes several bytes
			size := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64), uint64(n))
			c.b = slices.Replace(c.b, start-1, start, size...)
		}
	}
	binary.LittleEndian.PutUint32(c.b[head-4:], crc32.Checksum(c.b[head:], castagnoli))
	return c.b, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// MarshalBinary returns a snapshot of the account. See [Account.AppendBinary].
func (a *Account) MarshalBinary() ([]byte, error) { return a.AppendBinary(nil) }

// RestoreAccount returns the account that a snapshot describes. name must be
// the account's name. Pass its registrations to [Account.Load]; until then
// nothing is sent. If the process that had publishes in flight has ended, call
// [Account.Interrupted] after Load.
//
// The error wraps ErrSnapshot if data is damaged, belongs to another account,
// or was written by a newer version.
func RestoreAccount(name string, p *Policy, data []byte) (*Account, error) {
	a := OpenAccount(name, p)
	c := &codec{b: data, reading: true}
	if v := c.take(1)[0]; v != snapshotVersion {
		c.fail("unknown version %d", v)
	}
	if sum := c.take(4); crc32.Checksum(c.b, castagnoli) != binary.LittleEndian.Uint32(sum) {
		c.fail("checksum mismatch")
	}
	if len(c.b) == 0 {
		c.fail("no sections")
	}
	for last := uint64(0); len(c.b) > 0; {
		tag := c.uint(0, math.MaxUint64)
		content := c.take(c.count(0, 1))
		switch i := slices.IndexFunc(sections, func(s section) bool { return s.tag == tag }); {
		case tag <= last:
			c.fail("section %d follows section %d", tag, last)
		case i < 0 && tag%2 == 0:
			c.fail("unknown section %d", tag)
		case i < 0:
		case len(content) == 0:
			c.fail("section %d is empty", tag)
		default:
			rest := c.b
			c.b = content
			if sections[i].code(c, a); len(c.b) > 0 {
				c.fail("%d unread bytes in section %d", len(c.b), tag)
			}
			if c.err == nil {
				c.b = rest
			}
		}
		last = tag
	}
	if a.name != name {
		c.fail("snapshot belongs to another account")
	}
	if c.err == nil {
		c.err = a.check()
	}
	if c.err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSnapshot, c.err)
	}
	return a, nil
}

// codeHead codes the account's name and counters, and the base time. All later
// times in the snapshot are relative to the base time.
func codeHead(c *codec, a *Account) {
	c.string(&a.name)
	codeSigned(c, &c.base)
	c.instant(&a.lastRemembered, &a.lastSessionEnd)
	c.uint32(&a.lastClaimSeq)
}

func codeHashKey(c *codec, a *Account) {
	if c.reading || a.hashKey != (seen.Key{}) {
		c.fixed(&a.hashKey[0])
		c.fixed(&a.hashKey[1])
	}
}

// codeKeys codes the keys of the registrations. Later sections refer to a
// registration by its index in this list, and to a session by its index in the
// list of codeSessions.
func codeKeys(c *codec, a *Account) {
	for i := 0; hasElement(c, &a.regs, i); i++ {
		if c.reading {
			a.regs[i] = &registration{pace: pacer{keyOnly: true}}
			a.regs[i].Account = a.name
		}
		c.key(&a.regs[i].Key)
	}
}

// The flags of a session contain one of these values. It says which
// registration the session claims (session.claim).
const (
	claimsNothing = iota // none
	claimsBound          // the registration that the session is bound to
	claimsKnown          // another registration of the account
	claimsUnknown        // a registration that the account has not read yet
)

func codeSessions(c *codec, a *Account) {
	for i := 0; hasElement(c, &a.sessions, i); i++ {
		if c.reading {
			a.sessions[i] = new(session)
		}
		s := a.sessions[i]
		device := cmp.Or(s.clientID(), s.deviceResource())
		c.string(&s.id, &device)
		claim, index := claimOf(a, s)
		hibernated, extended, undecided := s.hibernated(), s.extended(), s.state == sessionUndecided
		claim = c.bits(claim, nil, nil, &hibernated, &extended, &undecided, &s.noClientID,
			&s.onLoad.bind)
		if c.reading {
			s.state = sessionStateOf(hibernated, extended, undecided)
			if s.device = device; s.noClientID && device != "" {
				s.device = "/" + device
			}
		}
		switch claim {
		case claimsNothing:
		case claimsBound, claimsKnown:
			if codeNumber(c, &index, math.MaxInt32); index >= len(a.regs) {
				c.fail("session of an unknown registration")
			} else if c.reading {
				if s.claim = &a.regs[index].Key; claim == claimsBound {
					s.bound = a.regs[index]
				}
			}
		case claimsUnknown:
			if c.reading {
				s.claim = new(Key)
			}
			c.key(s.claim)
		default:
			c.fail("unknown session flags")
		}
		c.uint32(&s.claimSeq)
		c.instant(&s.wakeAt)
	}
}

// sessionStateOf returns the state that the flags of a session stand for.
func sessionStateOf(hibernated, extended, undecided bool) sessionState {
	switch {
	case !hibernated:
		return sessionConnected
	case extended:
		return sessionExtended
	case undecided:
		return sessionUndecided
	}
	return sessionHibernated
}

// claimOf returns which kind of registration s claims. If the account has this
// registration, claimOf also returns its index.
func claimOf(a *Account, s *session) (claim byte, index int) {
	if s.claim == nil {
		return claimsNothing, 0
	}
	index = slices.IndexFunc(a.regs, func(r *registration) bool { return r.Key == *s.claim })
	switch {
	case s.bound != nil:
		return claimsBound, index
	case index >= 0:
		return claimsKnown, index
	}
	return claimsUnknown, 0
}

// codeStates codes the pending notifications, the remembered stanzas and the
// counters of each registration. It omits registrations that have none of
// these.
//
// codeStates also codes the time at which a registration was disabled.
// Otherwise, a restored account could notify the registration before Load is
// called.
func codeStates(c *codec, a *Account) {
	for i, r := range a.regs {
		p := &r.pace
		var disabled, lastError instant
		if !r.Health.Disabled.IsZero() {
			disabled = toInstant(r.Health.Disabled)
		}
		if p.lastError != 0 {
			lastError = toInstant(time.Unix(int64(p.lastError), 0))
		}
		if !c.entry(i, r.unread != 0 || r.retriedAt != 0 || r.notified.Len() > 0 || disabled != 0 ||
			lastError != 0 || p.pausedUntil != 0 || p.pending()) {
			continue
		}
		codeNumber(c, &r.unread, math.MaxInt32)
		c.instant(&disabled)
		c.uint32(&r.retriedAt)
		codeMemory(c, &r.notified)
		inFlight := p.inFlight()
		c.flags(&inFlight, &p.withoutText)
		if c.reading && inFlight {
			p.state = paceInFlight
		}
		codeNumber(c, &p.tries, math.MaxInt32)
		c.instant(&p.sendAt, &p.pausedUntil, &p.retryAt, &lastError)
		codeBatches(c, a, &p.waiting)
		if inFlight {
			codeBatches(c, a, &p.flight)
		}
		if c.reading {
			p.hasBadge, r.Health.Disabled = r.unread > 0, disabled.time()
			if lastError != 0 {
				p.lastError = uint32(max(lastError.time().Unix(), 1))
			}
		}
	}
}

// codeMemory codes the stanzas in m, which is registration.notified. It omits
// the flags connectedSince and noRepeat, which codeMemoryFlags codes.
func codeMemory(c *codec, m *seen.Memory) {
	var at int64
	n := c.count(m.Len(), 9)
	for s := range m.All() { // m is empty if c reads
		c.b = binary.LittleEndian.AppendUint64(c.b, s.Hash&^(connectedSince|noRepeat))
		c.b, at = binary.AppendVarint(c.b, s.At-at), s.At
	}
	for m.Len() < n && c.err == nil {
		hash := binary.LittleEndian.Uint64(c.take(8))
		if h := hash &^ seen.Flags; h == 0 || hash&seen.Flags > seen.Counts || m.Has(h) {
			c.fail("invalid hash of a notified stanza")
		}
		at += c.int(0)
		m.Add(hash, time.Unix(at, 0), math.MaxInt)
	}
}

// codeBatches codes the batches of a notification that is waiting or in flight.
func codeBatches(c *codec, a *Account, batches *[]batch) {
	for i := range codeLength(c, batches, 11) {
		b := &(*batches)[i]
		source := slices.Index(a.sessions, b.session) + 1 // zero for no session
		codeNumber(c, &source, len(a.sessions))
		hasText := b.text != nil
		c.flags(&b.noRetry, &b.wakes, &hasText)
		reason := ""
		if b.noRetryReason != ReasonNone {
			reason = b.noRetryReason.String()
		}
		c.string(&reason)
		for class := range b.count {
			codeNumber(c, &b.count[class], math.MaxInt32)
			c.instant(&b.latest[class])
		}
		codeNumber(c, &b.unreadWithoutID, math.MaxInt32)
		if hasText {
			if c.reading {
				b.text = new(text)
			}
			c.instant(&b.text.at)
			c.fixed(&b.text.hash)
			c.string(&b.text.sender, &b.text.body)
		}
		codeStanzas(c, &b.stanzas)
		if !c.reading {
			continue
		}
		b.since = b.earliest()
		if source > 0 {
			b.session = a.sessions[source-1]
		}
		if reason != "" {
			_ = b.noRetryReason.UnmarshalText([]byte(reason)) // an unknown reason becomes ReasonNone
		}
		// Older versions also stored a text for silent wake-ups.
		if hasText && b.latest[ClassImportant] == 0 && b.latest[ClassUrgent] == 0 {
			b.text.body = ""
		}
	}
}

// codeStanzas codes the stanzas of a batch. The first byte of a stanza contains
// its flags, and says whether a hash follows.
func codeStanzas(c *codec, stanzas *[]pendingStanza) {
	const hashFollows = 8
	var event uint64
	for i := range codeLength(c, stanzas, 2) {
		s := (*stanzas)[i]
		first := s.hash & seen.Flags
		if s.hasID() {
			first |= hashFollows
		}
		first = c.uint(first, hashFollows|seen.Flags)
		if s.hash |= first & seen.Flags; first&hashFollows != 0 {
			c.fixed(&s.hash)
		}
		if (s.hash^first)&seen.Flags != 0 {
			c.fail("flags of a stanza do not match its hash")
		}
		if event += uint64(c.int(int64(s.event - event))); c.reading {
			(*stanzas)[i] = pendingStanza{s.hash, event}
		}
	}
}

// codeRemoved codes the keys of the registrations in a.removedInFlight.
func codeRemoved(c *codec, a *Account) {
	if c.reading {
		a.removedInFlight = new([]Drop)
	}
	for i := 0; a.removedInFlight != nil && hasElement(c, a.removedInFlight, i); i++ {
		c.key(&(*a.removedInFlight)[i].Key)
	}
}

// codeRemovedDrops codes the other fields of the Drops in a.removedInFlight, in
// the same order as codeRemoved.
func codeRemovedDrops(c *codec, a *Account) {
	if a.removedInFlight == nil || !c.reading && (*a.removedInFlight)[0].Reason == ReasonNone {
		return
	}
	for i := range *a.removedInFlight {
		d := &(*a.removedInFlight)[i]
		reason := d.Reason.String()
		if c.string(&reason); c.reading && d.Reason.UnmarshalText([]byte(reason)) != nil {
			d.Reason = ReasonRemoved // the reason is unknown, because a newer version wrote it
		}
		codeNumber(c, &d.Class, ClassUrgent)
		codeNumber(c, &d.Count, math.MaxInt32)
		for j := range codeLength(c, &d.Events, 1) {
			codeNumber(c, &d.Events[j], math.MaxUint64)
		}
		if d.Reason == ReasonNone {
			c.fail("drop without a reason")
		}
	}
}

// codeActivity codes the resource of each session, whether the user is away in
// it, and when the user was last active in it. For each registration, it codes
// when the device was last woken silently, and whether the device shows an
// unread count that must be updated.
func codeActivity(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(2*i, s.resource != 0 || s.lastActive != 0 || s.away) {
			c.uint32(&s.resource, &s.lastActive)
			c.flags(&s.away)
		}
	}
	for i, r := range a.regs {
		p := &r.pace
		waiting, flight, badge := countUpdate(p.waiting) != nil, countUpdate(p.flight) != nil, p.hasBadge
		if !c.entry(2*i+1, p.lastWake != 0 || waiting || flight || r.unread <= 0 && badge) {
			continue
		}
		c.uint32(&p.lastWake)
		if c.flags(&waiting, &flight, &badge); c.reading {
			p.hasBadge = p.hasBadge || badge
			if b := findBatch(p.waiting, nil); b != nil {
				b.updatesCount = waiting
			}
			if b := findBatch(p.flight, nil); b != nil {
				b.updatesCount = flight
			}
		}
	}
}

// codeRecent codes chats.recent. Without this section, a pending notification
// is still sent after the user has read the message on another device.
func codeRecent(c *codec, a *Account) {
	for i, chats := 0, c.chats(a); hasElement(c, &chats.recent, i); i++ {
		s := &chats.recent[i]
		c.fixed(&s.hash)
		c.uint32(&s.chat, &s.message, &s.roomID, &s.sender)
	}
}

// codeOldRecent reads section 13, and writes nothing. Older versions wrote
// chats.recent there. Each entry has a longer hash of the chat, and a time.
func codeOldRecent(c *codec, a *Account) {
	for i, chats := 0, c.chats(a); c.reading && hasElement(c, &chats.recent, i); i++ {
		s := &chats.recent[i]
		var chat uint64
		c.fixed(&s.hash)
		c.fixed(&chat)
		c.uint32(&s.message, &s.roomID, &s.sender, new(uint32))
		s.chat = shorten(chat)
	}
}

// codeMemoryFlags codes the flags connectedSince and noRepeat of the remembered
// stanzas, and when the device's connection last ended. The device may have
// connected without fetching all messages. Without this section, it is not
// notified of these messages again.
//
// If a stanza has the flag connectedSince, all older stanzas have it too. So
// only the number of stanzas with this flag is written. The stanzas with the
// flag noRepeat are written as a list of indexes.
func codeMemoryFlags(c *codec, a *Account) {
	for i, r := range a.regs {
		var n, connected uint32
		var noRepeats []uint32
		for s := range r.notified.All() {
			if s.Hash&noRepeat != 0 {
				noRepeats = append(noRepeats, n)
			}
			if n++; s.Hash&connectedSince != 0 {
				connected = n
			}
		}
		if !c.entry(i, connected > 0 || noRepeats != nil) {
			continue
		}
		c.uint32(&r.disconnectedAt, &connected)
		for j := range codeLength(c, &noRepeats, 1) {
			c.uint32(&noRepeats[j])
		}
		if !c.reading {
			continue
		}
		n = 0
		for s := range r.notified.All() {
			if len(noRepeats) > 0 && noRepeats[0] == n {
				s.Hash, noRepeats = s.Hash|noRepeat, noRepeats[1:]
			}
			if n++; n <= connected {
				s.Hash |= connectedSince
			}
		}
	}
}

// codeLastPublish codes the class and time of the last publish of each
// registration. These determine whether a more urgent notification can overtake
// that publish. codeLastPublish also codes the times at which calls began.
func codeLastPublish(c *codec, a *Account) {
	for i, r := range a.regs {
		p := &r.pace
		if !c.entry(2*i+1, p.inFlight() || p.failingSince != 0 || p.pressing() ||
			p.pausedUntil != 0 && p.lastClass != ClassPlain) {
			continue
		}
		pressing, overtaken := p.pressing(), p.state == paceOvertaken
		class := Class(c.bits(byte(p.lastClass)<<2, &pressing, &overtaken) >> 2)
		if c.reading && pressing {
			p.priority = priorityPressing
		}
		// Earlier versions kept the flag after the end of the publish.
		if c.reading && overtaken && p.inFlight() {
			p.overtake()
		}
		if class > ClassUrgent {
			c.fail("last publish with an unknown class")
		} else if c.reading {
			p.lastClass = class
		}
		c.instant(&p.lastPublish, &p.failingSince)
	}
	for i, chats := 0, c.chats(a); hasElement(c, &chats.calls, i); i++ {
		c.uint(0, 0) // distinguishes a call from a registration
		c.fixed(&chats.calls[i].hash)
		c.uint32(&chats.calls[i].at)
	}
}

// codeResumableUntil codes the field resumableUntil of each session.
func codeResumableUntil(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.resumableUntil != 0) {
			c.instant(&s.resumableUntil)
		}
	}
}

// codeArrivalTimes codes the time at which the first stanza of each batch
// arrived. It omits times that codeBatches restores anyway.
//
// Each entry has two numbers before the time. The first is the index of the
// registration. The second is twice the index of the batch, plus one if the
// batch is in flight.
func codeArrivalTimes(c *codec, a *Account) {
	for i, r := range a.regs {
		for j, batches := range [...][]batch{r.pace.waiting, r.pace.flight} {
			for k := range batches {
				if b := &batches[k]; c.entry(i, b.since != 0 && b.since != b.earliest(), 2*k+j) {
					c.instant(&b.since)
				}
			}
		}
	}
}

// codeDelays codes why notifications are delayed: the sessions whose users do
// not want to be disturbed, the host's NotBefore, grace periods, and recent
// alerts of chats. Without this section, delayed notifications are sent at
// once.
func codeDelays(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(2*i, s.dnd) && c.reading {
			s.dnd = true
		}
	}
	for i, r := range a.regs {
		p := &r.pace
		waiting, flight := hasCallEnd(p.waiting), hasCallEnd(p.flight)
		if !c.entry(2*i+1, p.notBefore != 0 || p.grace != 0 || waiting || flight || r.stale ||
			len(r.alerts) > 0) {
			continue
		}
		c.instant(&p.notBefore)
		codeNumber(c, &p.grace, maxDuration)
		delayed := p.priority == priorityDelayed
		c.flags(&delayed, &r.stale, &waiting, &flight)
		if c.reading {
			if delayed {
				p.priority = priorityDelayed
			}
			setCallEnded(p.waiting, waiting)
			setCallEnded(p.flight, flight)
		}
		for j := range codeLength(c, &r.alerts, 2) {
			c.uint32(&r.alerts[j].chat, &r.alerts[j].at)
		}
	}
}

// hasCallEnd reports whether the batches include the end of a call.
func hasCallEnd(batches []batch) bool {
	return slices.ContainsFunc(batches, func(b batch) bool {
		return b.callEnded && b.latest[ClassPlain] != 0
	})
}

// setCallEnded sets the field callEnded of all batches to the given value.
func setCallEnded(batches []batch, ended bool) {
	for i := range batches {
		batches[i].callEnded = ended
	}
}

// codeWritten codes chats.written, which says where the user has recently
// written. Without this section, a contact who answers the user can count as a
// stranger. Also, a reaction to the user's message in a room then causes no
// notification.
func codeWritten(c *codec, a *Account) {
	for i, chats := 0, c.chats(a); hasElement(c, &chats.written, i); i++ {
		c.uint32(&chats.written[i])
	}
}

// codeMissing codes the missingEvents of all registrations. Each stanza is in
// JSON. Without this section, the missing events are not raised.
func codeMissing(c *codec, a *Account) {
	for i, r := range a.regs {
		for j := 0; c.entry(i, r.missing != nil && j < len(r.missing.stanzas)); j++ {
			var s missingStanza
			var data string
			if !c.reading {
				s = r.missing.stanzas[j]
				data = a.encodeStanza(s.Stanza)
			}
			c.instant(&s.archivedAt)
			if c.string(&data); !c.reading {
				continue
			}
			if s.archivedAt == 0 || a.hashKey == (seen.Key{}) || j == maxMissing {
				c.fail("invalid stanza with a missing event")
			}
			var st Stanza
			if json.Unmarshal([]byte(data), &st) != nil {
				continue // written by a newer version
			}
			if r.missing == nil {
				r.missing = missingPool.Get().(*missingEvents)
			}
			r.missing.stanzas = append(r.missing.stanzas, missingStanza{st, a.fingerprint(&st, a.hash(st.ID)), s.archivedAt})
		}
	}
}

// codeNormalTimeouts codes the field normalTimeout of the sessions that the
// host keeps for longer than normal. Older versions do not read this section.
// They treat such a session as closed only after the longer time.
func codeNormalTimeouts(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.normalTimeout != 0) {
			codeSigned(c, &s.normalTimeout)
		}
	}
}

// codeQueuedEarly codes missingEvents.queuedEarly. Without this section, a
// stanza that was queued before the snapshot and is archived after it counts as
// not queued. The device can then be notified of it twice.
func codeQueuedEarly(c *codec, a *Account) {
	for i, r := range a.regs {
		if !c.entry(i, r.missing != nil && r.missing.queuedEarlyAt != 0) {
			continue
		}
		if r.missing == nil {
			r.missing = missingPool.Get().(*missingEvents)
		}
		c.instant(&r.missing.queuedEarlyAt)
		for j := range r.missing.queuedEarly {
			f := &r.missing.queuedEarly[j]
			c.uint32(&f.id, &f.message, &f.from)
			codeNumber(c, &f.content, math.MaxUint8)
		}
	}
}

// codeCountFrom codes pacer.countFrom. Without this section, two errors within
// an hour can both count against a registration.
func codeCountFrom(c *codec, a *Account) {
	for i, r := range a.regs {
		if c.entry(i, r.pace.countFrom != 0) {
			c.instant(&r.pace.countFrom)
		}
	}
}

// codeCarried codes the stanzas that notifications with Tigase's encryption
// include, in JSON. Siskin and Snikket need the sender to ring or to show an
// alert (NotificationsManagerHelper.swift). Entries begin as those of
// codeArrivalTimes do.
func codeCarried(c *codec, a *Account) {
	for i, r := range a.regs {
		for j, batches := range [...][]batch{r.pace.waiting, r.pace.flight} {
			for k := range batches {
				b := &batches[k]
				for n := 0; c.entry(i, n < len(b.carried) && !r.IsPush2(), 2*k+j); n++ {
					var s carriedStanza
					var data string
					if !c.reading {
						s = b.carried[n]
						data = a.encodeStanza(s.Stanza)
					}
					c.instant(&s.at)
					c.fixed(&s.hash)
					// A stanza that cannot be read is from a newer version.
					if c.string(&data); c.reading && json.Unmarshal([]byte(data), &s.Stanza) == nil &&
						s.Stanza.Class <= ClassUrgent {
						b.carried = newest(append(b.carried, s), maxCarried)
					}
				}
			}
		}
	}
}

// encodeStanza returns st in JSON, without the text that must not be stored.
// After an error it returns "", and readers skip the stanza.
func (a *Account) encodeStanza(st Stanza) string {
	if st.XML = ""; !a.policy.IncludeBody {
		st.Body = ""
	}
	data, _ := json.Marshal(st)
	return string(data)
}

// codeInRoom codes the field inRoom of each session.
func codeInRoom(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.inRoom) && c.reading {
			s.inRoom = true
		}
	}
}

// codeDeliveries codes the deliveries of each registration. Without this
// section, a device is notified of an unacknowledged message even if the user
// has read it elsewhere.
func codeDeliveries(c *codec, a *Account) {
	for i, r := range a.regs {
		if !c.entry(i, len(r.deliveries) > 0) {
			continue
		}
		if codeLength(c, &r.deliveries, 14) == 0 || a.hashKey == (seen.Key{}) {
			c.fail("invalid deliveries")
		}
		for j := range r.deliveries {
			codeDelivery(c, &r.deliveries[j])
		}
	}
}

func codeDelivery(c *codec, d *delivery) {
	c.fixed(&d.hash)
	c.uint32(&d.chat, &d.message, &d.roomID, &d.sender, &d.at)
	obsolete := d.obsolete != ReasonNone
	retracted := d.obsolete == ReasonRetracted
	c.flags(&d.waits, &obsolete, &retracted)
	switch {
	case !c.reading:
	case d.hash&^seen.Flags == 0, retracted && !obsolete:
		c.fail("invalid delivery")
	case retracted:
		d.obsolete = ReasonRetracted
	case obsolete:
		d.obsolete = ReasonRead
	}
}

// check returns an error if the restored account violates an invariant that
// other code relies on.
func (a *Account) check() error {
	ids := make(map[string]bool, len(a.sessions))
	bound := make(map[*registration]bool, len(a.regs))
	for _, s := range a.sessions {
		if s.id == "" || ids[s.id] || s.claimSeq > a.lastClaimSeq || s.bound != nil && bound[s.bound] {
			return errors.New("inconsistent sessions")
		}
		ids[s.id], bound[s.bound] = true, true
	}
	if a.chats != nil && slices.ContainsFunc(a.chats.recent, func(s recentStanza) bool {
		return s.hash&^seen.Flags == 0
	}) {
		return errors.New("remembered stanza without a hash")
	}
	hashes := false
	for i, r := range a.regs {
		if i > 0 && a.regs[i-1].Key.Compare(r.Key) >= 0 {
			return errors.New("registrations out of order")
		}
		counted := int64(0)
		for s := range r.notified.All() {
			hashes = true
			counted += int64(s.Hash & seen.Counts)
		}
		for _, batches := range [...][]batch{r.pace.waiting, r.pace.flight} {
			from := make(map[*session]bool, len(batches))
			for i := range batches {
				p := &batches[i]
				if from[p.session] && !p.noRetry {
					return errors.New("two batches of one source")
				}
				// The session of a final batch may have been removed.
				from[p.session] = from[p.session] || !p.noRetry
				counted += int64(p.unreadWithoutID)
				if err := p.check(); err != nil {
					return err
				}
				hashes = hashes || slices.ContainsFunc(p.stanzas, pendingStanza.hasID)
			}
		}
		if counted > int64(r.unread) {
			return errors.New("unread count is lower than the number of unread stanzas")
		}
		if len(r.pace.waiting) > 0 && r.pace.sendAt == 0 {
			return errors.New("waiting notification without a due time")
		}
	}
	if (hashes || a.chats != nil) && a.hashKey == (seen.Key{}) {
		return errors.New("hashes without a key")
	}
	return nil
}

// check returns an error if the counters and times of a batch do not
// match its stanzas.
func (p *batch) check() error {
	if p.isEmpty() {
		return errors.New("empty batch")
	}
	var named [ClassUrgent + 1]int32
	for _, n := range p.stanzas {
		if n.class() > ClassUrgent {
			return errors.New("stanza with an unknown class")
		}
		if n.hasID() {
			named[n.class()]++
		}
	}
	for c := range p.count {
		if named[c] > p.count[c] || (p.latest[c] != 0) != (p.count[c] > 0 || Class(c) == ClassPlain && p.wakes) {
			return errors.New("inconsistent counts of a batch")
		}
	}
	if int(p.unreadWithoutID) > p.total() {
		return errors.New("inconsistent counts of a batch")
	}
	return nil
}
