package duties

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
	"github.com/xmpp-push/push/wishes"
)

// This file contains a server that works like examples/embed, and can skip one
// of its duties.

const (
	room = "team@rooms." + pushtest.Host
	nsSM = "urn:xmpp:sm:3"
)

type server struct {
	skipped  duty
	host     *pushhost.Host
	devices  *push.MemoryStore // stands for the database
	toRemote func(stanza []byte)
	isSlow   atomic.Bool // set if the next publish is to be late
	isDeaf   atomic.Bool // set while the server drops the replies of push services

	mu        sync.Mutex // guards the fields below, and those of the sessions
	sessions  []*session
	archives  map[string][]*element.Element      // by account
	requests  map[string]*element.Element        // the pending subscription request, by account
	settings  map[[2]string][]wishes.ChatSetting // by account and chat
	lines     map[string][]*element.Element      // the room's history, by member
	passwords map[string]string                  // the changed ones, by account
	tokens    []token                            // those that clients may log in with
	isDown    bool                               // set if the server admits no clients
}

type session struct {
	id, jid  string
	client   string // the ID in <user-agent/>, or empty
	push     *pushhost.Session
	conn     *conn // nil while the session is disconnected
	expiry   *time.Timer
	received int
	acked    int
	queue    []*element.Element
	inRoom   bool

	firstState []byte // the State at the login, if the server stores only that
}

func (x *session) account() string { return addr.Bare(x.jid) }

// conn is a connection whose writes do not wait.
type conn struct {
	net.Conn
	out     chan string
	isAsked bool // set while the client owes a reply
}

// does reports whether the server fulfils a duty.
func (s *server) does(d duty) bool { return s.skipped != d }

func xmlOf(e *element.Element) pushhost.XML { return e.Append(nil) }

func parse(format string, args ...any) *element.Element {
	e, err := element.Parse(fmt.Appendf(nil, format, args...))
	if err != nil {
		panic(err)
	}
	return e
}

// serve serves a client until its connection ends.
func (s *server) serve(raw net.Conn) {
	c := &conn{Conn: raw, out: make(chan string, 1024)}
	defer close(c.out)
	go func() {
		defer raw.Close()
		for text := range c.out {
			fmt.Fprint(raw, text)
		}
	}()
	r := element.NewReader(raw)
	x := s.logIn(c, r)
	if x == nil {
		return
	}
	e, err := r.Next()
	for ; err == nil; e, err = r.Next() {
		s.handle(x, c, e, s.fromClient(x, e))
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case x.conn != c:
		if !s.does(ignoreOldConnection) {
			x.push.Disconnected()
		}
	case err == element.ErrClosed:
		c.out <- `</stream:stream>`
		s.end(x)
	default:
		s.disconnect(x)
	}
}

// find returns the session with a full JID or an ID, or nil.
func (s *server) find(key string) *session {
	for _, x := range s.sessions {
		if x.jid == key || x.id == key {
			return x
		}
	}
	return nil
}

func (x *session) acknowledge(e *element.Element) {
	h, _ := strconv.Atoi(e.Get("h"))
	x.queue = x.queue[h-x.acked:]
	x.acked = h
}

func (s *server) fromClient(x *session, e *element.Element) *push.Answer {
	duties := map[string]duty{"message": passMessages, "presence": passPresence, "a": passAcks}
	if d, ok := duties[e.Name.Local]; ok && !s.does(d) {
		return nil
	}
	return x.push.FromClient(xmlOf(e))
}

// handle handles an element from c. answer is the result of FromClient.
func (s *server) handle(x *session, c *conn, e *element.Element, answer *push.Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.isAsked = false
	c.SetReadDeadline(time.Time{})
	switch {
	case x.conn != c:
	case e.Is(nsSM, "a"):
		x.acknowledge(e)
	case answer != nil:
		if s.does(countRequests) {
			x.received++
		}
		s.send(x, parse("%s", answer.AppendXML(nil)))
	case e.Name.Local == "iq":
		x.received++
		s.handleIQ(x, e.Set("from", x.jid))
	case e.Name.Space == "":
		x.received++
		s.handleStanza(x, e.Set("from", x.jid))
	}
}

func (s *server) handleIQ(x *session, iq *element.Element) {
	switch space := iq.First().Name.Space; {
	case space == "http://jabber.org/protocol/disco#info":
		features := []string{"urn:xmpp:mam:2"}
		announce := announceForAccount
		if iq.Get("to") == pushtest.Host {
			announce = announceForDomain
		}
		if s.does(announce) {
			features = append(features, push.Offer{Presence: true}.Features()...)
		}
		query := element.New(space, "query")
		for _, feature := range features {
			query.Add(element.New(space, "feature", "var", feature))
		}
		s.send(x, element.Result(iq, query))
	case space == "urn:xmpp:mam:2":
		for _, m := range s.archives[x.account()] {
			result := element.New(space, "result", "id", m.Find("stanza-id").Get("id"))
			result.Add(element.New("urn:xmpp:forward:0", "forwarded").Add(m))
			s.enqueue(x, element.New("", "message", "from", x.account(), "to", x.jid).Add(result))
		}
		s.enqueue(x, element.Result(iq, element.New(space, "fin")))
		if s.does(requestAfterResults) {
			s.requestAck(x)
		}
	case iq.Find("publish").Get("node") == "urn:xmpp:bookmarks:1":
		chat := iq.Find("item").Get("id")
		if s.does(respectMutes) {
			s.settings[[2]string{x.account(), chat}], _ = wishes.ParseChatSettings(xmlOf(iq))
		} else {
			s.isSlow.Store(true)
		}
		if s.does(raiseChatChanged) {
			s.host.Raise(push.ChatChanged{Account: x.account(), Chat: chat})
		}
		s.send(x, element.Result(iq, iq.First()))
	case space == "jabber:iq:register":
		go s.changePassword(x, iq)
	default:
		s.send(x, element.Refusal(iq, "cancel", "service-unavailable"))
	}
}

// changePassword handles a request of XEP-0077 §3.3. s.mu must not be held.
func (s *server) changePassword(x *session, iq *element.Element) {
	if s.does(signOut) && s.does(checkPasswords) {
		s.host.SignOut(context.Background(), x.account())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.does(checkPasswords) {
		s.passwords[x.account()] = iq.Find("password").Text()
	}
	if s.does(deleteTokens) && s.does(checkPasswords) {
		isHers := func(t token) bool { return t.account == x.account() }
		s.tokens = slices.DeleteFunc(s.tokens, isHers)
	}
	s.enqueue(x, element.Result(iq))
	s.end(x) // Integration has no other session of the account
}

// handleStanza handles a client's message or presence.
func (s *server) handleStanza(x *session, e *element.Element) {
	if e.Get("to") == "" { // the client's own presence
		if request := s.requests[x.account()]; request != nil {
			s.send(x, request)
		}
		return
	}
	if e.Name.Local == "message" && s.does(reportSent) {
		id, stanza := s.archive(x.account(), e)
		s.host.Message(x.account(), id, xmlOf(stanza))
	}
	if addr.Domain(addr.Bare(e.Get("to"))) == pushtest.Host {
		s.deliver(e)
	} else {
		s.toRemote(xmlOf(e))
	}
}

// route handles a stanza of another server.
func (s *server) route(stanza []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deliver(parse("%s", stanza))
}

// deliver delivers a stanza to an account.
func (s *server) deliver(e *element.Element) {
	to := e.Get("to")
	account := addr.Bare(to)
	id := ""
	switch typ := e.Get("type"); {
	case typ == "subscribe":
		if s.requests[account] != nil {
			return
		}
		s.requests[account] = e
		if s.does(reportRequests) {
			s.host.Offline(account, xmlOf(e))
		}
	case e.Name.Local != "message":
	case typ == "" && !s.does(reportNormal):
	case e.Find("propose") != nil && !s.does(reportCalls):
	case typ == "groupchat" && !s.does(reportRemoteRooms):
	case typ == "groupchat" && !s.does(keepTo):
		s.host.Message(account, "", xmlOf(e.Copy().Set("to", account)))
	default:
		id, e = s.archive(account, e)
		s.host.Message(account, id, xmlOf(e))
	}
	for _, x := range s.sessions {
		if x.jid == to || x.account() == account && (id != "" || to == account) {
			s.send(x, e)
		}
	}
}

// archive archives a message if it deserves that. It returns the message's ID
// or "", and the message with that ID instead of forged ones. Each archive
// numbers its messages, so different accounts have the same IDs.
func (s *server) archive(account string, e *element.Element) (string, *element.Element) {
	st, _ := push.ParseStanza("", xmlOf(e))
	if st.NoContent || st.NoStore || st.Type == push.MessageGroupchat {
		if s.does(cleanUnarchived) {
			e = withID(e, account, "")
		}
		return "", e
	}
	id := strconv.Itoa(len(s.archives[account]) + 1)
	if s.does(addStanzaID) {
		e = withID(e, account, id)
	}
	s.archives[account] = append(s.archives[account], e)
	return id, e
}

func withID(e *element.Element, by, id string) *element.Element {
	return parse("%s", pushhost.AddStanzaID(xmlOf(e), by, id))
}

// Chat implements push.Chats.
func (s *server) Chat(_ context.Context, account, chat string) (push.ChatInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	info := push.ChatInfo{Settings: s.settings[[2]string{account, chat}]}
	if chat == room && s.lines[account] != nil && s.does(returnNickname) {
		info.Nick = "juliet"
	}
	return info, nil
}

// Say implements pushtest.RoomServer.
func (s *server) Say(name string, joined []pushtest.Device, message []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	account := name + "@" + pushtest.Host
	for _, x := range s.sessions {
		joins := slices.ContainsFunc(joined, func(d pushtest.Device) bool {
			return d.(interface{ JID() string }).JID() == x.jid
		})
		if x.account() == account && joins != x.inRoom {
			s.setInRoom(x, joins)
		}
	}

	line := parse("%s", message).Set("from", room+"/romeo")
	if s.does(addRoomID) {
		line = withID(line, room, rand.Text())
	}
	s.lines[account] = append(s.lines[account], line)
	if s.does(reportMemberCopy) {
		s.host.Message(account, "", xmlOf(line.Set("to", account)))
	}
	for _, x := range s.sessions {
		if x.account() == account && x.inRoom {
			own := line.Copy().Set("to", x.jid)
			s.host.Message(account, "", xmlOf(own))
			s.send(x, own)
		}
	}
}

func (s *server) setInRoom(x *session, inRoom bool) {
	x.inRoom = inRoom
	presence := parse(`<presence from="%s/juliet" to=%q>`+
		`<x xmlns="http://jabber.org/protocol/muc#user">`+
		`<item affiliation="member"/><status code="110"/></x></presence>`, room, x.jid)
	if !inRoom {
		presence.Set("type", "unavailable")
	}
	if s.does(sendStatus110) {
		s.send(x, presence)
	}
	if inRoom {
		s.sendHistory(x)
	}
}

func (s *server) sendHistory(x *session) {
	delay := element.New("urn:xmpp:delay", "delay", "stamp", time.Now().UTC().Format(time.RFC3339))
	if s.does(markHistoryFromRoom) {
		delay.Set("from", room)
	}
	for _, line := range s.lines[x.account()] {
		own := line.Copy().Set("to", x.jid)
		if s.does(markHistory) {
			own.Add(delay)
		}
		s.host.Message(x.account(), "", xmlOf(own))
		s.send(x, own)
	}
}

// send sends a stanza to a client, and requests an acknowledgement.
func (s *server) send(x *session, e *element.Element) {
	s.enqueue(x, e)
	if x.conn != nil && (e.Get("type") != "subscribe" || s.does(requestAfterRequest)) {
		s.requestAck(x)
	}
}

// enqueue adds a stanza to the queue, and writes it if the client is connected.
func (s *server) enqueue(x *session, e *element.Element) {
	isRare := e.Get("type") == "unsubscribed" || e.Find("pubsub") != nil
	switch {
	case x.conn == nil && !s.does(passWhileAsleep):
	case e.Name.Local == "presence" && !s.does(passPresenceToClient):
	case isRare && !s.does(passRareStanzas):
	default:
		x.push.ToClient(xmlOf(e))
	}
	x.queue = append(x.queue, e)
	if x.conn != nil {
		x.conn.out <- e.String()
	}
}

// write sends an element of stream management.
func (x *session) write(e *element.Element) {
	x.push.ToClient(xmlOf(e))
	x.conn.out <- e.String()
}

func (s *server) requestAck(x *session) {
	if !s.does(requestAcks) {
		return
	}
	if !x.conn.isAsked && s.does(closeSilent) {
		x.conn.SetReadDeadline(time.Now().Add(time.Minute))
	}
	x.conn.isAsked = true
	x.write(element.New(nsSM, "r"))
}

func (s *server) disconnect(x *session) {
	x.release()
	if s.does(callDisconnected) {
		x.push.Disconnected()
	}
	resumeTime := 72 * time.Hour
	if !s.does(keepThreeDays) {
		resumeTime = 10 * time.Minute
	}
	x.expiry = time.AfterFunc(resumeTime, func() { s.expire(x.id) })
}

// expire ends the session with a full JID or an ID.
func (s *server) expire(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.find(key)
	if x == nil {
		return
	}
	if s.does(closeAtExpiry) {
		x.push.Close()
	}
	s.remove(x)
}

func (s *server) end(x *session) {
	x.push.Close()
	s.remove(x)
}

func (s *server) remove(x *session) {
	x.release()
	s.sessions = slices.DeleteFunc(s.sessions, func(other *session) bool { return other == x })
}

// release gives up the session's connection or timer.
func (x *session) release() {
	if x.conn != nil {
		x.conn.SetReadDeadline(time.Now())
		x.conn = nil
	}
	if x.expiry != nil {
		x.expiry.Stop()
	}
}

// restart stops the Host, and continues the sessions on the one that start
// creates.
func (s *server) restart(start func()) {
	clients := s.storeSessions()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if !s.does(closeWithNewContext) {
		cancel()
	}
	s.isDeaf.Store(!s.does(routeRepliesAtStop))
	if s.does(closeHost) {
		s.host.Close(ctx)
	}
	s.isDeaf.Store(false)
	start()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.isDown = !s.does(keepAccounts)
	if !s.does(continueArchiveIDs) {
		clear(s.archives)
	}
	for x, c := range clients {
		x.push = nil
		if s.does(continueSessions) {
			x.push = s.host.Open(c)
		}
		if !s.does(passQueueOnce) {
			for _, e := range c.Queue {
				x.push.ToClient(e)
			}
		}
	}
}

// storeSessions disconnects the sessions, and returns what continues them.
func (s *server) storeSessions() map[*session]pushhost.Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.does(keepSessions) && len(s.sessions) > 0 {
		s.end(s.sessions[0])
	}
	clients := make(map[*session]pushhost.Client)
	for _, x := range s.sessions {
		wasConnected := x.conn != nil
		if wasConnected {
			s.disconnect(x)
		}
		c := pushhost.Client{JID: x.jid, Acked: uint32(x.acked)}
		queue := x.queue
		if !s.does(passStoredQueue) {
			queue = s.archives[x.account()]
		}
		for _, e := range queue {
			c.Queue = append(c.Queue, xmlOf(e))
		}
		if s.does(storeState) && (!wasConnected || s.does(storeOpenState)) {
			c.State = x.push.State()
		}
		if !s.does(storeLatestState) {
			c.State = x.firstState
		}
		clients[x] = c
	}
	return clients
}
