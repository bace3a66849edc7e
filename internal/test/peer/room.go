package peer

import (
	"net"
	"strconv"
	"sync/atomic"

	"github.com/xmpp-push/push/internal/wire/element"
)

const nsRoomUser = "http://jabber.org/protocol/muc#user"

// Room is a component with one room (XEP-0045). It sends messages to the bare
// JIDs of members, as rooms do for members that have not joined. It only
// implements what the demo and the tests need.
type Room struct {
	// JID is the room's bare JID.
	JID      string
	conn     net.Conn
	messages atomic.Int64
}

// ConnectRoom connects the component of a room to a server's component port.
// The JID of the room is local@domain.
func ConnectRoom(conn net.Conn, local, domain, secret string) (*Room, error) {
	// The room ignores error replies, which say that a member does not exist.
	if _, err := ConnectComponent(conn, domain, secret, func(*element.Element) {}); err != nil {
		return nil, err
	}
	return &Room{JID: local + "@" + domain, conn: conn}, nil
}

// Say sends a message from an occupant to the bare JIDs of the members. It
// returns the ID that the room assigned (XEP-0359).
func (r *Room) Say(nick, body string, members ...string) (string, error) {
	id := "r" + strconv.FormatInt(r.messages.Add(1), 10)
	for _, m := range members {
		st := element.New("", "message",
			"type", "groupchat", "from", r.JID+"/"+nick, "to", m, "id", "said-"+id)
		st.Add(
			element.New("", "body").Add(body),
			element.New("urn:xmpp:sid:0", "stanza-id", "by", r.JID, "id", id),
			element.New("urn:xmpp:occupant-id:0", "occupant-id", "id", "occupant-"+nick),
		)
		if err := r.send(st); err != nil {
			return "", err
		}
	}
	return id, nil
}

// Seat tells a client the nickname that the room has given it (XEP-0045
// §7.2.2). If left is set, Seat tells the client that it has left the room.
func (r *Room) Seat(client, nick string, left bool) error {
	st := element.New("", "presence", "from", r.JID+"/"+nick, "to", client)
	if left {
		st.Set("type", "unavailable")
	}
	return r.send(st.Add(element.New(nsRoomUser, "x").Add(
		element.New(nsRoomUser, "item", "affiliation", "member", "role", "participant"),
		element.New(nsRoomUser, "status", "code", "110"),
	)))
}

// Kick tells a client that a moderator has removed it from the room (XEP-0045
// §8.2).
func (r *Room) Kick(client, nick string) error {
	st := element.New("", "presence", "from", r.JID+"/"+nick, "to", client, "type", "unavailable")
	return r.send(st.Add(element.New(nsRoomUser, "x").Add(
		element.New(nsRoomUser, "item", "affiliation", "member", "role", "none"),
		element.New(nsRoomUser, "status", "code", "110"),
		element.New(nsRoomUser, "status", "code", "307"),
	)))
}

// Whisper sends a private message from an occupant to a member (XEP-0045 §7.5).
func (r *Room) Whisper(nick, body, member string) error {
	id := "whispered-" + strconv.FormatInt(r.messages.Add(1), 10)
	st := element.New("", "message", "type", "chat", "from", r.JID+"/"+nick, "to", member, "id", id)
	return r.send(st.Add(element.New("", "body").Add(body), element.New(nsRoomUser, "x")))
}

// Announce sends a text of the room itself to a client.
func (r *Room) Announce(body, client string) error {
	st := element.New("", "message", "type", "groupchat", "from", r.JID, "to", client)
	return r.send(st.Add(element.New("", "body").Add(body)))
}

// Invite forwards an invitation without text (XEP-0045 §7.8.2).
func (r *Room) Invite(from, to string) error {
	invite := element.New(nsRoomUser, "invite", "from", from)
	st := element.New("", "message", "from", r.JID, "to", to)
	return r.send(st.Add(element.New(nsRoomUser, "x").Add(invite)))
}

func (r *Room) send(st *element.Element) error {
	_, err := r.conn.Write(st.Append(nil))
	return err
}

// Close closes the room's connection.
func (r *Room) Close() { r.conn.Close() }
