package pushhost_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file plays random days on random servers, and judges their
// notifications.

// TestModel plays random days on random servers that follow docs/hosts.md. The
// oracle judges the notifications, and Strict must report nothing.
func TestModel(t *testing.T) {
	seeds := uint64(300)
	if testenv.Full {
		seeds = 20_000
	} else if testing.Short() {
		seeds = 100
	}
	list := []uint64{1060, 4093, 7443, 28209, 28927} // these have found faults
	for seed := range seeds {
		list = append(list, seed)
	}
	for _, seed := range list {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newModel(t, seed).play() })
		})
	}
}

// habits contains what the pages leave to a server.
type habits struct {
	archive, streamManagement bool
	alwaysOffline             bool // calls Offline for archived messages too
	requestsAll               bool // sends <r/> after all stanzas
	passesRequests            bool // passes <r/> to ToClient
	resends                   bool // calls ToClient again after a resumption
	saysHow                   bool // sets Host.Resending
	redelivers                bool // gives the queue of an ended session to the others
	holdsBack                 bool // delays a room's messages for inactive clients
	floods                    bool // once gets more stanzas than the package's lists take
	vetoes                    bool // has the hook Veto
	form                      form
	hook, cluster, strict     bool
	messageLast               int // of 2 messages, so many are delivered before Message
	keep                      push.KeepMode
}

// form says how a server passes its elements.
type form int

const (
	asText form = iota
	asTokens
	asResultOfRead // a Parsed that returns the result of pushhost.Read
	asOwnStanza    // a Parsed without an ID and a text
)

// readByPackage is a Parsed that adds nothing to pushhost.Read.
type readByPackage struct{ pushhost.XML }

func (e readByPackage) Stanza(account string) push.Stanza { return pushhost.Read(account, e.XML) }

// model is a server with one account, together with its clients.
type model struct {
	*testing.T
	*rand.Rand
	habits
	oracle
	host     *pushhost.Host
	db       *push.MemoryStore
	process  *process
	clients  []*client
	offline  []outgoing
	archived []archivedMessage // oldest first
	ids      int
	// The Store, the hook or the cluster fails while down is set.
	down    atomic.Bool
	outages sync.WaitGroup
}

// outgoing is a stanza for a client. Its message is nil unless it should alert.
type outgoing struct {
	xml []byte
	*message
}

// archivedMessage is a message in the archive of the account or the room.
type archivedMessage struct {
	outgoing
	by, id string
}

// alerts reports whether st should alert the user.
func (st outgoing) alerts() bool { return st.message != nil }

// isResult reports whether st is the result of an archive query.
func (st outgoing) isResult() bool { return bytes.Contains(st.xml, []byte("urn:xmpp:mam:2")) }

// client is a device, and the server's side of its session.
type client struct {
	name    string
	session *pushhost.Session // nil if it is logged out
	state   []byte
	queue   []outgoing
	held    []outgoing // see habits.holdsBack
	acked   uint32
	// frozen is set while its connection is dead, and cut when the server has
	// noticed that.
	frozen, cut       bool
	available, inRoom bool
	inactive          bool
	requested         bool // it has not answered an <r/>
}

// process is what one process sees of the database, the push service and the
// hooks. A process that was killed has no effect on them.
type process struct {
	m      *model
	killed atomic.Bool
}

// store returns the process's view of the database.
func (p *process) store() push.Store {
	store := &double.Store{Store: p.m.db}
	if !p.m.cluster {
		store.Before = double.Failing(&p.m.down, "List")
	}
	store.OnKeep = func(ctx context.Context, account string, state []byte) error {
		if p.killed.Load() {
			return nil
		}
		return p.m.db.Keep(ctx, account, state)
	}
	return store.Full()
}

func (p *process) Publish(_ context.Context, n *push.Notification) error {
	if !p.killed.Load() && n.Class > push.ClassPlain {
		p.m.rang(n.Node)
	}
	return nil
}

func (p *process) Chat(ctx context.Context, _, _ string) (push.ChatInfo, error) {
	if p.m.down.Load() {
		<-ctx.Done()
	}
	return push.ChatInfo{}, ctx.Err()
}

// spammer is the sender of floods. The server vetoes its messages.
const spammer = "spam@example.net/a"

func (*process) VetoStanza(_ *push.Registration, st push.Stanza) string {
	if st.From == spammer {
		return "spam"
	}
	return ""
}

func (*process) VetoPublish(context.Context, *push.Notification) string { return "" }

// node is an Engine that accepts no events during an outage, as a cluster.
type node struct {
	engine *push.Engine
	down   *atomic.Bool
}

func (n node) Close(ctx context.Context) error { return n.engine.Close(ctx) }

func (n node) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	for n.down.Load() && ctx.Err() == nil {
		time.Sleep(time.Second)
	}
	if ctx.Err() != nil {
		return push.Decision{}, ctx.Err()
	}
	return n.engine.Handle(ctx, ev)
}

func newModel(t *testing.T, seed uint64) *model {
	m := &model{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), db: push.NewMemoryStore()}
	m.habits = habits{
		archive: m.oneIn(2), streamManagement: !m.oneIn(5), alwaysOffline: m.oneIn(2),
		requestsAll:    m.oneIn(2),
		passesRequests: !m.oneIn(3), resends: m.oneIn(2), saysHow: m.oneIn(2),
		redelivers: m.oneIn(2),
		hook:       m.oneIn(3), cluster: m.oneIn(5), strict: !m.oneIn(3), messageLast: m.IntN(3),
		keep:      []push.KeepMode{push.KeepLate, push.KeepNone, push.KeepAll, push.KeepAll}[m.IntN(4)],
		form:      []form{asText, asText, asTokens, asResultOfRead, asOwnStanza}[m.IntN(5)],
		holdsBack: m.oneIn(3), floods: m.oneIn(25),
	}
	m.vetoes = m.floods || m.oneIn(5)
	m.began = time.Now()
	m.note("%+v", m.habits)
	m.start()
	for _, name := range []string{"laptop", "phone", "tablet"} {
		c := &client{name: name}
		m.clients = append(m.clients, c)
		if m.logIn(c); name != "laptop" {
			m.send(c, outgoing{xml: c.session.FromClient(m.element(enable(name))).AppendXML(nil)})
		}
	}
	m.settle()
	return m
}

func (m *model) oneIn(n int) bool { return m.IntN(n) == 0 }

func (m *model) element(data []byte) pushhost.Element {
	switch m.form {
	case asTokens:
		return tokens(data)
	case asResultOfRead:
		return readByPackage{data}
	case asOwnStanza:
		return parsed{tokens: data}
	default:
		return pushhost.XML(data)
	}
}

func (m *model) start() {
	m.process = &process{m: m}
	cfg := push.Config{
		Host: "example.com", Store: m.process.store(), Publisher: m.process,
		Keep: m.keep, Strict: m.strict,
	}
	if m.hook {
		cfg.Chats = m.process
	}
	if m.vetoes {
		cfg.Veto = m.process
	}
	var err error
	m.host, _, err = pushhost.New(cfg, func(cfg push.Config) (pushhost.Engine, error) {
		engine, err := push.New(cfg)
		if m.cluster {
			return node{engine, &m.down}, err
		}
		return engine, err
	})
	require.NoError(m, err)
	if m.saysHow && m.resends {
		m.host.Resending = pushhost.ResendWithToClient
	} else if m.saysHow {
		m.host.Resending = pushhost.ResendWithoutToClient
	}
}

func (m *model) play() {
	defer func() {
		if m.Failed() {
			m.Log("\n" + strings.Join(m.story, "\n"))
		}
		m.outages.Wait()
		_ = m.host.Close(context.Background())
	}()
	for range 40 {
		c := m.clients[m.IntN(len(m.clients))]
		switch action := m.IntN(37); {
		case action < 8:
			m.chat()
		case action < 10:
			m.say()
		case action < 13:
			m.noise(c)
		case action == 13:
			m.reply(c)
		case action == 14 && m.oneIn(2):
			m.outage()
		case action == 15:
			m.restart()
		case action < 26:
			m.change(c)
		case action < 29:
			m.query(c)
		case action < 31:
			m.whisper()
		case action < 33:
			m.mark(c)
		case action == 33 && m.floods:
			m.flood()
		case action > 34:
			m.nap(c)
		}
		m.settle()
		m.sleep([]time.Duration{
			0, time.Second, 10 * time.Second, time.Minute, time.Minute, time.Hour,
		}[m.IntN(6)])
	}
	m.sleep(3 * time.Hour)
	for _, c := range m.clients {
		m.dropHeld(c)
	}
	require.NoError(m, m.host.Close(context.Background()))
	require.NoError(m, m.judge())
}

// sleep lets time pass. Without stream management, a write to a dead connection
// fails after some minutes.
func (m *model) sleep(d time.Duration) {
	if !m.streamManagement && d >= time.Minute {
		time.Sleep(min(d, 5*time.Minute))
		for _, c := range m.clients {
			if c.frozen && len(c.queue) > 0 {
				m.end(c)
			}
		}
	}
	time.Sleep(d)
	synctest.Wait()
}

// change changes the connection of a client.
func (m *model) change(c *client) {
	switch n := m.IntN(6); {
	case c.session == nil, (c.frozen || c.cut) && n == 0:
		m.logIn(c)
	case (c.frozen || c.cut) && n == 1:
		m.end(c)
	case c.cut, c.frozen && n == 2 && m.streamManagement:
		m.resume(c)
	case c.frozen && n == 3:
		m.note("%s thaws", c.name)
		c.frozen = false
	case !c.frozen && n < 2:
		c.session.FromClient(el(`</stream:stream>`))
		m.end(c)
	case !c.frozen && n < 4:
		m.note("%s freezes", c.name)
		c.frozen = true
	case m.streamManagement:
		m.cut(c)
	}
}

func (m *model) cut(c *client) {
	m.note("%s is cut", c.name)
	c.session.Disconnected()
	c.cut, c.state = true, c.session.State()
	m.release(c)
}

// nap wakes a sleeping app six times. It resumes its session, acknowledges a
// part of its queue or nothing, and is suspended. Then its connection ends, or
// the server restarts.
func (m *model) nap(c *client) {
	if !c.cut || m.isDisturbed() {
		return
	}
	repeats := 0
	for range 6 {
		m.sleep(time.Minute)
		m.resume(c)
		c.frozen = true
		if len(c.queue) > 1 && m.oneIn(4) {
			m.acknowledge(c, 1+m.IntN(len(c.queue)-1))
			repeats = 0
		}
		m.sleep([]time.Duration{time.Second, time.Minute}[m.IntN(2)])
		if m.oneIn(6) {
			m.restart()
			continue
		}
		m.cut(c)
		if repeats < 3 && slices.ContainsFunc(c.queue, outgoing.alerts) {
			m.mayRingAgain(c.name)
			repeats++
		}
	}
}

func (m *model) logIn(c *client) {
	old := *c
	*c = client{name: c.name, session: m.host.Open(pushhost.Client{JID: juliet + "/" + c.name})}
	c.available, c.inRoom = !m.oneIn(6), m.oneIn(2)
	c.inactive = m.holdsBack && m.oneIn(2)
	m.note("%s logs in: available %v, in the room %v, inactive %v",
		c.name, c.available, c.inRoom, c.inactive)
	m.loggedIn(c.name)
	if m.streamManagement {
		c.session.ToClient(m.element(el(`<enabled xmlns="urn:xmpp:sm:3"/>`)))
	}
	if c.available {
		c.session.FromClient(m.element(el(`<presence/>`)))
		for _, st := range m.offline {
			m.send(c, outgoing{delayed(st.xml), st.message})
		}
		m.offline = nil
	}
	if c.inRoom {
		m.send(c,
			outgoing{xml: el(
				`<presence from="%s/juliet"><x xmlns="http://jabber.org/protocol/muc#user">`+
					`<status code="110"/></x></presence>`, room)})
	}
	c.state = c.session.State()
	if old.session != nil {
		m.settle()
		old.session.Close()
		m.passOn(old.queue)
	}
}

func delayed(xml []byte) []byte {
	return bytes.Replace(xml, []byte(`</message>`),
		[]byte(`<delay xmlns="urn:xmpp:delay" from="example.com" stamp="2000-01-01T00:00:00Z"/>`+
			`</message>`), 1)
}

func (m *model) end(c *client) {
	m.note("%s's session ends", c.name)
	queue := c.queue
	m.dropHeld(c)
	c.session.Close()
	*c = client{name: c.name}
	m.ended(c.name)
	m.passOn(queue)
}

// passOn handles the queue of a session that has ended.
func (m *model) passOn(queue []outgoing) {
	for _, st := range queue {
		if st.message == nil || st.inRoom || st.private || st.isResult() || !m.streamManagement {
			continue
		}
		if !m.redelivers || !m.deliver(st) {
			m.store(st)
		}
	}
	m.settle()
}

func (m *model) store(st outgoing) {
	m.offline = append(m.offline, st)
	if !st.archived || m.alwaysOffline {
		m.note("%s is stored offline", st.name)
		m.host.Offline(juliet, m.element(st.xml))
		m.stored(st.message)
	}
}

func (m *model) resume(c *client) {
	m.note("%s resumes", c.name)
	c.frozen, c.cut = false, false
	c.session.Resumed(c.acked)
	c.state = c.session.State()
	for _, st := range c.queue {
		if m.resends {
			c.session.ToClient(m.element(delayed(st.xml)))
		}
	}
	m.request(c)
}

func (m *model) request(c *client) {
	if m.passesRequests && m.streamManagement && !c.cut {
		c.session.ToClient(m.element(el(`<r xmlns="urn:xmpp:sm:3"/>`)))
	}
	c.requested = true
}

// release sends the messages that the server has held back for a client.
func (m *model) release(c *client) {
	held := c.held
	c.held = nil
	for _, st := range held {
		m.send(c, st)
	}
}

// dropHeld is called when the client will never get these messages.
func (m *model) dropHeld(c *client) {
	for _, st := range c.held {
		m.neverSent(st.message, c.name)
	}
	c.held = nil
}

func (m *model) send(c *client, st outgoing) {
	if st.message != nil && !st.isResult() {
		m.release(c) // a message must not overtake others
	}
	c.session.ToClient(m.element(st.xml))
	c.queue = append(c.queue, st)
	prompt := !c.frozen && !c.cut
	if st.isResult() {
		m.fetched(st.message, c.name, m.streamManagement, prompt)
	} else if st.message != nil {
		m.queued(st.message, c.name, m.streamManagement, prompt)
	}
	if m.requestsAll || bytes.HasPrefix(st.xml, []byte("<message")) {
		m.request(c)
	}
}

// settle lets the connected clients answer what the server has sent.
func (m *model) settle() {
	time.Sleep(50 * time.Millisecond)
	for _, c := range m.clients {
		if c.frozen || c.cut || len(c.queue) == 0 {
			continue
		}
		if !m.streamManagement || slices.ContainsFunc(c.queue, func(st outgoing) bool {
			return bytes.HasPrefix(st.xml, []byte("<iq"))
		}) {
			c.session.FromClient(m.element(el(`<iq type="result"/>`)))
		}
		if !c.requested && m.streamManagement {
			continue
		}
		c.requested = false
		m.acknowledge(c, len(c.queue))
	}
	synctest.Wait()
}

// acknowledge lets a client receive the n oldest stanzas of its queue.
func (m *model) acknowledge(c *client, n int) {
	for _, st := range c.queue[:n] {
		if st.alerts() {
			m.received(st.message, c.name)
		}
	}
	c.acked += uint32(n)
	c.queue = c.queue[n:]
	if m.streamManagement {
		c.session.FromClient(m.element(ack(c.acked)))
	}
}

// deliver sends a message to the bare JID, and reports whether a session gets
// it.
func (m *model) deliver(st outgoing) (delivered bool) {
	for _, c := range m.clients {
		if st.inRoom && c.inRoom && c.inactive && !c.cut {
			c.held = append(c.held, st)
			m.heldBack(st.message, c.name)
		} else if st.inRoom && c.inRoom || !st.inRoom && c.available {
			m.send(c, st)
			delivered = true
		}
	}
	return delivered
}

// route reports and delivers a new message.
func (m *model) route(st outgoing, archiveID string) {
	m.note("%s arrives: %s", st.name, st.xml)
	m.arrived(st.message)
	last := m.IntN(2) < m.messageLast
	if !last {
		m.host.Message(juliet, archiveID, m.element(st.xml))
	}
	delivered := m.deliver(st)
	if last {
		m.host.Message(juliet, archiveID, m.element(st.xml))
	}
	if !delivered && !st.inRoom {
		m.store(st)
	}
}

func (m *model) nextID() string { m.ids++; return fmt.Sprint("m", m.ids) }

// chat routes a message of a person, of a doorbell that always sends the same,
// or of a script that sets no id.
func (m *model) chat() {
	id, archiveID := m.nextID(), ""
	if m.archive {
		archiveID = "a" + id
	}
	from := []string{"romeo", "doorbell", "script"}[m.IntN(3)]
	attr := map[string]string{"romeo": ` id="` + id + `"`, "doorbell": ` id="1"`}[from]
	xml := el(`<message type="chat" from="%s@example.net/a" to="%s"%s><body>Hi</body></message>`,
		from, juliet, attr)
	st := outgoing{xml: pushhost.AddStanzaID(xml, juliet, archiveID)}
	st.message = &message{name: id, chat: from, archived: m.archive}
	if m.archive {
		m.archived = append(m.archived, archivedMessage{st, juliet, archiveID})
	}
	m.route(st, archiveID)
}

// say routes a message of a room, which has an archive if the server has one.
func (m *model) say() {
	time.Sleep(2 * time.Second)
	id := m.nextID()
	xml := []byte(said("romeo", []string{"1", id}[m.IntN(2)], "Hi"))
	st := outgoing{xml, &message{name: id, chat: room, inRoom: true}}
	if m.archive {
		st.xml = pushhost.AddStanzaID(xml, room, id)
		m.archived = append(m.archived, archivedMessage{st, room, id})
	}
	m.route(st, "")
}

// whisper routes a private message of an occupant. The room sends a copy to
// each client that has joined it, and the archive gives each copy an ID.
func (m *model) whisper() {
	private := &message{name: m.nextID(), chat: "occupant", archived: m.archive, private: true}
	joined := slices.DeleteFunc(slices.Clone(m.clients), func(c *client) bool { return !c.inRoom })
	if len(joined) == 0 {
		return
	}
	m.note("%s is whispered", private.name)
	m.arrived(private)
	for _, i := range m.Perm(len(joined)) {
		c, archiveID := joined[i], ""
		if m.archive {
			archiveID = private.name + c.name
		}
		xml := pushhost.AddStanzaID(whispered(c.name, private.name), juliet, archiveID)
		last := m.IntN(2) < m.messageLast
		if last {
			m.send(c, outgoing{xml, private})
		}
		m.host.Message(juliet, archiveID, m.element(xml))
		if !last {
			m.send(c, outgoing{xml, private})
		}
	}
}

// query answers a client's query for the latest messages in the archives. Its
// connection may have died since it has asked.
func (m *model) query(c *client) {
	if c.session == nil || c.cut {
		return
	}
	for _, a := range m.archived[max(len(m.archived)-3, 0):] {
		m.note("%s fetches %s", c.name, a.name)
		m.send(c, outgoing{result(a.by, a.id, a.xml), a.message})
	}
}

// mark lets the user read a chat up to the latest archived message that the
// client has.
func (m *model) mark(c *client) {
	if c.session == nil || c.frozen || c.cut {
		return
	}
	for _, a := range slices.Backward(m.archived) {
		if !a.fates[c.name].arrived {
			continue
		}
		chat := a.chat
		if !a.inRoom {
			chat += "@example.net"
		}
		m.note("%s marks %s", c.name, a.name)
		c.session.FromClient(m.element(el(`<iq type="set" id="%s">`+
			`<pubsub xmlns="http://jabber.org/protocol/pubsub">`+
			`<publish node="urn:xmpp:mds:displayed:0"><item id="%s">`+
			`<displayed xmlns="urn:xmpp:mds:displayed:0">`+
			`<stanza-id xmlns="urn:xmpp:sid:0" id="%s"/></displayed></item></publish></pubsub>`+
			`</iq>`,
			m.nextID(), chat, a.id)))
		m.read(a.chat, a.message, c.name)
		return
	}
}

// flood routes so many messages that the lists of the package are full.
func (m *model) flood() {
	if !slices.ContainsFunc(m.clients, func(c *client) bool { return c.session != nil }) {
		return
	}
	m.note("a flood arrives")
	m.flooded(m.archive)
	for range 1030 {
		id, archiveID := m.nextID(), ""
		if m.archive {
			archiveID = "a" + id
		}
		xml := el(`<message type="chat" from="%s" to="%s" id="%s"><body>Buy</body></message>`,
			spammer, juliet, id)
		xml = pushhost.AddStanzaID(xml, juliet, archiveID)
		m.host.Message(juliet, archiveID, m.element(xml))
		for _, c := range m.clients {
			if c.available {
				m.send(c, outgoing{xml: xml})
			}
		}
	}
	m.flooded(m.archive) // the package may have slowed the server down
	m.floods = false
}

// noise sends a stanza that should alert nobody.
func (m *model) noise(c *client) {
	if c.session == nil {
		return
	}
	from := "nurse@example.net/a"
	if !m.saysHow && !m.resends { // see ResendUnknown
		from += m.nextID()
	}
	xml := []pushhost.XML{
		el(`<presence from="%s"/>`, from),
		el(`<iq type="get" from="%s" id="%s"><query xmlns="jabber:iq:version"/>`+
			`</iq>`, from, m.nextID()),
		el(`<message type="chat" from="%s" to="%s">`+
			`<composing xmlns="http://jabber.org/protocol/chatstates"/></message>`, from, juliet),
	}[m.IntN(3)]
	if bytes.HasPrefix(xml, []byte("<message")) {
		m.host.Message(juliet, "", m.element(xml))
	}
	m.note("%s gets %s", c.name, xml)
	m.send(c, outgoing{xml: xml})
}

// reply lets the user write to Romeo.
func (m *model) reply(c *client) {
	if c.session == nil || c.frozen || c.cut {
		return
	}
	m.note("%s replies", c.name)
	id, archiveID := m.nextID(), ""
	if m.archive {
		archiveID = "a" + id
	}
	xml := el(
		`<message xmlns="jabber:client" type="chat" from="%s/%s" `+
			`to="romeo@example.net" id="%s"><body>Ho</body></message>`,
		juliet, c.name, id)
	c.session.FromClient(m.element(xml))
	xml = pushhost.AddStanzaID(xml, juliet, archiveID)
	m.host.Message(juliet, archiveID, m.element(xml))
	m.read("romeo", nil, c.name)
	for _, o := range m.clients {
		if o != c && o.available {
			m.send(o, outgoing{xml: el(`<message from="%s"><sent xmlns="urn:xmpp:carbons:2">`+
				`<forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></sent></message>`,
				juliet, xml)})
		}
	}
}

func (m *model) outage() {
	if m.down.Swap(true) {
		return
	}
	d := []time.Duration{10 * time.Second, 3 * time.Minute, 2 * time.Hour}[m.IntN(3)]
	m.note("an outage of %v begins", d)
	m.disturbed(d, m.cluster)
	m.outages.Go(func() { time.Sleep(d); m.down.Store(false) })
}

// restart stops or kills the server, and continues its sessions in a new one.
func (m *model) restart() {
	if m.isDisturbed() {
		return
	}
	time.Sleep(3 * time.Second) // a kill loses and repeats the last seconds
	kill := m.keep == push.KeepAll && m.oneIn(2)
	m.note("restart: killed %v", kill)
	m.process.killed.Store(kill)
	for _, c := range m.clients {
		if c.session != nil && !m.streamManagement {
			m.end(c)
		}
		m.dropHeld(c)
	}
	require.NoError(m, m.host.Close(context.Background()))
	m.restarted(kill, m.archive)
	m.start()
	for _, c := range m.clients {
		if c.session == nil {
			continue
		}
		if !kill && !m.archive {
			c.state = c.session.State()
		}
		saved := pushhost.Client{
			JID: juliet + "/" + c.name, State: c.state, Acked: c.acked, Queue: []pushhost.Element{},
		}
		for _, st := range c.queue {
			saved.Queue = append(saved.Queue, m.element(st.xml))
		}
		c.session, c.cut = m.host.Open(saved), true
		c.state = c.session.State()
	}
}

// oracle judges the notifications of TestModel. It knows none of the rules, but
// only what a user wants:
//
//   - A message that a device can get is received by it, read elsewhere, or
//     notifies it in time.
//   - Each notification is for a message of its own that the device has not
//     received at once, and that the user has not read elsewhere.
//   - Only the end of a connection lets a message notify again, and at most
//     three times without progress; see model.nap.
type oracle struct {
	began    time.Time
	story    []string
	messages []*message
	outages  []span

	mu    sync.Mutex
	rings []ring
}

// inTime is the time within which a device must be notified: the 30 seconds for
// an acknowledgement, and the pause between two notifications.
const inTime = 35 * time.Second

// recovery is the time after an outage within which everything works again.
const recovery = 45 * time.Second

type ring struct {
	device string
	at     time.Duration
}

type span struct {
	from, to time.Duration
	// loses is set for an outage in which events fail. Its messages can notify
	// all devices.
	loses bool
}

// message is a message that should alert the user.
type message struct {
	name, chat       string
	archived, inRoom bool
	private          bool // it is a private message in the room
	at               time.Duration
	fates            map[string]*fate // by device
	// mayRepeat is set if a kill has lost which devices the message has
	// notified, or if a notified device has come back without acknowledging it.
	mayRepeat bool
	// displaced is set if a restart or a flood may have made the Engine forget
	// that the user has read the message.
	displaced bool
}

// fate is what has become of a message on one device.
type fate struct {
	// due is when the device must have been notified. It is zero if it need
	// not.
	due time.Duration
	// untilEnd is set if nobody can know before the session ends that the
	// message has not arrived.
	untilEnd bool
	// reasons contains the times at which the device had a reason to ring.
	reasons         []time.Duration
	queued, arrived bool
	// fetched is set if a query's result stands for the message in the queue.
	fetched bool
	// forgotten is set if a restart has lost that the message has arrived.
	forgotten bool
	// readAt is when the user has read the message on another device, or zero.
	readAt time.Duration
	// mayRingAtEnd is set if the end of the session is a reason to ring.
	mayRingAtEnd bool
	held         bool // the server has held the message back
}

func (o *oracle) now() time.Duration { return time.Since(o.began) }

func (o *oracle) note(format string, args ...any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.story = append(o.story, fmt.Sprintf("%v: ", o.now())+fmt.Sprintf(format, args...))
}

func (o *oracle) rang(device string) {
	o.note("%s RINGS", device)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.rings = append(o.rings, ring{device, o.now()})
}

// owe records that the device must be notified, unless it gets the message.
func (o *oracle) owe(f *fate) {
	f.reasons = append(f.reasons, o.now())
	if f.due == 0 && !f.arrived && f.readAt == 0 {
		f.due = o.now() + inTime
	}
}

// waive records that the device need not be notified, unless that is overdue.
func (o *oracle) waive(f *fate) {
	if f.untilEnd || o.extend(f.due) > o.now() {
		f.due, f.untilEnd = 0, false
	}
}

func (o *oracle) arrived(m *message) {
	m.at, m.fates = o.now(), map[string]*fate{"laptop": {}, "phone": {}, "tablet": {}}
	o.messages = append(o.messages, m)
	for _, f := range m.fates {
		if m.archived || m.inRoom { // each device can fetch it
			o.owe(f)
		}
	}
}

func (o *oracle) queued(m *message, device string, acknowledges, prompt bool) {
	f := m.fates[device]
	switch f.queued = true; {
	case !prompt:
		o.owe(f)
		f.untilEnd = !acknowledges && f.readAt == 0
	case m.at == o.now():
		f.reasons = nil
	}
}

// fetched records that the server sends a message as the result of a query. A
// device that still lacks the message gets new time to acknowledge it.
func (o *oracle) fetched(m *message, device string, acknowledges, prompt bool) {
	f := m.fates[device]
	if prompt || f.arrived || f.queued {
		return
	}
	f.fetched = true
	f.reasons = append(f.reasons, o.now())
	if f.due > o.now() || f.untilEnd {
		f.due = o.now() + inTime
		f.untilEnd = !acknowledges
	}
	f.mayRingAtEnd = !acknowledges
}

// heldBack records that the server does not send a message yet.
func (o *oracle) heldBack(m *message, device string) {
	*m.fates[device] = fate{held: true}
}

// neverSent records that the server gives up a message that it has held back.
func (o *oracle) neverSent(m *message, device string) {
	o.owe(m.fates[device])
}

// flooded records that the package's lists are full. A message that has to
// leave a list notifies early.
func (o *oracle) flooded(archive bool) {
	for _, m := range o.messages {
		m.displaced = true
		m.mayRepeat = m.mayRepeat || !archive // its ID can be lost
		for _, f := range m.fates {
			if !f.arrived {
				f.reasons = append(f.reasons, o.now())
			}
		}
	}
}

func (o *oracle) received(m *message, device string) {
	f := m.fates[device]
	o.waive(f)
	f.arrived = true
}

func (o *oracle) stored(m *message) {
	anywhere := false
	for _, f := range m.fates {
		anywhere = anywhere || f.arrived
	}
	for _, f := range m.fates {
		if !anywhere && m.at == o.now() {
			o.owe(f)
		} else if !f.arrived || f.forgotten || m.mayRepeat {
			f.reasons = append(f.reasons, o.now())
		}
	}
}

// read records that the user has read a chat on a device, up to the message
// last. If last is nil, the user has read the whole chat. The device itself may
// lack some of the messages, and can still be notified of them.
func (o *oracle) read(chat string, last *message, device string) {
	for _, m := range o.messages {
		for name, f := range m.fates {
			if m.chat != chat {
				continue
			}
			if name != device && f.readAt == 0 {
				f.readAt = o.now()
				f.mayRingAtEnd = f.mayRingAtEnd || f.untilEnd
			}
			// The reading device's pending notifications are dropped too.
			if name != device || o.now()-m.at >= 30*time.Second || f.queued || o.isDisturbed() {
				o.waive(f)
			}
		}
		if m == last {
			break
		}
	}
}

// mayRingAgain allows the device one more ring for its unacknowledged messages.
// That ring is matched with a message of its own, which no device needs.
func (o *oracle) mayRingAgain(device string) {
	m := &message{name: "a repetition"}
	o.arrived(m)
	for _, f := range m.fates {
		f.arrived = true
	}
	m.fates[device].reasons = []time.Duration{o.now()}
}

// loggedIn records that the device fetches what it has missed.
func (o *oracle) loggedIn(device string) {
	for _, m := range o.messages {
		// If it then misses another copy, it can be notified again.
		m.mayRepeat = m.mayRepeat || !m.fates[device].arrived && m.fates[device].reasons != nil
		o.waive(m.fates[device])
	}
}

func (o *oracle) ended(device string) {
	for _, m := range o.messages {
		if f := m.fates[device]; f.untilEnd {
			f.untilEnd, f.due = false, 0
			o.owe(f)
		} else if f.mayRingAtEnd && !f.arrived {
			f.reasons = append(f.reasons, o.now())
		}
	}
}

func (o *oracle) disturbed(d time.Duration, loses bool) {
	o.outages = append(o.outages, span{o.now(), o.now() + d + recovery, loses})
}

func (o *oracle) isDisturbed() bool { return o.extend(o.now()) > o.now() }

// extend returns t, or the end of the outages that it lies in.
func (o *oracle) extend(t time.Duration) time.Duration {
	for _, s := range o.outages {
		if s.from <= t && t < s.to {
			t = s.to
		}
	}
	return t
}

func (o *oracle) restarted(killed, archive bool) {
	for _, m := range o.messages {
		m.mayRepeat = m.mayRepeat || killed && !archive
		m.displaced = true
		for _, f := range m.fates {
			f.forgotten = f.arrived
			if f.readAt != 0 && !f.arrived { // the Engine stores no message that was read
				m.mayRepeat = true
				f.reasons = append(f.reasons, o.now())
			}
			if killed && (!f.queued || f.untilEnd ||
				f.reasons != nil && o.now()-slices.Max(f.reasons) < time.Second) {
				o.waive(f)
			}
			if f.queued && (m.mayRepeat || !f.arrived && o.isLost(m)) {
				f.reasons = append(f.reasons, o.now())
			}
		}
	}
}

// judge returns an error if a device was silent, or rang without a reason.
func (o *oracle) judge() error {
	for _, device := range []string{"phone", "tablet"} {
		rings := slices.DeleteFunc(slices.Clone(o.rings), func(r ring) bool {
			return r.device != device
		})
		for _, m := range o.messages {
			if f := m.fates[device]; f.due != 0 && !f.untilEnd &&
				!slices.ContainsFunc(rings, func(r ring) bool {
					return m.at <= r.at && r.at <= o.extend(f.due)
				}) {
				return fmt.Errorf("%s was not notified of %s by %v", device, m.name,
					o.extend(f.due))
			}
		}
		// Match the rings with messages, by augmenting paths.
		ringOf := make(map[*message]ring)
		var match func(ring, map[*message]bool) bool
		match = func(r ring, tried map[*message]bool) bool {
			for _, m := range o.messages {
				if tried[m] || !o.explains(m, r) {
					continue
				}
				tried[m] = true
				if other, taken := ringOf[m]; !taken || m.mayRepeat || match(other, tried) {
					ringOf[m] = r
					return true
				}
			}
			return false
		}
		for _, r := range rings {
			if !o.followsLoss(r) && !match(r, make(map[*message]bool)) {
				return fmt.Errorf("%s rang at %v without a reason, or twice", device, r.at)
			}
		}
	}
	return nil
}

// explains reports whether a ring can be for m.
func (o *oracle) explains(m *message, r ring) bool {
	if o.isKnownAsRead(m, r) {
		return false
	}
	// If the events of m were lost, it notifies when the queue is reported
	// again.
	f := m.fates[r.device]
	if o.isLost(m) && (f.queued || f.fetched) && f.reasons != nil && r.at >= m.at {
		return true
	}
	return slices.ContainsFunc(f.reasons, func(at time.Duration) bool {
		return at <= r.at && r.at <= o.extend(at+inTime)
	})
}

// isKnownAsRead reports whether the Engine must have known at the time of a
// ring that the user has read m on another device.
func (o *oracle) isKnownAsRead(m *message, r ring) bool {
	f := m.fates[r.device]
	if f.readAt == 0 || r.at <= f.readAt || m.displaced || !m.archived && !m.inRoom {
		return false
	}
	disturbed := slices.ContainsFunc(o.outages, func(s span) bool {
		return s.from <= r.at && m.at <= s.to
	})
	return !disturbed
}

// isLost reports whether an outage may have lost the events of m.
func (o *oracle) isLost(m *message) bool {
	return slices.ContainsFunc(o.outages, func(s span) bool {
		return s.loses && s.from-inTime <= m.at && m.at <= s.to
	})
}

// followsLoss reports whether r comes at the end of an outage that has lost
// events.
func (o *oracle) followsLoss(r ring) bool {
	return slices.ContainsFunc(o.outages, func(s span) bool {
		return s.loses && s.to-recovery <= r.at && r.at <= s.to
	})
}
