package partition

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	parts "github.com/xmpp-push/push/internal/wire/message"
	"github.com/xmpp-push/push/wishes"
)

// This file writes a random story of users with rooms and muted chats, in two
// versions: as a single server reports it, and as the nodes of a cluster do.
// The nodes give Stanza.Info only to messages, and know only their own clients.

// sceneTime is the time between two scenes. It is longer than a takeover.
const sceneTime = 30 * time.Second

// A scene has at most one action of each user.
type scene struct {
	alone   []push.Event
	reports []nodeReport
	// stopped is the node that its operator restarts, or noNode.
	stopped int
}

const noNode = -1

// A planned stop has these times, from the beginning of its scene.
const (
	disconnectAt = time.Second
	closeAt      = 2 * time.Second
	downAt       = 8 * time.Second
	startAt      = 12 * time.Second
	restoreAt    = 15 * time.Second
)

// A nodeReport is an event that a node raises some time after the beginning of
// its scene.
type nodeReport struct {
	node  int
	after time.Duration
	event push.Event
}

// both adds an event that is the same in both versions.
func (sc *scene) both(node int, ev push.Event) {
	sc.alone = append(sc.alone, ev)
	sc.reports = append(sc.reports, nodeReport{node: node, event: ev})
}

// The clients of most users connect to the first clientNodes nodes, which never
// fail, and stop only as planned. So these users have no excuse for a needless
// alert.
const (
	clientNodes = 3
	cutNode     = 3 // is cut off in the scene cutScene
	cutScene    = 5
)

// A storyUser has a laptop that is always in the rooms, and a phone.
type storyUser struct {
	r          *rand.Rand
	account    string
	laptopNode int
	count      int // of the IDs that were used

	// The other fields describe the phone.

	session string // empty while it is logged out
	node    int
	asleep  bool
	inRooms bool
	// unacknowledged contains the copies that its session has lost, with the
	// Info of their messages.
	unacknowledged []push.Stanza
}

var storyKey = push.Key{Service: "push.example.net", Node: "phone"}

// newScenes returns a story.
func newScenes(seed uint64, users, length int) []scene {
	r := rand.New(rand.NewPCG(seed, 2))
	scenes := make([]scene, length)
	for j := range scenes {
		scenes[j].stopped = noNode
		if j > 2*cutScene && j%6 == 0 {
			scenes[j].stopped = r.IntN(clientNodes)
		}
	}
	for i := range users {
		u := &storyUser{r: r, account: userOf(i), laptopNode: r.IntN(clientNodes)}
		u.logIn(&scenes[0], r.IntN(clientNodes))
		scenes[1].both(u.laptopNode, u.laptop())
		for j := 2; j < length; j++ {
			u.act(&scenes[j])
		}
	}
	(&storyUser{r: r, account: userOf(users)}).leaveBusySession(scenes)
	return scenes
}

// leaveBusySession lets the phone leave a session with "do not disturb" on a
// node that is cut off. After that node is back, a message must ring.
func (u *storyUser) leaveBusySession(scenes []scene) {
	u.logIn(&scenes[0], cutNode)
	scenes[1].both(cutNode, push.SessionPresence{Session: u.id(), DoNotDisturb: true})
	u.sleep(&scenes[2], 0)
	u.logIn(&scenes[cutScene+1], 0)
	u.logOut(&scenes[cutScene+2])
	u.receive(&scenes[cutScene+5], romeoOfStory, true)
}

func (u *storyUser) id() push.SessionID { return push.SessionID{Account: u.account, ID: u.session} }

func (u *storyUser) laptop() push.SessionRestored {
	id := push.SessionID{Account: u.account, ID: "laptop"}
	return push.SessionRestored{Session: id, JID: u.account + "/laptop", InRoom: push.FactYes}
}

func (u *storyUser) newID() string {
	u.count++
	return "id" + itoa(u.count)
}

// delay returns how long a node takes to report its part of a message.
func (u *storyUser) delay() time.Duration { return time.Duration(u.r.IntN(400)) * time.Millisecond }

func (u *storyUser) act(sc *scene) {
	switch r := u.r.IntN(100); {
	case sc.stopped != noNode:
		u.outliveStop(sc)
	case r < 30:
		u.receive(sc, storySenders[u.r.IntN(len(storySenders))], u.r.IntN(4) > 0)
	case r < 85:
		u.hearLine(sc)
	case u.session == "":
		u.logIn(sc, u.r.IntN(clientNodes))
	case r < 88:
		u.logOut(sc)
	case u.asleep:
		u.asleep = false
		sc.both(u.node, push.HibernationEnd{Session: u.id()})
	case r < 94:
		u.sleep(sc, 0)
	}
}

// outliveStop continues the user's sessions after a planned stop of their node.
// A message can be in flight, or arrive while the node is down. The single
// server only sees the phone fall asleep.
func (u *storyUser) outliveStop(sc *scene) {
	if u.laptopNode == sc.stopped {
		sc.reports = append(sc.reports, nodeReport{u.laptopNode, restoreAt, u.laptop()})
	}
	if u.session == "" || u.node != sc.stopped {
		return
	}
	report := func(after time.Duration) push.Stanza {
		ev := u.newMessage(romeoOfStory, true)
		sc.alone = append(sc.alone, ev)
		sc.reports = append(sc.reports, nodeReport{(u.node + 1) % clientNodes, after, ev})
		return ev.Stanza
	}
	fate := u.r.IntN(4)
	if len(u.unacknowledged) > 0 { // they can alert, and a scene has one cause
		fate = 0
	}
	if !u.asleep {
		if fate == 0 {
			u.unacknowledged = append(u.unacknowledged, report(0))
		}
		u.sleep(sc, disconnectAt)
	}
	sc.reports = append(sc.reports, nodeReport{u.node, restoreAt, push.SessionRestored{
		Session: u.id(), JID: u.account + "/phone", Hibernated: true,
		Bound: storyKey, IsBound: true, InRoom: push.FactOf(u.inRooms),
	}})
	if fate == 1 {
		u.deliver(sc, report(downAt), restoreAt)
	}
}

func (u *storyUser) logIn(sc *scene, node int) {
	u.session = u.newID()
	u.node = node
	u.asleep = false
	u.inRooms = u.r.IntN(4) > 0
	sc.both(node, push.SessionOpen{Session: u.id(), JID: u.account + "/phone"})
	sc.both(node, push.PushEnable{Session: u.id(), Key: storyKey})
}

func (u *storyUser) logOut(sc *scene) {
	sc.both(u.node, push.SessionClose{Session: u.id()})
	u.session = ""
	u.unacknowledged = nil
}

func (u *storyUser) sleep(sc *scene, after time.Duration) {
	ev := push.HibernationStart{Session: u.id(), InRoom: push.FactOf(u.inRooms)}
	ev.Stanzas = u.unacknowledged
	sc.alone = append(sc.alone, ev)
	ev.Stanzas = nil
	for _, st := range u.unacknowledged {
		ev.Stanzas = append(ev.Stanzas, asCopy(st))
	}
	sc.reports = append(sc.reports, nodeReport{u.node, after, ev})
	u.asleep = true
	u.unacknowledged = nil
}

// asCopy returns a message as the node of a session knows it.
func asCopy(st push.Stanza) push.Stanza {
	st.Info = nil
	if st.Type == push.MessageGroupchat {
		st.Info = &push.ChatInfo{Nick: "juliet"}
	} else if !st.Archived {
		st.ID += "-copy"
	}
	return st
}

// deliver gives the phone's session a copy. A connected phone can lose it.
func (u *storyUser) deliver(sc *scene, st push.Stanza, after time.Duration) {
	if u.asleep {
		sc.alone = append(sc.alone, push.StanzaQueued{Session: u.id(), Stanza: st})
		ev := push.StanzaQueued{Session: u.id(), Stanza: asCopy(st)}
		sc.reports = append(sc.reports, nodeReport{u.node, after + u.delay(), ev})
	} else if canSilence(st.Info) && u.r.IntN(2) == 0 {
		u.unacknowledged = append(u.unacknowledged, st)
	}
}

// receive adds a direct message.
func (u *storyUser) receive(sc *scene, sender string, isArchived bool) {
	ev := u.newMessage(sender, isArchived)
	sc.alone = append(sc.alone, ev)
	sc.reports = append(sc.reports, nodeReport{u.r.IntN(clientNodes), u.delay(), ev})
	if u.session != "" {
		u.deliver(sc, ev.Stanza, 0)
	}
}

func (u *storyUser) newMessage(sender string, isArchived bool) push.ArchiveAdded {
	id := u.newID()
	st := push.Stanza{
		ID: id, MessageID: id, From: sender + "/orchard", To: u.account, Body: "Hi",
		Type: push.MessageChat, Class: push.ClassImportant, Content: push.ContentText,
		Archived: isArchived, Info: storyChats[sender],
	}
	if !isArchived {
		st.ID = parts.ChosenIDPrefix + id
	}
	return push.ArchiveAdded{Account: u.account, Stanza: st, NotArchived: !isArchived}
}

const (
	romeoOfStory = "romeo@example.net"
	privateGroup = "group@rooms.example.net"
)

var (
	storySenders = []string{romeoOfStory, "nurse@example.net", "tybalt@example.net"}
	storyRooms   = []string{privateGroup, "channel@rooms.example.net", "muted@rooms.example.net"}
)

// storyChats contains what the server knows about the senders and rooms.
var storyChats = map[string]*push.ChatInfo{
	storySenders[1]: {Contact: push.FactYes},
	storySenders[2]: setting(wishes.NotifyNever),
	privateGroup:    {Public: push.FactNo},
	storyRooms[1]:   {Public: push.FactYes},
	storyRooms[2]:   setting(wishes.NotifyNever),
}

// hearLine adds a room's line, which the user may have written on her laptop.
func (u *storyUser) hearLine(sc *scene) {
	room := storyRooms[u.r.IntN(len(storyRooms))]
	author := []string{"juliet", "romeo", "romeo"}[u.r.IntN(3)]
	id := u.newID()
	st := push.Stanza{
		ID: id, MessageID: id, From: room + "/" + author,
		Body: []string{"Hi", "Hi, juliet"}[u.r.IntN(2)],
		Type: push.MessageGroupchat, Class: push.ClassImportant, Content: push.ContentText,
	}
	phoneIsIn := u.session != "" && u.inRooms
	// line returns the copy to an address, as a node with some clients knows it.
	line := func(to string, hasNode func(int) bool) push.RoomMessage {
		ev := push.RoomMessage{Account: u.account, Stanza: st}
		ev.Stanza.To = to
		ev.Stanza.Info = new(*storyChats[room])
		if hasNode(u.laptopNode) {
			ev.Joined = append(ev.Joined, "laptop")
		}
		if phoneIsIn && hasNode(u.node) {
			ev.Joined = append(ev.Joined, u.session)
		}
		if ev.Joined != nil {
			ev.Stanza.Info.Nick = "juliet"
		}
		return ev
	}
	anyNode := func(int) bool { return true }
	var reported []int
	report := func(to string, node int) {
		if to == u.account || !slices.Contains(reported, node) {
			ev := line(to, func(n int) bool { return n == node })
			sc.reports = append(sc.reports, nodeReport{node, u.delay(), ev})
			reported = append(reported, node)
		}
	}
	sc.alone = append(sc.alone, line(u.account+"/laptop", anyNode))
	report(u.account+"/laptop", u.laptopNode)
	if phoneIsIn {
		report(u.account+"/phone", u.node)
	}
	if u.r.IntN(2) == 0 { // the room is the server's own, and she is a member
		sc.alone = append(sc.alone, line(u.account, anyNode))
		report(u.account, u.r.IntN(clientNodes))
	}
	if phoneIsIn {
		u.deliver(sc, line(u.account+"/phone", anyNode).Stanza, 0)
	}
}
