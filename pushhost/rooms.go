package pushhost

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file follows the rooms that clients have joined.
//
// The Engine needs the user's nicknames in a room to recognise the user's own
// messages, and mentions of the user. A room tells each client its nickname in
// a presence with status 110 (XEP-0045 §7.2.2). Each client of an account can
// have another one.

const (
	nsRoomUser   = "http://jabber.org/protocol/muc#user"
	nsDelay      = "urn:xmpp:delay"
	nsOccupantID = "urn:xmpp:occupant-id:0"
)

// Anybody can send a presence with status 110, so these constants limit what is
// kept. If a room is not kept, its messages notify more often, and never less.
const (
	maxRooms     = 1000 // for each session
	maxRoomBytes = 512  // the room's address, the nickname and the occupant ID
)

// historyTime is how long a room may take to send its history to a client that
// has joined (XEP-0045 §7.2.13).
const historyTime = 30 * time.Second

// occupant is a client in a room. It is zero if the client has not joined.
type occupant struct {
	Nick string `json:"nick"`
	ID   string `json:"id,omitempty"` // XEP-0421
	// historyUntil is the time until which the room may send its history.
	historyUntil time.Duration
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
	own, assigned, id := false, false, ""
	for range r.Children {
		switch {
		case r.Is(nsOccupantID, "occupant-id"):
			id = r.Attr("id")
		case r.Is(nsRoomUser, "x"):
			for range r.Named(nsRoomUser, "status") {
				own, assigned = own || r.SharedAttr("code") == "110", assigned || r.SharedAttr("code") == "210"
			}
		}
	}
	room, nick, _ := strings.Cut(addr.Spelled(from), "/")
	if r.Close() != nil || nick == "" || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	o, joined := s.rooms[room]
	asked := nick == s.joining[room] || assigned && s.joining[room] != ""
	switch {
	// Tigase also sends the status 110 about the account's other clients
	// (PresenceModule.java of tigase-muc). So a client that is in the room only
	// gets a nickname that it has asked for.
	case typ == "" && own && (!joined || asked || nick == o.Nick):
		if asked {
			delete(s.joining, room)
		}
		if !joined || asked {
			o.historyUntil = s.account.host.now() + historyTime
		}
		s.setRoom(strings.Clone(room), occupant{strings.Clone(nick), strings.Clone(id), o.historyUntil})
	// The presence about a destroyed room has no status (XEP-0045 §10.9).
	case typ == "unavailable" && s.rooms[room].Nick == nick:
		s.setRoom(room, occupant{})
	}
}

// askForNick records a presence of the client to an address, which can be that
// of an occupant (XEP-0045 §7.2.1, §7.6). account.mu must be held.
func (s *Session) askForNick(to string) {
	room, nick, _ := strings.Cut(strings.Clone(to), "/")
	if nick == "" || len(to) > maxRoomBytes || s.rooms[room].Nick == nick {
		return
	}
	if s.joining == nil || len(s.joining) >= maxRooms {
		s.joining = make(map[string]string)
	}
	s.joining[room] = nick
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
	for _, s := range a.sessions {
		if joined && len(s.entries) > 0 && len(s.formerNicks) < maxRooms {
			s.formerNicks = append(s.formerNicks, formerNick{room + "/" + old.Nick, s.numbered})
		}
	}
	all := a.nicksIn(room)
	change := step{begin: func() {
		switch {
		case all.nicks == nil:
			delete(a.rooms, room)
		case a.rooms == nil:
			a.rooms = map[string]nicknames{room: all}
		default:
			a.rooms[room] = all
		}
	}}
	if a.host.hasChatHook {
		change.event = push.ChatChanged{Account: a.jid, Chat: room}
	}
	a.post(change)
}

// nicksIn returns the user's current nicknames in a room. a.mu must be held.
func (a *accountState) nicksIn(room string) (all nicknames) {
	for _, s := range a.sessions {
		if o, ok := s.rooms[room]; ok && !slices.Contains(all.nicks, o.Nick) {
			all = nicknames{append(all.nicks, o.Nick), cmp.Or(all.occupantID, o.ID)}
		}
	}
	return all
}

// knownNicks returns the user's nicknames in a room at the time of the running
// step. It locks a.mu.
func (a *accountState) knownNicks(room string) nicknames {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.rooms[room]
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

// isInRoom reports whether the client has joined the room of an address.
// account.mu must be held.
func (s *Session) isInRoom(jid string) bool {
	_, joined := s.rooms[addr.Bare(jid)]
	return joined
}

// isFromRoom reports whether st is a message that a room sends to the account.
func isFromRoom(account string, st *push.Stanza) bool {
	return st.Type == push.MessageGroupchat && st.From != "" && addr.Bare(st.From) != account
}

// roomMessage records a message of a room, and returns its event or nil. a.mu
// must be held.
func (a *accountState) roomMessage(st *push.Stanza) push.Event {
	now := a.host.now()
	m, isNew := a.called(st, now)
	if !isNew {
		return nil
	}
	// The clients of MIX and MUC/Sub do not join. Their server passes each
	// message on to them (XEP-0405 §2.2).
	toAll := strings.Contains(st.XML, "urn:xmpp:mix:core:") || strings.Contains(st.XML, "urn:xmpp:mucsub:")
	var joined []*Session
	for _, s := range a.sessions {
		o, ok := s.rooms[addr.Bare(st.From)]
		if ok || toAll || s.jid == st.To || m.sentTo.has(s.tag) {
			joined = append(joined, s)
		}
		// In a room that is not anonymous, Openfire names the sender and not
		// the room in the <delay/> of the history (MUCRoomHistory.java).
		if now < o.historyUntil && s.jid == st.To && hasDelay(st) {
			m.history, st.History = true, true
		}
	}
	st.ID = m.name(joined)
	ev := push.RoomMessage{Account: a.jid, Stanza: a.withNicks(*st, a.nicksIn)}
	for _, s := range joined {
		ev.Joined = append(ev.Joined, s.id.ID)
		s.expect(m, &ev.Stanza, now)
	}
	return ev
}

// addTo adds the nicknames to info.
func (all nicknames) addTo(info *push.ChatInfo) {
	for _, nick := range all.nicks {
		if info.Nick = cmp.Or(info.Nick, nick); !slices.Contains(info.Nicks, nick) {
			info.Nicks = append(slices.Clip(info.Nicks), nick)
		}
	}
	info.OccupantID = cmp.Or(info.OccupantID, all.occupantID)
}

// withNicks returns st with the user's nicknames in Stanza.Info. The function
// nicks returns those of a room. The Engine calls no hooks for a stanza with
// Info. So if the server has hooks, the nicknames are added to their results
// instead.
func (a *accountState) withNicks(st push.Stanza, nicks func(room string) nicknames) push.Stanza {
	if st.Kind != push.KindMessage || st.Info == nil && a.host.hasChatHook {
		return st
	}
	if all := nicks(st.Chat(a.jid)); all.nicks != nil {
		info := *cmp.Or(st.Info, new(push.ChatInfo))
		all.addTo(&info)
		st.Info = &info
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
		a.knownNicks(chat).addTo(&info)
	}
	return info, err
}
