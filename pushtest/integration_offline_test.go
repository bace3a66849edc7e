package pushtest

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests docs/hosts.md and Integration with a server that has offline
// storage, but no stream management and no archive.

func TestGuideKeepsOpenAppQuiet(t *testing.T) {
	ends := map[string]func(*offlineServer, Device){
		"the connection is cut": func(_ *offlineServer, phone Device) { phone.Cut() },
		"the server stops":      func(s *offlineServer, _ Device) { s.stop() },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			assert.False(t, ringsAfterMessage(t, offlineHabits{}, end))
			assert.True(t, ringsAfterMessage(t, offlineHabits{neverPings: true}, end))
		})
	}
}

// ringsAfterMessage lets an open app get two messages, and calls end 30 seconds
// later. It reports whether the phone rings.
func ringsAfterMessage(t *testing.T, h offlineHabits, end func(*offlineServer, Device)) bool {
	var rings bool
	synctest.Test(t, func(t *testing.T) {
		s := &story{t: t, service: newPushService(t)}
		server := newOfflineServer(t, h, s.service.serve)
		s.server = Clients(t, ClientConfig{Dial: server.dial})
		phone := s.connectAndEnable("juliet", "phone")
		// The Route of Clients would let the phone send something.
		server.fromRemote(s.message("juliet", body))
		server.fromRemote(s.message("juliet", body))
		time.Sleep(30 * time.Second)
		end(server, phone)
		rings = s.service.await(1, time.Hour)
	})
	return rings
}

func TestGuideKeepsMessageOfHangingClient(t *testing.T) {
	for name, c := range map[string]struct {
		habits       offlineHabits
		hanging      string        // the resource of the client that hangs
		loginAfter   time.Duration // when the phone logs in again
		rings, finds int
	}{
		"the phone hangs":         {hanging: "phone", loginAfter: time.Minute, rings: 1, finds: 1},
		"the laptop hangs":        {hanging: "laptop", loginAfter: time.Minute, rings: 1, finds: 1},
		"the app connects again":  {hanging: "phone", loginAfter: 5 * time.Second, finds: 1},
		"the app opens meanwhile": {hanging: "laptop", loginAfter: 5 * time.Second, finds: 1},
		"the server forgets": {
			habits:  offlineHabits{forgetsWritten: true},
			hanging: "phone", loginAfter: time.Minute, rings: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &story{t: t, service: newPushService(t)}
				server := newOfflineServer(t, c.habits, s.service.serve)
				var latest *hangingConn
				s.server = Clients(t, ClientConfig{Dial: func() (net.Conn, error) {
					conn, err := server.dial()
					latest = &hangingConn{Conn: conn}
					return latest, err
				}})
				s.connectAndEnable("juliet", "phone").Close()
				s.connect("juliet", c.hanging)
				latest.hangs.Store(true)
				server.fromRemote(s.message("juliet", body))
				time.Sleep(c.loginAfter)

				s.connect("juliet", "phone")
				time.Sleep(time.Hour)
				assert.Len(t, s.service.take(), c.rings)
				assert.Equal(t, c.finds, strings.Count(latest.received.String(), "<body"))
			})
		})
	}
}

// A hangingConn is the connection of a client. While it hangs, the server's
// writes succeed, but the client gets nothing.
type hangingConn struct {
	net.Conn
	hangs    atomic.Bool
	received double.Log
}

func (c *hangingConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil {
			return 0, err
		}
		if !c.hangs.Load() {
			return c.received.Write(p[:n])
		}
	}
}

func TestIntegrationNamesMistakesOfOfflineStorage(t *testing.T) {
	for name, c := range map[string]struct {
		habits offlineHabits
		want   string
	}{
		"Offline for a delivered message": {
			offlineHabits{reports: func(*element.Element) bool { return true }, reportsDelivered: true},
			"call Host.Offline only for a message that no session gets",
		},
		"Offline only for texts": {
			offlineHabits{reports: hasText},
			"call Host.Offline for a message without a text too",
		},
		"Offline before the storage's filter": {
			offlineHabits{stores: hasText, reports: isNoChatState},
			"call Host.Offline only for those that are stored",
		},
		"only the body is stored": {offlineHabits{storesOnlyBody: true}, "store whole messages"},
	} {
		t.Run(name, func(t *testing.T) {
			failures, _ := runOffline(t, c.habits)
			assert.Contains(t, failures, c.want)
			assert.NotContains(t, failures, "<r/>", "the server has no stream management")
		})
	}
}

func TestIntegrationAcceptsOfflineStorage(t *testing.T) {
	for name, h := range map[string]offlineHabits{
		"as in the guide":    {},
		"stores only texts":  {stores: hasText},
		"routes only bodies": {routesOnlyBody: true},
		"pretends to store":  {stores: func(*element.Element) bool { return false }, reports: hasText},
	} {
		t.Run(name, func(t *testing.T) {
			failures, _ := runOffline(t, h)
			assert.Empty(t, failures)
		})
	}
}

func TestIntegrationEndsForBouncedReply(t *testing.T) {
	failures, took := runOffline(t, offlineHabits{bouncesReplies: true})
	assert.Contains(t, failures, "Router.HandleReply")
	assert.Less(t, took, 30*time.Second)
}

// runOffline runs Integration, and returns its failures and its duration.
func runOffline(t *testing.T, h offlineHabits) (failures string, took time.Duration) {
	start := func(t testing.TB, service func([]byte) [][]byte) Server {
		s := newOfflineServer(t, h, service)
		return Clients(t, ClientConfig{Dial: s.dial, Route: s.fromRemote, FailOnHints: true})
	}
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		failures = failing(t, func(t testing.TB) { Integration(t, start) })
		took = time.Since(began)
	})
	return failures, took
}

// offlineHabits says how a server departs from the guide.
type offlineHabits struct {
	// stores selects the messages for offline storage. If nil, isNoChatState is
	// used. reports selects those for Host.Offline. If nil, stores is used.
	stores, reports  func(message *element.Element) bool
	reportsDelivered bool // calls Host.Offline even if a session gets the message
	routesOnlyBody   bool
	storesOnlyBody   bool
	neverPings       bool
	forgetsWritten   bool
	bouncesReplies   bool
}

func hasText(message *element.Element) bool       { return message.Find("body") != nil }
func isNoChatState(message *element.Element) bool { return message.Find("composing") == nil }

func isPersonal(e *element.Element) bool {
	return e.Name.Local == "message" && e.Get("type") != "groupchat"
}

func onlyBody(message *element.Element) *element.Element {
	return message.Without(func(child *element.Element) bool { return child.Name.Local != "body" })
}

// offlineServer is a server with offline storage.
type offlineServer struct {
	offlineHabits
	t       testing.TB
	host    *pushhost.Host
	router  *push.Router
	service func([]byte) [][]byte

	mu       sync.Mutex // guards the fields below, and orders the elements
	sessions []*offlineSession
	stored   map[string][]*element.Element // by account
	bounces  int
	logins   int
}

type offlineSession struct {
	jid         string
	conn        net.Conn
	out         chan string
	push        *pushhost.Session
	isAvailable bool
	awaitsPong  atomic.Bool
	heard       atomic.Int64  // counts the client's elements
	kept        []keptMessage // the messages since the last of them
	login       int           // the value of offlineServer.logins after this login
}

type keptMessage struct {
	message *element.Element
	logins  int // the value of offlineServer.logins when the message was written
}

func newOfflineServer(t testing.TB, h offlineHabits, service func([]byte) [][]byte) *offlineServer {
	if h.stores == nil {
		h.stores = isNoChatState
	}
	if h.reports == nil {
		h.reports = h.stores
	}
	s := &offlineServer{
		offlineHabits: h, t: t, service: service, stored: make(map[string][]*element.Element),
	}
	s.router = &push.Router{Host: Host, Send: func(_ context.Context, _ string, iq []byte) error {
		s.toService(iq)
		return nil
	}}
	var err error
	s.host, _, err = pushhost.New(push.Config{
		Host:      Host,
		Store:     push.NewMemoryStore(),
		Publisher: s.router,
	}, push.New)
	require.NoError(t, err)
	t.Cleanup(s.stop)
	return s
}

// stop ends all sessions, and closes the Host.
func (s *offlineServer) stop() {
	s.mu.Lock()
	for _, c := range s.sessions {
		c.conn.Close()
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	s.host.Close(ctx)
}

// toService sends a stanza to the push service, and handles its replies.
func (s *offlineServer) toService(stanza []byte) {
	for _, reply := range s.service(stanza) {
		if !s.bouncesReplies {
			s.router.HandleReply(reply)
			continue
		}
		s.mu.Lock()
		s.bounces++
		isEndless := s.bounces > 100
		s.mu.Unlock()
		if isEndless {
			panic("service answers errors without end")
		}
		s.toService(bounce(mustParse("%s", reply)))
	}
}

// bounce returns an error that contains the payload of a stanza.
func bounce(e *element.Element) []byte {
	return element.Refusal(e, "cancel", "service-unavailable").Add(e.First()).Append(nil)
}

func mustParse(format string, args ...any) *element.Element {
	e, err := element.Parse(fmt.Appendf(nil, format, args...))
	if err != nil {
		panic(err)
	}
	return e
}

func (s *offlineServer) dial() (net.Conn, error) {
	near, far := net.Pipe()
	go s.serve(far)
	return near, nil
}

func (s *offlineServer) serve(conn net.Conn) {
	c := &offlineSession{conn: conn, out: make(chan string, 1024)}
	go func() {
		defer conn.Close()
		for text := range c.out {
			io.WriteString(conn, text)
		}
	}()
	r := element.NewReader(conn)
	open := func() {
		r.Header()
		c.out <- `<s:stream xmlns="jabber:client" xmlns:s="` + element.NSStream + `"><s:features/>`
	}
	open()
	e, err := r.Next()
	for ; err == nil; e, err = r.Next() {
		if e.Name.Local != "auth" {
			s.handle(c, e)
			continue
		}
		credentials, _ := base64.StdEncoding.DecodeString(e.Text())
		c.jid = strings.Split(string(credentials), "\x00")[1] + "@" + Host
		c.out <- `<success/>`
		open()
	}
	if err == element.ErrClosed {
		s.confirm(c)
		c.push.FromClient(pushhost.XML(`</stream:stream>`))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sessions = slices.DeleteFunc(s.sessions, func(o *offlineSession) bool { return o == c })
	c.push.Close()
	close(c.out)
	account := addr.Bare(c.jid)
	for _, kept := range c.kept {
		newer := slices.IndexFunc(s.sessions, func(o *offlineSession) bool {
			return addr.Bare(o.jid) == account && o.login > kept.logins
		})
		if newer >= 0 {
			s.send(s.sessions[newer], kept.message)
		} else {
			s.storeOffline(account, kept.message)
		}
	}
}

// confirm records that a client has sent something, and so has its messages.
func (s *offlineServer) confirm(c *offlineSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.heard.Add(1)
	c.kept = nil
}

// handle handles an element of a client.
func (s *offlineServer) handle(c *offlineSession, e *element.Element) {
	isPong := e.Get("id") == "ping"
	if isPong { // after FromClient, a message could slip between without a ping
		c.awaitsPong.Store(false)
	}
	s.confirm(c)
	answer := c.push.FromClient(pushhost.XML(e.String()))
	const result = `<iq type="result" id=%q>%s</iq>`
	s.mu.Lock()
	defer s.mu.Unlock()
	account := addr.Bare(c.jid)
	switch {
	case answer != nil:
		s.send(c, mustParse("%s", answer.AppendXML(nil)))
	case e.Find("bind") != nil:
		c.jid += "/" + e.Find("resource").Text()
		c.push = s.host.Open(pushhost.Client{JID: c.jid})
		for _, old := range s.sessions {
			if old.jid == c.jid {
				old.conn.Close()
			}
		}
		s.logins++
		c.login = s.logins
		s.sessions = append(s.sessions, c)
		s.send(c, mustParse(result, e.Get("id"),
			`<bind xmlns="urn:ietf:params:xml:ns:xmpp-bind"><jid>`+c.jid+`</jid></bind>`))
	case isPong:
	case e.Find("query") != nil:
		s.send(c, mustParse(result, e.Get("id"), `<feature var="`+push.NS+`"/>`))
	case e.Name.Local == "iq":
		s.send(c, element.Refusal(e, "cancel", "service-unavailable"))
	case e.Name.Local == "presence" && e.Get("to") == "":
		c.isAvailable = true
		for _, stored := range s.stored[account] {
			s.send(c, stored)
		}
		delete(s.stored, account)
	case e.Name.Local == "message":
		s.host.Message(account, "", pushhost.XML(e.Set("from", c.jid).String()))
		s.route(e)
	}
}

// send sends a stanza to a client, and pings it as the guide says. s.mu must be
// held.
func (s *offlineServer) send(c *offlineSession, e *element.Element) {
	c.push.ToClient(pushhost.XML(e.String()))
	c.out <- e.String()
	if isPersonal(e) && s.stores(e) && !s.forgetsWritten {
		c.kept = append(c.kept, keptMessage{e, s.logins})
	}
	needsPing := e.Name.Local == "message" && isNoChatState(e) && !s.neverPings
	if needsPing && !c.awaitsPong.Swap(true) {
		s.send(c, mustParse(`<iq type="get" id="ping"><ping xmlns="urn:xmpp:ping"/></iq>`))
		heard := c.heard.Load()
		time.AfterFunc(30*time.Second, func() {
			if c.heard.Load() == heard {
				c.conn.Close()
			}
		})
	}
}

// fromRemote handles a stanza of another server.
func (s *offlineServer) fromRemote(stanza []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.route(mustParse("%s", stanza))
}

// route delivers or stores a stanza. s.mu must be held.
func (s *offlineServer) route(e *element.Element) {
	account := addr.Bare(e.Get("to"))
	if addr.Domain(account) != Host {
		s.service(e.Append(nil))
		return
	}
	if s.routesOnlyBody {
		e = onlyBody(e)
	}
	to := s.recipients(e.Get("to"))
	switch {
	case e.Name.Local == "message":
		e = mustParse("%s", pushhost.AddStanzaID(e.Append(nil), account, ""))
		s.host.Message(account, "", pushhost.XML(e.String()))
	case e.Get("type") == "subscribe":
		s.host.Offline(account, pushhost.XML(e.String()))
	}
	for _, c := range to {
		s.send(c, e)
	}
	switch {
	case !isPersonal(e):
	case len(to) == 0:
		s.storeOffline(account, e)
	case s.reportsDelivered && s.reports(e):
		s.host.Offline(account, pushhost.XML(e.String()))
	}
}

// storeOffline stores and reports a message. s.mu must be held.
func (s *offlineServer) storeOffline(account string, e *element.Element) {
	if s.reports(e) {
		s.host.Offline(account, pushhost.XML(e.String()))
	}
	if s.stores(e) {
		if s.storesOnlyBody {
			e = onlyBody(e)
		}
		s.stored[account] = append(s.stored[account], e)
	}
}

// recipients returns the sessions that get a stanza (RFC 6121 §8.5). s.mu must
// be held.
func (s *offlineServer) recipients(to string) (list []*offlineSession) {
	for _, c := range s.sessions {
		if c.jid == to {
			return []*offlineSession{c}
		}
		if c.isAvailable && addr.Bare(c.jid) == addr.Bare(to) {
			list = append(list, c)
		}
	}
	return list
}
