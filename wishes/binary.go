package wishes

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/xmpp-push/push/wishes/internal/packed"
)

// The encoding is a version number, followed by sections. Each section consists
// of a tag, a length and data of this length. Readers skip sections with
// unknown tags, so an older release can read data that a newer one has stored.
const wishesVersion = 1

// These are the tags of the sections.
const (
	tagFlags = iota + 1
	tagName
	tagMuted
	tagRoom
	tagEncryption
	tagClient
	tagMatch
	tagIdentity
)

// These are the bits of the section tagFlags.
const (
	flagIgnoreUnknown = 1 << iota
	flagGroupchat
	flagAway
	flagPriority
	flagJingle
)

// These are the bits of a ChatFilter.
const (
	flagMention = 1 << iota
	flagReply
)

// AppendBinary implements encoding.BinaryAppender. The result includes the keys
// in plain form, so a store should encrypt it.
func (w *Wishes) AppendBinary(b []byte) ([]byte, error) { return w.append(b), nil }

// MarshalBinary implements encoding.BinaryMarshaler.
func (w *Wishes) MarshalBinary() ([]byte, error) { return w.append(nil), nil }

func (w *Wishes) append(b []byte) []byte {
	b = append(b, wishesVersion)
	if w == nil {
		return b
	}
	var buf []byte
	section := func(tag byte, data []byte) {
		b = append(b, tag)
		b = packed.AppendInts(b, len(data))
		b = append(b, data...)
		buf = data[:0]
	}
	flags := 0
	// The order is that of the constants flagIgnoreUnknown to flagJingle.
	for i, set := range [...]bool{w.IgnoreUnknown, w.Groupchat, w.Away, w.Priority, w.Jingle} {
		if set {
			flags |= 1 << i
		}
	}
	if flags != 0 {
		section(tagFlags, packed.AppendInts(buf, flags))
	}
	if w.Name != "" {
		section(tagName, append(buf, w.Name...))
	}
	if w.Identity != "" {
		section(tagIdentity, append(buf, w.Identity...))
	}
	for _, m := range w.Muted {
		section(tagMuted, append(buf, m...))
	}
	for _, r := range w.Rooms {
		section(tagRoom, packed.AppendStrings(append(buf, byte(r.Allow)), r.Room, r.Nick))
	}
	if e := w.Encryption; e != nil {
		data := packed.AppendStrings(buf, e.Algorithm, e.Key.Reveal())
		section(tagEncryption, packed.AppendInts(data, max(e.MaxSize, 0)))
	}
	if p := w.Push2; p != nil {
		section(tagClient, append(buf, p.Client.Reveal()...))
		for i := range p.Matches {
			section(tagMatch, p.Matches[i].append(buf))
		}
	}
	return b
}

func (m *Match) append(b []byte) []byte {
	b = binary.AppendUvarint(append(b, byte(m.Profile)), uint64(max(m.Grace, 0)))
	b = packed.AppendInts(b, len(m.Filters))
	for _, f := range m.Filters {
		flags := 0
		if f.Mention {
			flags |= flagMention
		}
		if f.Reply {
			flags |= flagReply
		}
		b = packed.AppendStrings(append(b, byte(flags)), f.JID)
	}
	s := m.Send
	if s == nil {
		return append(b, 0)
	}
	b = packed.AppendStrings(append(b, 1), string(s.Public), s.Auth.Reveal(), s.TokenKey.Reveal())
	b = packed.AppendInts(b, len(s.Claims))
	for _, c := range s.Claims {
		b = packed.AppendStrings(b, c.Name, c.Value)
	}
	return b
}

var errWishes = errors.New("push: the stored options of a registration are unreadable")

// UnmarshalBinary implements encoding.BinaryUnmarshaler. It decodes the output
// of AppendBinary. Its errors do not quote data.
func (w *Wishes) UnmarshalBinary(data []byte) error {
	return w.decode(string(data))
}

func (w *Wishes) decode(data string) error {
	d := packed.Decoder{Rest: data}
	if v := d.Byte(); v != wishesVersion {
		return fmt.Errorf("%w: version %d, not %d", errWishes, v, wishesVersion)
	}
	var n Wishes
	for d.Rest != "" {
		tag := d.Byte()
		s := packed.Decoder{Rest: d.String()}
		switch tag {
		case tagFlags:
			flags := s.Int()
			n.IgnoreUnknown = flags&flagIgnoreUnknown != 0
			n.Groupchat = flags&flagGroupchat != 0
			n.Away = flags&flagAway != 0
			n.Priority = flags&flagPriority != 0
			n.Jingle = flags&flagJingle != 0
		case tagName:
			n.Name = s.Rest
		case tagIdentity:
			n.Identity = s.Rest
		case tagMuted:
			n.Muted = append(n.Muted, s.Rest)
		case tagRoom:
			r := Room{Allow: RoomAllow(s.Byte()), Room: s.String(), Nick: s.String()}
			s.Bad = s.Bad || int(r.Allow) >= len(roomAllowNames)
			n.Rooms = append(n.Rooms, r)
		case tagEncryption:
			n.Encryption = &Encryption{
				Algorithm: s.String(),
				Key:       NewSecret(s.String()),
				MaxSize:   s.Int(),
			}
		case tagClient, tagMatch:
			if n.Push2 == nil {
				n.Push2 = new(Push2)
			}
			if tag == tagClient {
				n.Push2.Client = NewSecret(s.Rest)
			} else {
				n.Push2.Matches = append(n.Push2.Matches, decodeMatch(&s))
			}
		}
		d.Bad = d.Bad || s.Bad
	}
	if d.Bad {
		return errWishes
	}
	*w = n
	return nil
}

func decodeMatch(d *packed.Decoder) Match {
	m := Match{Profile: MatchProfile(d.Byte()), Grace: time.Duration(d.Uint())}
	d.Bad = d.Bad || int(m.Profile) >= len(matchProfileNames)
	for range d.Count() {
		flags := d.Byte()
		m.Filters = append(m.Filters, ChatFilter{
			JID:     d.String(),
			Mention: flags&flagMention != 0,
			Reply:   flags&flagReply != 0,
		})
	}
	if d.Byte() == 0 {
		return m
	}
	m.Send = &WebPush{
		Public:   []byte(d.String()),
		Auth:     NewSecret(d.String()),
		TokenKey: NewSecret(d.String()),
	}
	for range d.Count() {
		m.Send.Claims = append(m.Send.Claims, Claim{Name: d.String(), Value: d.String()})
	}
	return m
}
