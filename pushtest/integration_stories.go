package pushtest

import (
	"fmt"
	"html"
	"time"
)

// This file contains the scenarios of Integration.

// storyReplies tests that replies reach the Publisher. If they do not, it stops
// all tests, because the others would fail without a useful message.
func storyReplies(s *story) {
	s.connectAndEnable("juliet", "phone").Close()
	s.server.Route(s.message("juliet", body))
	first := s.awaitPushes(1, maxWait)
	s.server.Route(s.message("juliet", body))
	if !s.awaitPushes(2, secondPublishTime) && first {
		s.Fatalf("%s: the push service accepted the first publish, but there is no second one. "+
			"Check that the server passes IQ results and errors addressed to its domain to Router.HandleReply.", s.name)
	}
	s.takePushes()
}

// secondPublishTime limits the time between two publishes. It is shorter than
// the time for which an Engine waits for a reply. So a second publish within
// this time shows that the Engine has received the reply to the first.
const secondPublishTime = 15 * time.Second

// storySameID tests that two messages with the same attribute "id" cause two
// notifications. The sending clients choose this ID, so it is not unique.
func storySameID(s *story) {
	s.connectAndEnable("juliet", "phone").Close()
	node := s.node("juliet", "phone")
	for _, from := range []string{"romeo@example.net/orchard", "mercutio@example.net/street"} {
		s.server.Route(fmt.Appendf(
			nil, `<message type="chat" from="%s" to="%s@%s" id="1">%s</message>`, from,
			s.account("juliet"), Host, body,
		))
		s.wantPushes("a message of "+from, node+"!")
	}
}

func storySleep(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	node := s.node("juliet", "phone")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message to a connected phone")
	s.alive(phone).Cut()
	s.wantPushes("the connection is lost, with everything acknowledged")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message to a phone that sleeps", node+"!")
	s.server.Route(s.message("juliet", chatState))
	s.wantPushes("a chat state to a phone that sleeps")
	s.server.Resume(phone)
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after the resumption")
	s.alive(phone).Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after the second cut", node+"!")
	phone.Close()
	s.wantPushes("the session runs out of time")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message to a phone without a session", node+"!")
	phone = s.connect("juliet", "phone")
	s.enable(phone, "juliet", "phone")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after the new login")
	s.alive(phone).Close()
}

// raiseArchived says how to notify a device without a session, while another
// device has one.
const raiseArchived = " (raise ArchiveAdded for the message, and SessionClose when a session ends)"

func storyResumed(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	node := s.node("juliet", "phone")
	phone.Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message to a phone that sleeps", node+"!")
	s.server.Resume(phone)
	// A phone that is connected again is not notified, even if another device
	// of the account has no session.
	tablet := s.connectAndEnable("juliet", "tablet")
	tablet.Close()
	s.server.Route(s.message("juliet", body))
	s.wantPushes(
		"a message to a phone that is back, and a tablet that is not"+raiseArchived,
		s.ifArchived(s.node("juliet", "tablet")+"!"),
	)
	s.alive(phone).Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes(
		"a message to a phone that sleeps and a tablet that is gone"+raiseArchived,
		node+"!", s.ifArchived(s.node("juliet", "tablet")+"!"),
	)
	s.server.Resume(phone)
	s.wantPushes("the resumption that brings the message")
	s.alive(phone).Close()
}

func storyStalled(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	staller, ok := s.staller(phone)
	if !ok {
		s.Log("devices cannot stall, skipped: ", s.name)
		phone.Close()
		return
	}
	node := s.node("juliet", "phone")
	staller.Stall()
	s.server.Route(s.message("juliet", body))
	phone.Cut()
	s.wantPushes("the connection is lost with a message on the way (list it in HibernationStart)", node+"!")
	s.server.Resume(phone)
	phone.Cut()
	s.wantPushes("the connection is lost after the message was delivered")
	phone.Close()
	s.wantPushes("the session is over")
}

// storyStalledClose tests a session that ends with an unacknowledged message.
// The server does not store the message offline, because the laptop has it.
func storyStalledClose(s *story) {
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connect("juliet", "laptop")
	if staller, ok := s.staller(phone); ok {
		staller.Stall()
		s.server.Route(s.message("juliet", body))
		phone.Close()
		s.wantPushes("the session ends with a message on the way (raise AckDelayed before SessionClose)",
			s.node("juliet", "phone")+"!")
	} else {
		s.Log("devices cannot stall, skipped: ", s.name)
		phone.Close()
	}
	laptop.Close()
}

// storyReceived tests a message that the server may store offline when the
// tablet's session ends, although the phone has received it.
func storyReceived(s *story) {
	phone, tablet := s.connectAndEnable("juliet", "phone"), s.connectAndEnable("juliet", "tablet")
	tablet.Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message to a connected phone and a tablet that sleeps (queue it for the tablet too, and raise StanzaQueued)",
		s.ifKept(s.node("juliet", "tablet")+"!"))
	s.alive(phone).Close()
	tablet.Close()
	s.wantPushes("both sessions end (raise no Offline for a message that a client has acknowledged)")
}

func storyOnce(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	node := s.node("juliet", "phone")
	phone.Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message, archived and queued", node+"!")
	phone.Close()
	s.wantPushes("the queued message goes to offline storage")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message, archived and stored offline", node+"!")
}

func storyTwoDevices(s *story) {
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connectAndEnable("juliet", "laptop")
	phoneNode, laptopNode := s.node("juliet", "phone"), s.node("juliet", "laptop")
	nurse := s.connectAndEnable("nurse", "phone")
	nurse.Close()
	phone.Close()
	s.server.Route(s.message("juliet", body))
	s.wantPushes(
		"a message to a laptop that is connected, and a phone that is not"+raiseArchived,
		s.ifArchived(phoneNode+"!"),
	)
	s.alive(laptop).Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message while the laptop sleeps", s.ifArchived(phoneNode+"!"), laptopNode+"!")
	s.server.Resume(laptop)
	s.alive(laptop).Close()
	s.server.Route(s.message("nurse", body))
	s.wantPushes("a message to another account", s.node("nurse", "phone")+"!")
}

// ifArchived returns node for wantPushes. If the server has no archive, it adds
// a question mark: such a server need not notify a device without a session if
// another device has a session and may receive the message.
func (s *story) ifArchived(node string) string {
	if s.hasArchive {
		return node
	}
	return node + "?"
}

// ifKept is like ifArchived, for a device whose connection was cut. A server
// with stream management keeps the messages for it even without an archive.
func (s *story) ifKept(node string) string {
	if s.canResume {
		return node
	}
	return s.ifArchived(node)
}

// storyAsleep tests messages to a hibernated session while another device is
// connected. Some servers route messages only to connected sessions.
func storyAsleep(s *story) {
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connect("juliet", "laptop")
	phone.Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes(
		"a message to a laptop that is connected, and a phone that sleeps (queue it for the phone too, and raise StanzaQueued)",
		s.ifKept(s.node("juliet", "phone")+"!"),
	)
	s.server.Resume(phone)
	s.wantPushes("the phone resumes its session")
	s.alive(phone).Close()
	laptop.Close()
}

func storyRoom(s *story) {
	rooms, ok := s.server.(RoomServer)
	if !ok {
		s.Log("the server does not implement RoomServer, skipped: ", s.name)
		return
	}
	say := func(joined ...Device) {
		rooms.Say(
			s.account("juliet"), joined,
			fmt.Appendf(nil, `<message type="groupchat" id="%s">%s</message>`, s.id(), body),
		)
	}
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connectAndEnable("juliet", "laptop")
	phoneNode, laptopNode := s.node("juliet", "phone"), s.node("juliet", "laptop")
	say(phone, laptop)
	s.wantPushes("a room's message while both devices are in it (raise one RoomMessage, with the IDs of both sessions in Joined)")
	s.alive(phone).Cut()
	say(phone, laptop)
	s.wantPushes("a room's message while the phone, which is in it, sleeps", phoneNode+"!")
	say(laptop)
	s.wantPushes("a room's message while the phone, which is not in it, sleeps (raise RoomMessage for each member)", phoneNode+"!")
	phone.Close()
	say(laptop)
	s.wantPushes("a room's message while the phone has no session", phoneNode+"!")
	say()
	s.wantPushes("a room's message while no device is in it", phoneNode+"!", laptopNode+"!")
	s.alive(laptop).Close()
}

// remoteRoom is a room of another server in which Juliet's phone and laptop
// have different nicknames.
type remoteRoom struct {
	*story
	phone, laptop occupant
}

// occupant is a device and its full JID, escaped for an attribute.
type occupant struct {
	Device
	jid string
}

func (s *story) occupant(d Device, resource string) occupant {
	if named, ok := d.(interface{ JID() string }); ok {
		return occupant{d, html.EscapeString(named.JID())}
	}
	return occupant{d, s.account("juliet") + "@" + Host + "/" + resource}
}

const remoteRoomJID = "verona@rooms.example.net"

// joinRemoteRoom lets both devices join the room. It returns nil if the server
// cannot be tested with it.
func joinRemoteRoom(s *story) *remoteRoom {
	if _, ok := s.server.(RemoteRooms); !ok && !s.usesPushhost() || !s.canResume ||
		s.client != nil && s.client.cfg.Route == nil {
		s.Log("the server is Unresumable, or lacks RemoteRooms or ClientConfig.Route, skipped: ", s.name)
		return nil
	}
	r := &remoteRoom{
		s, s.occupant(s.connectAndEnable("juliet", "phone"), "phone"), s.occupant(s.connect("juliet", "laptop"), "laptop"),
	}
	r.presence(r.phone, "capulet", "")
	r.presence(r.laptop, "juliet", "")
	return r
}

// presence lets a device join or leave the room (XEP-0045 §7.2, §7.14). The
// argument typ is the attribute type, or empty.
func (r *remoteRoom) presence(d occupant, nick, typ string) {
	d.Send(fmt.Appendf(nil, `<presence to="%s/%s"%s/>`, remoteRoomJID, nick, typ))
	r.server.Route(fmt.Appendf(nil, `<presence from="%s/%s" to="%s"%s>`+
		`<x xmlns="http://jabber.org/protocol/muc#user"><item affiliation="member"/><status code="110"/></x></presence>`,
		remoteRoomJID, nick, d.jid, typ))
}

// say lets the room send an occupant's message to the given devices.
func (r *remoteRoom) say(nick string, devices ...occupant) {
	id := r.id()
	for _, d := range devices {
		r.server.Route(fmt.Appendf(nil, `<message type="groupchat" from="%s/%s" to="%s" id="%s">%s`+
			`<stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="room-%[4]s"/></message>`,
			remoteRoomJID, nick, d.jid, id, body))
	}
}

const allNicks = " (keep the nickname of each session, from its presence with status 110, and give all of them to the Engine)"

func storyNicknames(s *story) {
	r := joinRemoteRoom(s)
	if r == nil {
		return
	}
	r.phone.Cut()
	r.say("juliet", r.phone, r.laptop)
	s.wantPushes("a message under the laptop's nickname" + allNicks)
	r.say("capulet", r.phone, r.laptop)
	s.wantPushes("a message under the phone's nickname" + allNicks)
	r.say("romeo", r.phone, r.laptop)
	s.wantPushes("a message of another occupant", s.node("juliet", "phone")+"!")
	r.phone.Close()
	r.laptop.Close()
}

func storyLeave(s *story) {
	r := joinRemoteRoom(s)
	if r == nil {
		return
	}
	r.presence(r.laptop, "juliet", ` type="unavailable"`)
	r.phone.Cut()
	r.say("capulet", r.phone)
	s.wantPushes("a message under the nickname of the phone, which has stayed" + allNicks)
	r.say("juliet", r.phone)
	s.wantPushes("another occupant has taken the laptop's nickname (forget a nickname when its client leaves)",
		s.node("juliet", "phone")+"!")
	r.phone.Close()
	r.laptop.Close()
}

func storyOwn(s *story) {
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connectAndEnable("juliet", "laptop")
	nurse := s.connectAndEnable("nurse", "phone")
	phone.Close()
	nurse.Close()
	laptop.Send(fmt.Appendf(
		nil, `<message type="chat" to="romeo@example.net" id="%s">%s</message>`, s.id(), body,
	))
	s.wantPushes("the laptop sends a message")
	before := s.calls()
	laptop.Send(fmt.Appendf(
		nil, `<message type="chat" to="%s@%s" id="%s">%s</message>`, s.account("nurse"), Host,
		s.id(), body,
	))
	s.wantPushes("the laptop sends a message to another account here", s.node("nurse", "phone")+"!")
	s.alive(laptop).Close()
	s.mu.Lock()
	sentAway := s.sentAway // otherwise the server may have refused the first message
	s.mu.Unlock()
	if n := s.calls(); n.Open > 0 && (n.Message == before.Message || sentAway && before.Message == 0) {
		s.Errorf("%s: Host.Message was not called for the sender's account; call it for each message "+
			"that an account sends, or phones ring for chats that the user has answered", s.name)
	}
}

func storyCall(s *story) {
	phone, laptop := s.connectAndEnable("juliet", "phone"), s.connect("juliet", "laptop")
	phone.Close()
	laptopNode := ""
	// A device that acknowledges the call at once need not be notified.
	if staller, ok := s.staller(laptop); ok {
		s.enable(laptop, "juliet", "laptop")
		staller.Stall()
		laptopNode = s.node("juliet", "laptop")
	}
	s.server.Route(s.message(
		"juliet",
		`<propose xmlns="urn:xmpp:jingle-message:0" id="a"/><store xmlns="urn:xmpp:hints"/>`,
	))
	s.wantPushes("a call", s.node("juliet", "phone")+"!", laptopNode+"!")
	s.server.Route(s.message(
		"juliet",
		`<retract xmlns="urn:xmpp:jingle-message:0" id="a"/><store xmlns="urn:xmpp:hints"/>`,
	))
	s.wantPushes("the caller gives up, so both devices stop ringing", s.node("juliet", "phone"), laptopNode)
	laptop.Close()
}

func storyDisable(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	laptop := s.connectAndEnable("juliet", "laptop")
	laptop.Close()
	phone.Send(fmt.Appendf(
		nil, `<iq type="set" id="%s"><disable xmlns="urn:xmpp:push:0" jid="%s" node="%s"/></iq>`,
		s.id(), Service, s.node("juliet", "phone"),
	))
	phone.Cut()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after the phone disabled push", s.ifArchived(s.node("juliet", "laptop")+"!"))
	s.server.Resume(phone)
	phone.Send(fmt.Appendf(
		nil, `<iq type="set" id="%s"><disable xmlns="urn:xmpp:push:0" jid="%s"/></iq>`, s.id(),
		Service,
	))
	phone.Close()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after push was disabled for all")
}

func storyGone(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	node := s.node("juliet", "phone")
	phone.Close()
	s.mu.Lock()
	s.failures[node] = errorPayload("cancel", "item-not-found", "")
	s.mu.Unlock()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message whose push is refused", node+"!")
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after that")
	s.mu.Lock()
	delete(s.failures, node)
	s.mu.Unlock()
	phone = s.connectAndEnable("juliet", "phone")
	phone.Close()
	s.server.Route(s.message("juliet", body))
	s.wantPushes("a message after push was enabled again (pass IQ errors to Router.HandleReply too)", node+"!")
}

func storyOptions(s *story) {
	phone := s.connectAndEnable("juliet", "phone")
	phone.Close()
	s.server.Route(s.message("juliet", body))
	if !s.awaitPushes(1, maxWait) {
		s.Errorf("%s: no push to %s", s.name, s.node("juliet", "phone"))
	}
	pushed := s.takePushes()
	for i := range pushed {
		iq := &pushed[i]
		if from, to, typ := iq.attr("from"), iq.attr("to"), iq.attr("type"); from != Host ||
			to != Service || typ != "set" {
			s.Errorf("%s: the IQ is %s from %s to %s", s.name, typ, from, to)
		}
		want := "{http://jabber.org/protocol/pubsub}publish-options\n" +
			"  {jabber:x:data}x type=\"submit\"\n" +
			"    {jabber:x:data}field type=\"hidden\" var=\"FORM_TYPE\"\n      {jabber:x:data}value \"http://jabber.org/protocol/pubsub#publish-options\"\n" +
			"    {jabber:x:data}field var=\"secret\"\n      {jabber:x:data}value \"s&<\"\n"
		if got := iq.find("publish-options").String(); got != want {
			s.Errorf("%s: sent\n%swant\n%s", s.name, got, want)
		}
	}
}
