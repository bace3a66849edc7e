package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushtest"
)

// This file gives the server streams, an archive and offline storage, and
// tests what pushtest.Integration says about it with Clients.

// These are mistakes of a reader of docs/events.md.
const (
	textWithoutID     = "an unarchived text has no ID"
	textWithAttribute = "an unarchived text has the attribute id"
	linkWithoutID     = "a link has no ID"
	fullJID           = "the full JID is the session's ID"
	alwaysArchived    = "NotArchived is never set"
	unreportedCall    = "an unarchived call is not reported"
	lateLoss          = "the end of the old connection hibernates a resumed session"
)

func TestIntegrationWithClients(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct {
		build
		failure, hint string
	}{
		{},
		{noSM: true},
		{noSM: true, refusesUnknownNode: true},
		{noResumption: true},
		{noTakeover: true},
		{noArchive: true},
		{mistake: textWithoutID, failure: "a stanza has no ID"},
		{mistake: textWithAttribute, failure: "is the id attribute"},
		{mistake: linkWithoutID, hint: "a stanza has no ID"},
		{mistake: fullJID, failure: "open.* not its full JID"},
		{mistake: fullJID, noArchive: true, failure: "silent.* not its full JID"},
		{mistake: alwaysArchived, failure: "set ArchiveAdded.NotArchived"},
		{mistake: unreportedCall, failure: "even if a call is not archived"},
		{mistake: lateLoss, failure: "when the old connection"},
	} {
		t.Run(fmt.Sprintf("%+v", c.build), func(t *testing.T) {
			c.failOnHints = c.hint == ""
			r := c.run(t)
			if c.failure == "" {
				assert.Empty(t, r.failures.String())
			} else {
				assert.Regexp(t, "^.*"+c.failure+".*\n$", r.failures.String())
			}
			if c.hint != "" {
				assert.Regexp(t, "hint: .*"+c.hint, r.log.String())
			}
		})
	}
}

// Such a server queues the message, so the phone needs its alert.
func TestIntegrationOnlyLogsAnUnusedConnection(t *testing.T) {
	r := build{mistake: lateLoss}.run(t)
	assert.Empty(t, r.failures.String())
	assert.Contains(t, r.log.String(), "rings instead of getting the message; when the old")
}

// Such a server rings late, but for each message. The time of its first sweep
// must not matter.
func TestIntegrationAcceptsRareSweeps(t *testing.T) {
	testenv.Long(t)
	var logs strings.Builder
	for first := time.Second; first < sweepPeriod; first += sweepPeriod / 3 {
		r := build{firstSweep: first}.run(t)
		assert.Empty(t, r.failures.String(), first)
		logs.WriteString(r.log.String())
	}
	assert.Contains(t, logs.String(), "rings late for later messages")
}

func TestIntegrationSaysWhyItSkips(t *testing.T) {
	testenv.Long(t)
	for b, cause := range map[build]string{
		{}:              "the server does not implement RemoteRooms",
		{noSM: true}:    "the server does not resume sessions",
		{noRoute: true}: "ClientConfig.Route is nil",
	} {
		assert.Contains(t, b.run(t).log.String(), "\n"+cause+", skipped:  a client leaves a room")
	}
}

// report collects the failures and the log of pushtest.Integration.
type report struct {
	testing.TB
	failures, log strings.Builder
}

func (r *report) Log(args ...any) { fmt.Fprintln(&r.log, args...) }
func (r *report) Failed() bool    { return r.failures.Len() > 0 }

func (r *report) Errorf(format string, args ...any) {
	fmt.Fprintf(&r.failures, format+"\n", args...)
}

// build says how a streamServer works, and what it does wrong.
type build struct {
	noSM, noArchive, noRoute bool
	refusesUnknownNode       bool // a client can disable only what it has enabled
	noTakeover               bool // <resume/> ends a session that is connected
	// If noResumption is set, the server has only acknowledgements. It requests
	// none for its replies to IQs, and does not parse these replies.
	noResumption bool
	// If firstSweep is set, the server has no timer for each session. It looks
	// at all queues at that time, and then after each sweepPeriod.
	firstSweep time.Duration
	mistake    string

	failOnHints bool // see pushtest.ClientConfig
}

const sweepPeriod = 2 * time.Minute

// run runs pushtest.Integration for a server.
func (b build) run(t *testing.T) *report {
	log.SetOutput(io.Discard) // Integration reports the same mistakes
	defer log.SetOutput(os.Stderr)
	r := new(report)
	synctest.Test(t, func(t *testing.T) {
		r.TB = t
		pushtest.Integration(r, b.start)
	})
	return r
}

// streamServer accepts any password, and routes only messages.
type streamServer struct {
	build
	t   testing.TB
	ctx context.Context

	// mu guards the fields below, and those of the streams. All methods need
	// it, except for serve and watch.
	mu               sync.Mutex
	server           server
	streams          []*stream
	archive, offline map[string][]push.Stanza          // by account
	unreceived       map[string]map[string]push.Stanza // by account
	nodes            map[string]bool                   // the nodes that clients have enabled
}

// stream is a session, which can outlive its connection.
type stream struct {
	*session
	out      chan<- string // nil without a connection
	resumeID string        // empty without stream management
	handled  int           // the server's h
}

func (b build) start(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
	s := &streamServer{
		build:      b,
		t:          t,
		ctx:        t.Context(),
		archive:    make(map[string][]push.Stanza),
		offline:    make(map[string][]push.Stanza),
		unreceived: make(map[string]map[string]push.Stanza),
		nodes:      make(map[string]bool),
	}
	route := func(_ context.Context, _ string, iq []byte) error {
		s.server.iqReply(service(iq)[0])
		return nil
	}
	require.NoError(t, s.server.start(push.NewMemoryStore(), route))
	t.Cleanup(func() { assert.NoError(t, s.server.engine.Close(context.Background())) })
	go s.watch()

	cfg := pushtest.ClientConfig{FailOnHints: b.failOnHints, Dial: func() (net.Conn, error) {
		near, far := net.Pipe()
		go s.serve(far)
		return near, nil
	}}
	if !b.noRoute {
		cfg.Route = func(xml []byte) {
			e, err := element.Parse(xml)
			require.NoError(t, err)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.route(e)
		}
	}
	return pushtest.Clients(t, cfg)
}

// watch looks for overdue acknowledgements until the test ends.
func (s *streamServer) watch() {
	pause := max(s.firstSweep, time.Second)
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-time.After(pause):
		}
		s.mu.Lock()
		for _, c := range s.streams {
			s.server.tick(s.ctx, c.session)
			if s.firstSweep > 0 {
				c.overdue = false // later stanzas wait for the next sweep
			}
		}
		s.mu.Unlock()
		if s.firstSweep > 0 {
			pause = sweepPeriod
		}
	}
}

const nsSM = "urn:xmpp:sm:3"

func (s *streamServer) serve(conn net.Conn) {
	out := make(chan string, 1000) // so that no write waits under the lock
	defer close(out)
	go func() {
		defer conn.Close()
		for text := range out {
			io.WriteString(conn, text)
		}
	}()
	in := element.NewReader(conn)
	account, first, err := s.logIn(in, out)
	if !assert.NoError(s.t, err) {
		return
	}
	s.mu.Lock()
	c := s.attach(account, first, out)
	s.mu.Unlock()
	if c == nil {
		out <- `<failed xmlns="` + nsSM + `"/>`
		return
	}
	for err == nil {
		var e *element.Element
		e, err = in.Next()
		s.mu.Lock()
		if c.out == out { // otherwise c was replaced, or resumed on a new connection
			s.receive(c, e, err)
		} else if s.mistake == lateLoss && c.out != nil {
			s.receive(c, nil, io.ErrUnexpectedEOF)
		}
		s.mu.Unlock()
	}
}

// logIn returns the client's account, and its request to bind a resource or to
// resume a session.
func (b build) logIn(in *element.Reader, out chan<- string) (string, *element.Element, error) {
	open := func(features string) (*element.Element, error) {
		if _, err := in.Header(); err != nil {
			return nil, err
		}
		out <- `<stream:stream xmlns="jabber:client" xmlns:stream="` + element.NSStream + `">` +
			`<stream:features>` + features + `</stream:features>`
		return in.Next()
	}
	auth, err := open("")
	if err != nil {
		return "", nil, err
	}
	plain, _ := base64.StdEncoding.DecodeString(auth.Text())
	account := strings.Split(string(plain), "\x00")[1] + "@example.com"
	out <- `<success xmlns="urn:ietf:params:xml:ns:xmpp-sasl"/>`
	features := `<sm xmlns="` + nsSM + `"/>`
	if b.noSM {
		features = ""
	}
	first, err := open(features)
	return account, first, err
}

// attach binds a resource, or resumes a session. It returns nil if it refuses.
func (s *streamServer) attach(account string, request *element.Element, out chan<- string) *stream {
	if id := request.Get("previd"); id != "" {
		hasID := func(c *stream) bool { return c.resumeID == id }
		i := slices.IndexFunc(s.streams, hasID)
		if i < 0 {
			return nil
		}
		c := s.streams[i]
		if s.noTakeover && c.out != nil {
			s.end(c)
			return nil
		}
		c.out = out
		assert.NoError(s.t, s.server.resumed(s.ctx, c.session, hOf(request)))
		out <- fmt.Sprintf(`<resumed xmlns=%q h="%d"/>`, nsSM, c.handled)
		for _, m := range c.unacked {
			s.write(c, m)
		}
		return c
	}
	jid := account + "/" + request.Find("resource").Text()
	id := push.SessionID{Account: account, ID: rand.Text()}
	if s.mistake == fullJID {
		id.ID = jid
	}
	if s.unreceived[account] == nil {
		s.unreceived[account] = make(map[string]push.Stanza)
	}
	c := &stream{session: &session{id: id, jid: jid, unreceived: s.unreceived[account]}, out: out}
	s.server.bound(s.ctx, c.session)
	if i := slices.IndexFunc(s.streams, func(c *stream) bool { return c.jid == jid }); i >= 0 {
		s.end(s.streams[i])
	}
	s.streams = append(s.streams, c)
	out <- `<iq type="result" id="bind"><bind xmlns="urn:ietf:params:xml:ns:xmpp-bind">` +
		`<jid>` + jid + `</jid></bind></iq>`
	return c
}

func hOf(e *element.Element) uint32 {
	h, _ := strconv.ParseUint(e.Get("h"), 10, 32)
	return uint32(h)
}

// receive handles a client's element, or the error that ends its stream.
func (s *streamServer) receive(c *stream, e *element.Element, err error) {
	isLost := err != nil && !errors.Is(err, element.ErrClosed)
	if c.resumeID == "" && !isLost {
		assert.NoError(s.t, s.server.heard(s.ctx, c.session))
	}
	switch {
	case isLost && c.resumeID != "" && !s.noResumption:
		c.out = nil
		s.server.connectionLost(s.ctx, c.session)
	case err != nil:
		s.end(c)
	case e.Is(nsSM, "enable"):
		c.resumeID = rand.Text()
		const enabled = `<enabled xmlns=%q resume="%t" id=%q/>`
		c.out <- fmt.Sprintf(enabled, nsSM, !s.noResumption, c.resumeID)
	case e.Is(nsSM, "a"):
		assert.NoError(s.t, s.server.acknowledged(s.ctx, c.session, hOf(e)))
	default:
		c.handled++
		s.handle(c, e.Set("from", c.jid))
	}
}

// handle handles a client's stanza.
func (s *streamServer) handle(c *stream, e *element.Element) {
	switch {
	case e.Name.Local == "iq" && s.noResumption:
		c.out <- string(s.answer(c, e))
		reply := push.Stanza{ID: rand.Text(), From: c.id.Account, To: c.jid, Kind: push.KindIQ}
		s.server.deliver(s.ctx, c.session, reply)
	case e.Name.Local == "iq":
		s.send(c, parseWhole(rand.Text(), s.answer(c, e)))
	case e.Name.Local == "presence" && e.Get("to") == "":
		for _, m := range s.offline[c.id.Account] {
			s.server.track(c.session, m)
			s.send(c, m)
		}
		delete(s.offline, c.id.Account)
	default:
		s.route(e)
	}
}

// answer returns the reply to a client's IQ.
func (s *streamServer) answer(c *stream, iq *element.Element) []byte {
	const nsMAM, nsInfo = "urn:xmpp:mam:2", "http://jabber.org/protocol/disco#info"
	node := iq.Find("disable").Get("node")
	if s.refusesUnknownNode && node != "" && !s.nodes[node] {
		return element.Error(iq, "cancel", "item-not-found").Append(nil)
	}
	s.nodes[iq.Find("enable").Get("node")] = true
	reply, err := s.server.clientIQ(s.ctx, c.session, iq.Append(nil))
	assert.NoError(s.t, err)
	switch {
	case reply != nil:
		return reply
	case iq.Child(nsInfo, "query") != nil:
		info := element.New(nsInfo, "query").Add(element.New(nsInfo, "feature", "var", push.NS))
		if !s.noArchive {
			info.Add(element.New(nsInfo, "feature", "var", nsMAM))
		}
		return element.Result(iq, info).Append(nil)
	case iq.Child(nsMAM, "query") != nil:
		for _, m := range s.archive[c.id.Account] {
			result := stanza{id: m.ID, xml: m.XML}.wrapped("result", `xmlns="`+nsMAM+`"`)
			s.send(c, parseWhole(result.id, []byte(result.xml)))
		}
		return element.Result(iq, element.New(nsMAM, "fin")).Append(nil)
	}
	return element.Error(iq, "cancel", "service-unavailable").Append(nil)
}

// parseWhole is like parse, but keeps the XML.
func parseWhole(id string, xml []byte) push.Stanza {
	m := parse(id, "", "", xml)
	m.XML = string(xml)
	return m
}

// route reports and delivers a message, and drops other stanzas.
func (s *streamServer) route(e *element.Element) {
	if e.Name.Local != "message" {
		return
	}
	m := parseWhole(rand.Text(), e.Append(nil))
	isArchived := s.archives(e)
	if !isArchived {
		m.ID = s.unarchivedID(m)
	}
	sender, _, _ := strings.Cut(m.From, "/")
	switch {
	case !strings.HasSuffix(sender, "@example.com"):
	case isArchived:
		s.server.sent(s.ctx, sender, m)
	default:
		s.server.unarchived(s.ctx, sender, m)
	}
	if account, _, _ := strings.Cut(m.To, "/"); strings.HasSuffix(account, "@example.com") {
		s.deliver(account, m, isArchived)
	}
}

// archives reports whether a message is archived.
func (s *streamServer) archives(e *element.Element) bool {
	// Texts would reveal that mistake, unless all of them are archived.
	isForbidden := e.Find("no-permanent-store") != nil && s.mistake != alwaysArchived
	return !s.noArchive && !isForbidden && (e.Find("body") != nil || e.Find("store") != nil)
}

// unarchivedID returns the ID of a message that is not archived.
func (s *streamServer) unarchivedID(m push.Stanza) string {
	switch {
	case s.mistake == textWithAttribute && m.Body != "":
		return m.MessageID
	case s.mistake == textWithoutID && m.Body != "",
		s.mistake == linkWithoutID && strings.Contains(m.XML, "jabber:x:oob"):
		return ""
	}
	return m.ID
}

// deliver passes a message to an account's sessions, or stores it.
func (s *streamServer) deliver(account string, m push.Stanza, isArchived bool) {
	switch {
	case isArchived:
		s.archive[account] = append(s.archive[account], m)
		fallthrough
	case s.mistake == alwaysArchived:
		s.server.raise(s.ctx, push.ArchiveAdded{Account: account, Stanza: m})
	case s.mistake != unreportedCall || m.Content != push.ContentCall:
		s.server.unarchived(s.ctx, account, m)
	}
	isDelivered := false
	for _, c := range s.streams {
		if m.To == c.id.Account || m.To == c.jid {
			if m.Body != "" {
				s.server.track(c.session, m)
			}
			s.send(c, m)
			isDelivered = true
		}
	}
	if !isDelivered {
		s.store(account, m)
	}
}

// store puts a text into offline storage, and drops other stanzas.
func (s *streamServer) store(account string, m push.Stanza) {
	if m.Body != "" {
		s.offline[account] = append(s.offline[account], m)
		s.server.stored(s.ctx, account, m)
	}
}

func (s *streamServer) send(c *stream, m push.Stanza) {
	s.server.deliver(s.ctx, c.session, m)
	s.write(c, m)
}

// write writes a queued stanza, if the session has a connection.
func (s *streamServer) write(c *stream, m push.Stanza) {
	if c.out == nil {
		return
	}
	c.out <- m.XML
	if c.resumeID != "" {
		c.out <- `<r xmlns="` + nsSM + `"/>`
		s.server.requested(c.session)
	}
}

// end ends a session, and stores the texts that no client has acknowledged.
func (s *streamServer) end(c *stream) {
	s.streams = slices.DeleteFunc(s.streams, func(other *stream) bool { return other == c })
	if c.out != nil {
		c.out <- `</stream:stream>`
		c.out = nil
	}
	s.server.ended(s.ctx, c.session)
	s.server.storeQueue(s.ctx, c.session, func(m push.Stanza) {
		s.offline[c.id.Account] = append(s.offline[c.id.Account], m)
	})
}
