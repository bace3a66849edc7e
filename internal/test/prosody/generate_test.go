// Package prosody compares package push with Prosody's module mod_cloud_notify.
// The package generates random traces. Its tests replay each trace with both
// implementations, and check that they notify the same devices of the same
// stanzas.
package prosody

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"time"
)

// Options describes the content of a random trace. With the zero value, the
// trace has 1000 events, and contains nothing that Prosody does not support.
type Options struct {
	// Events is the minimum number of events. If zero, the default of 1000 is
	// used.
	Events int
	// Accounts is the number of accounts. If zero, the default of 4 is used.
	Accounts int
	// Gap is the mean time between two actions. If zero, the default of 300 ms
	// is used. If it is much shorter than a second, batches and retries
	// overlap.
	Gap time.Duration
	// Registrations is the maximum number of registrations of an account. If
	// zero, the default of 5 is used. If there are more, Prosody and this
	// library remove the oldest one.
	Registrations int

	// Clients adds a client ID to some session-open events.
	Clients bool
	// Services adds events in which a push service revokes a node, or an
	// account is deleted.
	Services bool
	// Held marks some queued stanzas as held back. Servers hold back
	// unimportant stanzas for inactive clients (XEP-0352).
	Held bool
}

const host = "example.com"

// line is a line of a trace.
type line struct {
	At        int64             `json:"at"`
	Type      string            `json:"type"`
	Session   string            `json:"session,omitempty"`
	JID       string            `json:"jid,omitempty"`
	Client    string            `json:"client,omitempty"`
	User      string            `json:"user,omitempty"`
	Service   string            `json:"service,omitempty"`
	Node      string            `json:"node,omitempty"`
	Options   map[string]string `json:"options,omitempty"`
	Queue     queue             `json:"queue,omitzero"`
	Stanza    *stanza           `json:"stanza,omitempty"`
	ErrorType string            `json:"error_type,omitempty"`
	Condition string            `json:"condition,omitempty"`
}

// stanza is a stanza in a line.
type stanza struct {
	ID   string `json:"id"`
	XML  string `json:"xml,omitempty"`
	Held bool   `json:"held,omitempty"`
}

// queue is a list of stanzas. Recordings made with Lua write an empty list as
// {}.
type queue []stanza

func (q *queue) UnmarshalJSON(b []byte) error {
	if string(b) == "{}" {
		*q = queue{}
		return nil
	}
	return json.Unmarshal(b, (*[]stanza)(q))
}

// Generate writes a random trace. The same seed and options always produce the
// same trace. The events of a session have an order that is possible in a
// server. The ID of a stanza begins with its kind. If a stanza occurs several
// times in the trace, it always has the same ID.
func Generate(w io.Writer, seed uint64, o Options) error {
	if o.Events == 0 {
		o.Events = 1000
	}
	if o.Accounts == 0 {
		o.Accounts = 4
	}
	if o.Gap == 0 {
		o.Gap = 300 * time.Millisecond
	}
	if o.Registrations == 0 {
		o.Registrations = 5
	}
	g := &generator{
		Rand:       rand.New(rand.NewPCG(seed, 0x707573686d6f6f64)),
		Options:    o,
		w:          bufio.NewWriter(w),
		now:        1000,
		xmlWritten: map[string]bool{}, lastCalls: map[string]string{},
	}
	fmt.Fprintf(g.w, `{"type":"config","host":%q}`+"\n", host)
	for i := range o.Accounts {
		a := newAccount(fmt.Sprintf("user%d", i+1), o.Registrations)
		a.connectChance = float64(i+1) / float64(o.Accounts)
		g.accounts = append(g.accounts, a)
	}
	for g.events < o.Events {
		g.now += int64(g.ExpFloat64() * float64(o.Gap/time.Millisecond))
		g.randomAction()
	}
	return g.w.Flush()
}

type generator struct {
	*rand.Rand
	Options
	w          *bufio.Writer
	now        int64
	events     int
	sessions   int
	stanzas    int
	accounts   []*account
	xmlWritten map[string]bool   // IDs of the stanzas whose XML is in the trace
	lastCalls  map[string]string // maps accounts to the IDs of their last calls
}

type account struct {
	jid           string
	connectChance float64 // probability that a device connects
	devices       []*device
	nodes         []registration // all nodes that its devices can register
}

type registration struct{ service, node string }

type device struct {
	account  *account
	resource string
	client   string
	nodes    []registration // the nodes that this device can register
	session  *session
}

type session struct {
	id          string
	device      *device
	hibernated  bool
	usesArchive bool // the client fetches missed messages from the archive
	queue       []stanza
}

func (s *session) jid() string { return s.device.account.jid + "/" + s.device.resource }

// newAccount returns an account with three devices. Each device has its own
// nodes at two services. One more node is shared by all devices.
func newAccount(name string, registrations int) *account {
	a := &account{jid: name + "@" + host}
	shared := registration{"push.example.net", name + "-shared"}
	pool := []registration{
		shared,
		{"push.example.net", name + "-phone"},
		{"push.example.net", name + "-tablet"},
		{"push.example.org", name + "-phone"},
		{"push.example.org", ""},
		{"push.example.net", name + "-laptop"},
		{"push.example.org", name + "-tablet"},
		{"push.example.org", name + "-laptop"},
	}
	a.nodes = pool[:min(registrations, len(pool))]
	for _, resource := range []string{"phone", "tablet", "laptop"} {
		d := &device{account: a, resource: resource, client: name + "-" + resource}
		for _, n := range a.nodes {
			if n == shared || n.node == "" || strings.HasSuffix(n.node, resource) {
				d.nodes = append(d.nodes, n)
			}
		}
		a.devices = append(a.devices, d)
	}
	return a
}

// randomAction performs a random action, which can cause several events.
func (g *generator) randomAction() {
	a := pick(g, g.accounts)
	d := pick(g, a.devices)
	s := d.session
	things := []struct {
		weight float64
		do     func()
	}{
		{30, func() { g.receive(a) }},
		{8, func() { g.send(d) }},
		{10, func() { g.sendToSession(d) }},
		{9, func() { g.openSession(d) }},
		{3, func() { g.enable(s) }},
		{2, func() { g.disable(s) }},
		{6, func() { g.acknowledge(s) }},
		{9, func() { g.ackDelayed(s) }},
		{9, func() { g.hibernate(s) }},
		{6, func() { g.resume(s) }},
		{4, func() { g.close(s) }},
		{4, func() { g.groupchat(a) }},
		{1, func() { g.emit(line{Type: "ping", User: a.jid}) }},
		{0.5, func() { g.revokeNode(a) }},
		{0.2, func() { g.removeAccount(a) }},
	}
	var sum float64
	for _, t := range things {
		sum += t.weight
	}
	at := g.Float64() * sum
	for _, t := range things {
		if at -= t.weight; at < 0 {
			t.do()
			return
		}
	}
}

func pick[T any](g *generator, list []T) T { return list[g.IntN(len(list))] }

func (g *generator) randomBool(p float64) bool { return g.Float64() < p }

func (g *generator) emit(l line) {
	l.At = g.now
	if l.Stanza != nil {
		s := g.maybeWithoutXML(*l.Stanza)
		l.Stanza = &s
	}
	if l.Queue != nil {
		q := make(queue, len(l.Queue))
		for i, s := range l.Queue {
			q[i] = g.maybeWithoutXML(s)
		}
		l.Queue = q
	}
	text, err := encode(l)
	if err != nil {
		panic(err) // any line can be encoded
	}
	g.w.Write(text) // Flush returns the error
	g.events++
	if g.randomBool(0.3) {
		g.now += g.Int64N(3)
	}
}

// encode returns l as JSON, with a newline.
func encode(l line) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(l)
	return b.Bytes(), err
}

func (g *generator) maybeWithoutXML(s stanza) stanza {
	if g.xmlWritten[s.ID] && g.randomBool(0.7) {
		s.XML = ""
	}
	g.xmlWritten[s.ID] = true
	return s
}

// Sessions.

func (g *generator) openSession(d *device) {
	if d.session != nil || !g.randomBool(d.account.connectChance) {
		return
	}
	g.sessions++
	s := &session{id: fmt.Sprintf("s%d", g.sessions), device: d, usesArchive: g.randomBool(0.5)}
	d.session = s
	l := line{Type: "session-open", Session: s.id, JID: s.jid()}
	if g.Clients && g.randomBool(0.5) {
		l.Client = d.client
	}
	g.emit(l)
	if g.randomBool(0.6) {
		g.enable(s)
	}
}

// enable enables push for a session, usually with the device's first node.
func (g *generator) enable(s *session) {
	if s == nil || s.hibernated || len(s.device.nodes) == 0 {
		return
	}
	n := s.device.nodes[0]
	if g.randomBool(0.6) {
		n = pick(g, s.device.nodes)
	}
	l := line{Type: "push-enable", Session: s.id, Service: n.service, Node: n.node}
	if g.randomBool(0.5) {
		l.Options = map[string]string{"secret": fmt.Sprint("secret-", g.IntN(100))}
	}
	g.emit(l)
}

// disable disables push for a node of any of the account's devices, or for all
// nodes at a push service.
func (g *generator) disable(s *session) {
	if s == nil || s.hibernated {
		return
	}
	n := pick(g, s.device.account.nodes)
	if len(s.device.nodes) > 0 && g.randomBool(0.5) {
		n = pick(g, s.device.nodes)
	}
	if g.randomBool(0.15) {
		n.node = ""
	}
	g.emit(line{Type: "push-disable", Session: s.id, Service: n.service, Node: n.node})
}

// acknowledge removes the oldest stanzas from the queue, because the client has
// acknowledged them.
func (g *generator) acknowledge(s *session) {
	if s != nil && !s.hibernated && len(s.queue) > 0 {
		s.queue = s.queue[1+g.IntN(len(s.queue)):]
	}
}

func (g *generator) ackDelayed(s *session) {
	if s != nil && !s.hibernated && len(s.queue) > 0 {
		g.emit(line{Type: "ack-delayed", Session: s.id, Queue: s.queue})
	}
}

func (g *generator) hibernate(s *session) {
	if s == nil || s.hibernated {
		return
	}
	s.hibernated = true
	g.emit(line{Type: "hibernation-start", Session: s.id, Queue: append(queue{}, s.queue...)})
}

// resume resumes a session. Stanzas that the client has not received stay in
// the session's queue.
func (g *generator) resume(s *session) {
	if s == nil || !s.hibernated {
		return
	}
	s.hibernated = false
	g.emit(line{Type: "hibernation-end", Session: s.id})
	if g.randomBool(0.7) {
		s.queue = nil
	} else {
		g.acknowledge(s)
	}
}

// close ends a session. If it was the account's last session, and the client
// does not use the archive, the server moves the session's queue to offline
// storage. Prosody does this before it closes the session, and other servers do
// it afterwards.
func (g *generator) close(s *session) {
	if s == nil {
		return
	}
	d := s.device
	d.session = nil
	end := line{Type: "session-close", Session: s.id}
	last := true
	for _, other := range d.account.devices {
		last = last && other.session == nil
	}
	before := g.randomBool(0.7)
	if !before {
		g.emitAt(end)
	}
	if last && !s.usesArchive && s.hibernated {
		for _, m := range s.queue {
			if isStoredOffline(m) {
				g.emitAt(line{
					Type: "offline", User: d.account.jid, Stanza: &stanza{ID: m.ID, XML: m.XML},
				})
			}
		}
	}
	if before {
		g.emitAt(end)
	}
}

// emitAt is like emit, but does not advance the time.
func (g *generator) emitAt(l line) {
	now := g.now
	g.emit(l)
	g.now = now
}

func isStoredOffline(s stanza) bool {
	return !s.Held && strings.HasPrefix(s.XML, "<message") &&
		!strings.Contains(s.XML, "type='headline'") &&
		!strings.Contains(s.XML, "type='groupchat'") &&
		!strings.Contains(s.XML, "type='error'")
}

func (g *generator) revokeNode(a *account) {
	if !g.Services {
		return
	}
	n := pick(g, a.nodes)
	g.emit(line{Type: "affiliation-none", User: a.jid, Service: n.service, Node: n.node})
}

// removeAccount deletes an account. Later events belong to a new account with
// the same name.
func (g *generator) removeAccount(a *account) {
	if !g.Services {
		return
	}
	for _, d := range a.devices {
		if d.session != nil {
			g.emit(line{Type: "session-close", Session: d.session.id})
			d.session = nil
		}
	}
	g.emit(line{Type: "account-removed", User: a.jid})
}

// Stanzas.

// receive delivers a message from a contact.
func (g *generator) receive(a *account) {
	from := pick(g, []string{"nurse@remote.example/ward", "friar@remote.example/cell",
		"romeo@remote.example/orchard"})
	g.deliver(a, g.message(from, g.address(a), false))
}

// address returns the account's bare JID or the full JID of one of its devices.
func (g *generator) address(a *account) string {
	if g.randomBool(0.8) {
		return a.jid
	}
	return a.jid + "/" + pick(g, a.devices).resource
}

// deliver adds a message to the account's archive and the queues of its
// sessions. If there are no sessions, it adds the message to offline storage.
func (g *generator) deliver(a *account, m stanza) {
	if isArchived(m) || g.randomBool(0.05) {
		g.emit(line{Type: "archive-added", User: a.jid, Stanza: &m})
	}
	delivered := false
	for _, d := range a.devices {
		s := d.session
		if s == nil {
			continue
		}
		switch {
		case !delivered || g.randomBool(0.5):
			g.enqueue(s, m)
		case g.randomBool(0.7):
			g.enqueue(s, g.carbon("received", s, m))
		}
		delivered = true
	}
	if !delivered && isStoredOffline(m) && g.randomBool(0.9) {
		g.emit(line{Type: "offline", User: a.jid, Stanza: &m})
	}
}

// isArchived reports whether the archive stores a message. An archive does not
// store messages that are only useful at once, such as chat states.
func isArchived(m stanza) bool {
	kind, _, _ := strings.Cut(m.ID, ".")
	switch kind {
	case "chatstate", "receipt", "headline", "headlinecall", "attention", "error", "groupchat",
		"subject":
		return false
	}
	return true
}

// send sends a message from a device to a contact, another account or the
// device's own account. The sender's archive and other sessions get a copy.
func (g *generator) send(d *device) {
	s := d.session
	if s == nil || s.hibernated {
		return
	}
	a := d.account
	to := "nurse@remote.example"
	var local *account
	if g.randomBool(0.5) {
		local = pick(g, g.accounts)
		to = g.address(local)
	}
	m := g.message(s.jid(), to, local == a)
	if local != a && isArchived(m) {
		g.emit(line{Type: "archive-added", User: a.jid, Stanza: &m})
	}
	for _, other := range a.devices {
		if o := other.session; o != nil && o != s && local != a && g.randomBool(0.7) {
			g.enqueue(o, g.carbon("sent", o, m))
		}
	}
	if local != nil {
		g.deliver(local, m)
	}
}

// sendToSession sends a stanza to a single session.
func (g *generator) sendToSession(d *device) {
	s := d.session
	if s == nil {
		return
	}
	from := pick(g, []string{"nurse@remote.example/ward", s.device.account.jid + "/other", host})
	var m stanza
	switch g.IntN(8) {
	case 4:
		m = g.stanza("confirmiq",
			`<iq type='get' id='x' from='files.remote.example' to='%s'>`+
				`<confirm xmlns='http://jabber.org/protocol/http-auth' id='k' method='GET' `+
				`url='https://files.remote.example/'/></iq>`, s.jid())
	case 5:
		m = g.stanza("relayed",
			`<iq type='set' id='x' from='up.remote.example' to='%s'>`+
				`<push xmlns='http://gultsch.de/xmpp/drafts/unified-push'>AA==</push>`+
				`</iq>`, s.jid())
	case 0:
		m = g.stanza("presence", `<presence from='%s' to='%s'/>`, from, s.jid())
	case 1:
		m = g.stanza("subscribe", `<presence type='subscribe' from='%s' to='%s'/>`, from, s.jid())
	case 2:
		typ, child := "get", `<query xmlns='jabber:iq:version'/>`
		if from == host {
			child = `<ping xmlns='urn:xmpp:ping'/>`
		} else if strings.HasSuffix(from, "/other") {
			typ = "result"
		}
		m = g.stanza("iq", `<iq type='%s' id='x' from='%s' to='%s'>%s</iq>`, typ, from,
			s.jid(), child)
	case 3:
		m = g.jingle("nurse@remote.example/ward", s.jid())
	default:
		m = g.message(from, s.jid(), true)
	}
	g.enqueue(s, m)
}

// enqueue adds a stanza to the queue of a session, where it stays until the
// client acknowledges it.
func (g *generator) enqueue(s *session, m stanza) {
	for _, q := range s.queue {
		if q.ID == m.ID {
			return
		}
	}
	if len(s.queue) > 12 && !s.hibernated {
		g.acknowledge(s)
	}
	if g.Held && g.randomBool(0.15) {
		m.Held = true
	}
	s.queue = append(s.queue, m)
	if len(s.queue) > 40 {
		s.queue = s.queue[20:]
	}
	if s.hibernated {
		g.emit(line{Type: "stanza-queued", Session: s.id, Stanza: &m})
	}
}

// groupchat delivers a message of a room to an account that has no client in
// the room.
func (g *generator) groupchat(a *account) {
	const room = "garden@rooms.example/friar"
	m := g.stanza("groupchat",
		`<message type='groupchat' from='%s' to='%s'><body>Peace, ho!</body></message>`,
		room, a.jid)
	switch g.IntN(7) {
	case 2:
		m = g.stanza("roomevent",
			`<message from='garden@rooms.example' to='%s'>`+
				`<event xmlns='http://jabber.org/protocol/pubsub#event'>`+
				`<items node='urn:xmpp:mucsub:nodes:messages'><item>`+
				`<message xmlns='jabber:client' type='groupchat' from='%s'>`+
				`<body>Peace, ho!</body></message></item></items></event></message>`,
			a.jid, room)
	case 3:
		m = g.stanza("mentioned",
			`<message from='garden@rooms.example' to='%s'><mentions xmlns='urn:xmpp:mmn:0'>`+
				`<forwarded xmlns='urn:xmpp:forward:0'>`+
				`<message type='groupchat' from='%s'><body>Peace, ho!</body></message>`+
				`</forwarded></mentions></message>`,
			a.jid, room)
	case 4:
		m = g.stanza("membership",
			`<message type='groupchat' from='garden@rooms.example' to='%s'>`+
				`<x xmlns='urn:xmpp:muclight:0#affiliations'>`+
				`<user affiliation='member'>%s</user></x><body/></message>`,
			a.jid, a.jid)
	case 0:
		m = g.stanza("subject",
			`<message type='groupchat' from='%s' to='%s'><subject>The garden</subject></message>`,
			room, a.jid)
	case 1:
		m = g.stanza("groupomemo",
			`<message type='groupchat' from='%s' to='%s'>`+
				`<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='1'/>`+
				`<payload>AA==</payload></encrypted></message>`,
			room, a.jid)
	}
	g.emit(line{Type: "room-message", User: a.jid, Stanza: &m})
}

func (g *generator) stanza(kind, format string, args ...any) stanza {
	g.stanzas++
	return stanza{ID: fmt.Sprintf("%s.%d", kind, g.stanzas), XML: fmt.Sprintf(format, args...)}
}

// messages contains the kinds of messages. The probability of a kind is
// proportional to its weight.
var messages = []struct {
	weight   int
	kind     string
	typ      string // the attribute "type"
	children string
	// Set for messages that are only sent to single sessions, and never
	// archived.
	onlyToSessions bool
}{
	{weight: 30, kind: "chat", typ: "chat",
		children: `<body>Good pilgrim, you do wrong your hand too much.</body>`},
	{weight: 4, kind: "normal", children: `<body>Good morrow.</body><subject>Greeting</subject>`},
	{weight: 3, kind: "emptybody", typ: "chat", children: `<body/>`},
	{weight: 8, kind: "chatstate", typ: "chat",
		children: `<composing xmlns='http://jabber.org/protocol/chatstates'/>`},
	{weight: 5, kind: "receipt", typ: "chat",
		children: `<received xmlns='urn:xmpp:receipts' id='x'/>`},
	{weight: 4, kind: "marker", typ: "chat",
		children: `<displayed xmlns='urn:xmpp:chat-markers:0' id='x'/>`},
	{weight: 3, kind: "xhtml", typ: "chat",
		children: `<html xmlns='http://jabber.org/protocol/xhtml-im'>` +
			`<body xmlns='http://www.w3.org/1999/xhtml'>Hey</body></html>`},
	{weight: 8, kind: "omemo", typ: "chat",
		children: `<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='1'>` +
			`<key rid='2'>AA==</key></header><payload>AA==</payload></encrypted>`},
	{weight: 3, kind: "omemokey", typ: "chat",
		children: `<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='1'>` +
			`<key rid='2'>AA==</key></header></encrypted>`},
	{weight: 3, kind: "omemo0", typ: "chat",
		children: `<encrypted xmlns='urn:xmpp:omemo:0'><header sid='1'/>` +
			`<payload>AA==</payload></encrypted><body>fallback</body>`},
	{weight: 3, kind: "omemo1", typ: "chat",
		children: `<encrypted xmlns='urn:xmpp:omemo:1'><header sid='1'/>` +
			`<payload>AA==</payload></encrypted>`},
	{weight: 4, kind: "omemo2", typ: "chat",
		children: `<encrypted xmlns='urn:xmpp:omemo:2'><header sid='1'/>` +
			`<payload>AA==</payload></encrypted>`},
	{weight: 2, kind: "omemo2key", typ: "chat",
		children: `<encrypted xmlns='urn:xmpp:omemo:2'><header sid='1'/></encrypted>`},
	{weight: 2, kind: "ox", typ: "chat",
		children: `<openpgp xmlns='urn:xmpp:openpgp:0'>AA==</openpgp>`},
	{weight: 2, kind: "pgp", typ: "chat", children: `<x xmlns='jabber:x:encrypted'>AA==</x>`},
	{weight: 3, kind: "headline", typ: "headline", children: `<body>News from Verona</body>`},
	{weight: 1, kind: "attention", typ: "headline",
		children: `<attention xmlns='urn:xmpp:attention:0'/>`, onlyToSessions: true},
	{weight: 1, kind: "confirm",
		children: `<confirm xmlns='http://jabber.org/protocol/http-auth' id='k' ` +
			`method='GET' url='https://files.remote.example/'/>`},
	{weight: 1, kind: "headlinecall", typ: "headline",
		children: `<propose xmlns='urn:xmpp:jingle-message:0' id='c'/>`},
	{weight: 5, kind: "call", typ: "chat",
		children: `<propose xmlns='urn:xmpp:jingle-message:0' id='c'>` +
			`<description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'/></propose>` +
			`<store xmlns='urn:xmpp:hints'/>`},
	{weight: 2, kind: "retract", typ: "chat",
		children: `<retract xmlns='urn:xmpp:jingle-message:0' id='c'/>`},
	{weight: 3, kind: "correction", typ: "chat",
		children: `<body>Good pilgrim, you do wrong your hand so much.</body>` +
			`<replace xmlns='urn:xmpp:message-correct:0' id='m1'/>`},
	{weight: 2, kind: "retraction", typ: "chat",
		children: `<retract xmlns='urn:xmpp:message-retract:1' id='m1'/>` +
			`<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:message-retract:1'/>` +
			`<body>/me took it back</body>`},
	{weight: 2, kind: "moderation", typ: "groupchat",
		children: `<retract xmlns='urn:xmpp:message-retract:1' id='m1'>` +
			`<moderated xmlns='urn:xmpp:message-moderate:1'/></retract>`,
		onlyToSessions: true},
	{weight: 3, kind: "reaction", typ: "chat",
		children: `<reactions xmlns='urn:xmpp:reactions:0' id='m1'><reaction>🌹</reaction>` +
			`</reactions>`},
	{weight: 2, kind: "reactionbody", typ: "chat",
		children: `<reactions xmlns='urn:xmpp:reactions:0' id='m1'><reaction>🌹</reaction>` +
			`</reactions><fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reactions:0'/>` +
			`<body>🌹</body>`},
	{weight: 2, kind: "invitation",
		children: `<x xmlns='jabber:x:conference' jid='verona@rooms.example.net'/>`},
	{weight: 2, kind: "mediated",
		children: `<x xmlns='http://jabber.org/protocol/muc#user'>` +
			`<invite from='nurse@example.net'/></x>`},
	{weight: 1, kind: "invitedtwice",
		children: `<x xmlns='http://jabber.org/protocol/muc#user'>` +
			`<invite from='nurse@example.net'/></x>` +
			`<x xmlns='jabber:x:conference' jid='verona@rooms.example.net'/>` +
			`<body>nurse has invited you</body>`},
	{weight: 2, kind: "file", typ: "chat",
		children: `<file-sharing xmlns='urn:xmpp:sfs:0'/><store xmlns='urn:xmpp:hints'/>`},
	{weight: 1, kind: "media", typ: "chat",
		children: `<reference xmlns='urn:xmpp:reference:0' type='data'>` +
			`<media-sharing xmlns='urn:xmpp:sims:1'/></reference>`},
	{weight: 2, kind: "error", typ: "error",
		children: `<body>So long.</body><error type='cancel'>` +
			`<service-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>`,
		onlyToSessions: true},
	{weight: 2, kind: "groupchat", typ: "groupchat", children: `<body>Peace, ho!</body>`,
		onlyToSessions: true},
	{weight: 2, kind: "subject", typ: "groupchat",
		children: `<subject>The garden</subject><body>The garden</body>`, onlyToSessions: true},
	{weight: 1, kind: "nosubject", typ: "groupchat", children: `<subject/>`, onlyToSessions: true},
}

func (g *generator) message(from, to string, toSession bool) stanza {
	sum := 0
	for _, m := range messages {
		if toSession || !m.onlyToSessions {
			sum += m.weight
		}
	}
	at := g.IntN(sum)
	for _, m := range messages {
		if !toSession && m.onlyToSessions {
			continue
		}
		if at -= m.weight; at < 0 {
			typ := ""
			if m.typ != "" {
				typ = " type='" + m.typ + "'"
			}
			g.stanzas++
			children := m.children
			if strings.Contains(children, "'urn:xmpp:jingle-message:0'") {
				children = strings.Replace(children, "id='c'",
					"id='"+g.callID(m.kind, from, to)+"'", 1)
			}
			return stanza{
				ID: fmt.Sprintf("%s.%d", m.kind, g.stanzas),
				XML: fmt.Sprintf("<message from='%s' to='%s' id='m%d'%s>%s</message>", from, to,
					g.stanzas, typ, children),
			}
		}
	}
	panic("unreachable")
}

// callID returns the ID of the call for a stanza that starts or ends a call. If
// the stanza starts a call, the ID is new. If the stanza ends a call, the ID is
// that of the account's last call.
func (g *generator) callID(kind, from, to string) string {
	from, _, _ = strings.Cut(from, "/")
	to, _, _ = strings.Cut(to, "/")
	if kind == "retract" {
		return cmp.Or(g.lastCalls[to], g.lastCalls[from], "c")
	}
	g.lastCalls[to] = fmt.Sprintf("c%d", g.stanzas)
	return g.lastCalls[to]
}

// jingle returns a Jingle IQ that begins a call, ends a call or offers a file.
func (g *generator) jingle(from, to string) stanza {
	const format = `<iq type='set' id='x' from='%s' to='%s'>` +
		`<jingle xmlns='urn:xmpp:jingle:1' action='%s' sid='%s'><content>` +
		`<description xmlns='urn:xmpp:jingle:apps:%s'/></content></jingle></iq>`
	switch g.IntN(4) {
	case 0:
		return g.stanza("jingleend", format, from, to, "session-terminate",
			g.callID("retract", from, to), "rtp:1")
	case 1:
		return g.stanza("jinglefile", format, from, to, "session-initiate", "f", "file-transfer:5")
	}
	return g.stanza("jinglecall", format, from, to, "session-initiate",
		g.callID("call", from, to), "rtp:1")
}

// carbon returns a carbon copy of m for the session s (XEP-0280). direction is
// "sent" or "received".
func (g *generator) carbon(direction string, s *session, m stanza) stanza {
	kind, _, _ := strings.Cut(m.ID, ".")
	a := s.device.account
	inner := strings.Replace(m.XML, "<message ", "<message xmlns='jabber:client' ", 1)
	return g.stanza(direction+"-"+kind,
		`<message from='%s' to='%s' type='chat'><%s xmlns='urn:xmpp:carbons:2'>`+
			`<forwarded xmlns='urn:xmpp:forward:0'>%s</forwarded></%s></message>`,
		a.jid, s.jid(), direction, inner, direction)
}
