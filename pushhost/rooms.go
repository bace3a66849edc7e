package pushhost

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// The Engine needs the user's nicknames in a room to recognise the user's own
// messages, and mentions of the user. A room tells each client its nickname in
// a presence with status 110 (XEP-0045 §7.2.2). Each client of an account can
// have another one.

const (
	nsRoomUser   = "http://jabber.org/protocol/muc#user"
	nsOccupantID = "urn:xmpp:occupant-id:0"
)

// Anybody can send a presence with status 110, so these constants limit what is
// kept. If a room is not kept, its messages notify more often, and never less.
const (
	maxRooms     = 1000 // for each session
	maxRoomBytes = 512  // the room's address, the nickname and the occupant ID
)

// occupant is a client in a room. It is zero if the client has not joined.
type occupant struct {
	Nick string `json:"nick"`
	ID   string `json:"id,omitempty"` // XEP-0421
}

// nicknames contains the occupants of all the user's clients in a room.
type nicknames struct {
	nicks      []string
	occupantID string
}

// roomPresence handles a presence to the client.
func (s *Session) roomPresence(data []byte) {
	if !bytes.Contains(data, []byte("110")) && !bytes.Contains(data, []byte("unavailable")) {
		return
	}
	r := stanzaxml.Parse(data)
	if !r.Open() {
		return
	}
	from, typ := r.Attr("from"), r.Attr("type")
	own, id := false, ""
	for range r.Children {
		switch {
		case r.Is(nsOccupantID, "occupant-id"):
			id = r.Attr("id")
		case r.Is(nsRoomUser, "x"):
			for range r.Named(nsRoomUser, "status") {
				own = own || r.Attr("code") == "110"
			}
		}
	}
	room, nick, _ := strings.Cut(addr.Spelled(from), "/")
	if r.Close() != nil || nick == "" || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	switch {
	case typ == "" && own:
		s.setRoom(strings.Clone(room), occupant{strings.Clone(nick), strings.Clone(id)})
	// The presence about a destroyed room has no status (XEP-0045 §10.9).
	case typ == "unavailable" && s.rooms[room].Nick == nick:
		s.setRoom(room, occupant{})
	}
}

// setRoom records that the client has joined or left a room. account.mu must be
// held.
func (s *Session) setRoom(room string, o occupant) {
	old, joined := s.rooms[room]
	if !joined && len(s.rooms) >= maxRooms || len(room)+len(o.Nick)+len(o.ID) > maxRoomBytes {
		o = occupant{}
	}
	switch {
	case o == old:
		return
	case o == occupant{}:
		delete(s.rooms, room)
	case s.rooms == nil:
		s.rooms = map[string]occupant{room: o}
	default:
		s.rooms[room] = o
	}
	a := s.account
	var all nicknames
	for _, s := range a.sessions {
		if joined && len(s.entries) > 0 && len(s.formerNicks) < maxRooms {
			s.formerNicks = append(s.formerNicks, formerNick{room + "/" + old.Nick, s.numbered})
		}
		if o, ok := s.rooms[room]; ok && !slices.Contains(all.nicks, o.Nick) {
			all = nicknames{append(all.nicks, o.Nick), cmp.Or(all.occupantID, o.ID)}
		}
	}
	a.post(func() push.Event {
		a.mu.Lock()
		defer a.mu.Unlock()
		switch {
		case all.nicks == nil:
			delete(a.rooms, room)
		case a.rooms == nil:
			a.rooms = map[string]nicknames{room: all}
		default:
			a.rooms[room] = all
		}
		if !a.host.hasChatHook {
			return nil
		}
		return push.ChatChanged{Account: a.jid, Chat: room}
	})
}

// formerNick is an address in a room that the user had until the entry with the
// number last was queued.
type formerNick struct {
	jid  string
	last uint32
}

// withFormerNick returns st with its sender's nickname in Stanza.Info, if that
// was the user's nickname when the stanza was queued with the given number.
func withFormerNick(st push.Stanza, number uint32, list []formerNick) push.Stanza {
	if st.Type == push.MessageGroupchat && slices.ContainsFunc(list, func(n formerNick) bool {
		return n.jid == st.From && int32(n.last-number) >= 0
	}) {
		st.Info = &push.ChatInfo{Nick: addr.Resource(st.From)}
	}
	return st
}

// leaveRooms records that the client is in no room. account.mu must be held.
func (s *Session) leaveRooms() {
	for room := range s.rooms {
		s.setRoom(room, occupant{})
	}
}

// isFromRoom reports whether st is a message that a room sends to the account.
func isFromRoom(account string, st *push.Stanza) bool {
	return st.Type == push.MessageGroupchat && st.From != "" && addr.Bare(st.From) != account
}

// joined returns the IDs of the sessions that receive a room's message. a.mu
// must be held.
func (a *accountState) joined(st *push.Stanza) (ids []string) {
	for _, s := range a.sessions {
		if _, ok := s.rooms[addr.Bare(st.From)]; ok || s.jid == st.To {
			ids = append(ids, s.id.ID)
		}
	}
	return ids
}

// maxRoomIDs limits accountState.roomIDs. The copies of a message arrive one
// after another.
const maxRoomIDs = 16

// isCopy records the ID of a room's message, and reports whether it was known.
// A room sends a copy to each of the account's clients (XEP-0045 §7.4), but the
// Engine expects one RoomMessage. It is called by steps.
func (a *accountState) isCopy(id string) bool {
	if slices.Contains(a.roomIDs, id) {
		return true
	}
	if len(a.roomIDs) == maxRoomIDs {
		a.roomIDs = slices.Delete(a.roomIDs, 0, 1)
	}
	a.roomIDs = append(a.roomIDs, id)
	return false
}

// addNicks adds the user's nicknames in a room to info, and reports whether
// there are any.
func (a *accountState) addNicks(info *push.ChatInfo, room string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	all, ok := a.rooms[room]
	for _, nick := range all.nicks {
		if info.Nick = cmp.Or(info.Nick, nick); !slices.Contains(info.Nicks, nick) {
			info.Nicks = append(slices.Clip(info.Nicks), nick)
		}
	}
	info.OccupantID = cmp.Or(info.OccupantID, all.occupantID)
	return ok
}

// withNicks returns st with the user's nicknames in Stanza.Info. The Engine
// calls no hooks for a stanza with Info. So if the server has hooks, the
// nicknames are added to their results instead.
func (a *accountState) withNicks(st push.Stanza) push.Stanza {
	if st.Kind != push.KindMessage || st.Info == nil && a.host.hasChatHook {
		return st
	}
	var info push.ChatInfo
	if st.Info != nil {
		info = *st.Info
	}
	if a.addNicks(&info, st.Chat(a.jid)) {
		st.Info = new(info)
	}
	return st
}

// chats implements push.Chats. It adds nicknames to the results of the server's
// hook, which can be nil.
type chats struct {
	host   *Host
	server push.Chats
}

func (c chats) Chat(ctx context.Context, account, chat string) (info push.ChatInfo, err error) {
	if c.server != nil {
		info, err = c.server.Chat(ctx, account, chat)
	}
	if a := c.host.loadAccount(account); a != nil {
		a.addNicks(&info, chat)
	}
	return info, err
}
