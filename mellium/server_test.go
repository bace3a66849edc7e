package mellium_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"mellium.im/sasl"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/disco"
	"mellium.im/xmpp/disco/info"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

const (
	nsSM       = "urn:xmpp:sm:3"
	resumeTime = 10 * time.Minute
)

// build says how a server works, and what it does wrong.
type build struct {
	sm, archive bool
	// If local is set, the test has neither ClientConfig.Route nor Expire.
	local bool
	// If onlyTexts is set, the server drops all stanzas without a text.
	onlyTexts  bool
	ownDevices bool   // see the type of that name
	stores     bool   // see server_storage_test.go
	csi        bool   // see server_inactive_test.go
	byHand     bool   // see server_events_test.go; it needs stores
	habit      string // something unusual that a correct server may do
	mistake    string

	failOnHints bool // see pushtest.ClientConfig
	restarts    bool // set if the test has ClientConfig.Restart
}

// server is a server without TLS that chooses the resources itself, unless it
// raises its events by hand.
type server struct {
	build
	push   *pushhost.Host
	engine *push.Engine // nil unless byHand is set
	remote func(stanza []byte) [][]byte
	isWary atomic.Bool // set by some habits when a client does something unusual

	// mu guards the fields below, and those of the clients.
	mu      sync.Mutex
	clients []*client
	storage
}

// client is a session, which can outlive its connection.
type client struct {
	*mellium.Session
	managed, asleep bool
	unresumable     bool
	received, acked int
	unacked         []pushhost.Tokens
	inactive        bool
	held            []pushhost.Tokens // held back while the client is inactive
	expiry          *time.Timer
	hidden          *pushhost.Session // Session.Push, while a presence is kept from it

	// The fields below are for events by hand.
	id       push.SessionID
	ackTimer *time.Timer
	overdue  bool
}

// send sends an element. The server's lock must be held.
func (s *server) send(c *client, e pushhost.Tokens) {
	name := e[0].(xml.StartElement).Name
	if name.Local == "message" && s.mistake == "new IDs" {
		start := e[0].(xml.StartElement).Copy()
		start.Attr[slices.IndexFunc(start.Attr, isID)].Value = rand.Text()
		e = append(pushhost.Tokens{start}, e[1:]...)
	}
	if name.Local == "message" && s.mistake == "Stream.Send" {
		c.Stream.Send(context.Background(), xmlstream.Map(xml.CopyToken)(e.TokenReader()))
	} else {
		c.Send(e.TokenReader())
	}
	if c.managed && stanza.Is(name, "") {
		c.unacked = append(c.unacked, e)
		s.queued(c, e)
		if name.Local == "message" {
			s.requestAck(c)
		}
	}
}

func isID(a xml.Attr) bool { return a.Name.Local == "id" }

func (s *server) acknowledge(c *client, start xml.StartElement) {
	h, _ := strconv.Atoi(attr(start, "h"))
	received := c.unacked[:h-c.acked]
	c.unacked = c.unacked[len(received):]
	c.acked = h
	s.acknowledged(c, received)
}

// end ends a session. The server's lock must be held.
func (s *server) end(c *client, mistake string) {
	s.clients = slices.DeleteFunc(s.clients, func(o *client) bool { return o == c })
	if s.mistake != mistake && s.mistake != "no Close" {
		c.Push.Close()
		s.reportUnacked(c)
		s.raise(push.SessionClose{Session: c.id})
	}
	if s.stores {
		s.storeQueue(c)
	}
}

// negotiate returns the stream, the account's name, and the start of <resume/>
// if the client has sent that.
func (s *server) negotiate(conn net.Conn) (_ *xmpp.Session, addr jid.JID, resume xml.StartElement, err error) {
	features := []xmpp.StreamFeature{xmpp.SASLServer(func(n *sasl.Negotiator) bool {
		name, _, _ := n.Credentials()
		addr, _ = jid.New(string(name), pushtest.Host, "")
		return true
	}, sasl.Plain), xmpp.BindCustom(func(_ jid.JID, resource string) (jid.JID, error) {
		if !s.byHand {
			resource += "." + rand.Text()
		}
		addr, _ = addr.WithResource(resource)
		return addr, nil
	})}
	if s.sm {
		features = append(features, xmpp.StreamFeature{
			Name: xml.Name{Space: nsSM, Local: "sm"}, Necessary: xmpp.Authn,
			List: func(_ context.Context, w xmlstream.TokenWriter,
				start xml.StartElement) (bool, error) {
				_, err := xmlstream.Copy(w, xmlstream.Wrap(nil, start))
				return true, err
			},
			Negotiate: func(_ context.Context, x *xmpp.Session,
				_ any) (xmpp.SessionState, io.ReadWriter, error) {
				r := x.TokenReader()
				defer r.Close()
				t, _ := r.Token()
				resume = t.(xml.StartElement).Copy()
				return xmpp.Ready, nil, xmlstream.Skip(r)
			},
		})
	}
	if s.csi {
		features = append(features, csiFeature)
	}
	x, err := xmpp.ReceiveSession(context.Background(), conn, xmpp.Secure,
		xmpp.NewNegotiator(func(*xmpp.Session, *xmpp.StreamConfig) xmpp.StreamConfig {
			return xmpp.StreamConfig{Features: features}
		}))
	return x, addr, resume, err
}

func (s *server) serve(conn net.Conn) {
	defer conn.Close()
	if s.stores {
		conn = forgeableConn{Conn: conn}
	}
	stream, addr, resume, err := s.negotiate(conn)
	if err != nil {
		return
	}
	c := new(client)
	session := &mellium.Session{Stream: stream, JID: addr,
		Received: func(e pushhost.Tokens) {
			s.mu.Lock()
			defer s.mu.Unlock()
			switch start := e[0].(xml.StartElement); start.Name {
			case xml.Name{Space: nsSM, Local: "enable"}:
				s.send(c,
					tokens(`<enabled xmlns="`+nsSM+`" resume="true" id="`+c.JID.String()+`"/>`))
				c.managed, c.received = true, 0
			case xml.Name{Space: nsSM, Local: "a"}:
				s.acknowledge(c, start)
			case xml.Name{Space: nsCSI, Local: "inactive"}:
				c.inactive = true
			case xml.Name{Space: nsCSI, Local: "active"}:
				s.activate(c)
			default:
				s.receive(c, e)
			}
		},
		Reply: func(e pushhost.Tokens) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.send(c, e)
		},
	}
	s.mu.Lock()
	if id := attr(resume, "previd"); id == "" {
		session.Push = s.open(addr)
		c.Session, s.clients = session, append(s.clients, c)
		s.bound(c)
	} else {
		i := slices.IndexFunc(s.clients, func(c *client) bool { return c.JID.String() == id })
		if i < 0 { // a restart has ended the session
			s.mu.Unlock()
			return
		}
		c = s.clients[i]
		if c.asleep && !c.unresumable {
			c.expiry.Stop()
		} else if !s.takeOver(c) {
			s.mu.Unlock()
			return
		}
		c.asleep = false
		s.raise(push.HibernationEnd{Session: c.id})
		s.acknowledge(c, resume)
		c.Push.Resumed(uint32(c.acked))
		session.JID, session.Push, c.Session = c.JID, c.Push, session
		again := c.unacked
		c.unacked = nil
		s.send(c,
			tokens(fmt.Sprintf(`<resumed xmlns="%s" previd="%s" h="%d"/>`, nsSM, id, s.count(c))))
		for _, e := range again {
			s.send(c, e)
		}
	}
	s.mu.Unlock()

	own := mux.New(stanza.NSClient, disco.Handle(), mux.Feature(s))
	if s.mistake != "no Features" {
		mellium.Features(push.Offer{})(own)
	}
	err = session.Serve(xmpp.HandlerFunc(func(t xmlstream.TokenReadEncoder,
		start *xml.StartElement) error {
		e, err := mellium.Read(t, start)
		if err != nil {
			return err
		}
		if done, err := s.intercept(c, e); done {
			return err
		}
		if start.Name.Local != "message" {
			return own.HandleXMPP(reread{TokenReader: e[1:].TokenReader(), Encoder: t}, start)
		}
		s.route(e)
		return nil
	}))
	s.linger(conn, err)

	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.clients, c) { // the server has ended the session
		if s.mistake == "HibernationStart after the end" {
			s.raise(push.HibernationStart{Session: c.id})
		}
		return
	}
	if c.Session != session {
		s.endOldConnection(c)
		return
	}
	if err == nil || !c.managed {
		s.end(c, "no Close at logout")
		return
	}
	s.reportLoss(c)
	c.asleep = true
	s.activate(c)
	c.expiry = time.AfterFunc(resumeTime, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.end(c, "no Close at expiry")
	})
}

// reportLoss reports a lost connection. The server's lock must be held.
func (s *server) reportLoss(c *client) {
	c.Push.Disconnected()
	s.raise(push.HibernationStart{Session: c.id, Stanzas: s.stanzasOf(c.unacked)})
}

// reread lets a handler read an element that the server has already read.
type reread struct {
	xml.TokenReader
	xmlstream.Encoder
}

// open calls Host.Open. The client's ID is the resource that it has asked for.
func (s *server) open(addr jid.JID) *pushhost.Session {
	if s.mistake == "no Open" {
		return nil
	}
	c := pushhost.Client{JID: addr.String()}
	if s.mistake != "no Client.ID" {
		c.ID, _, _ = strings.Cut(addr.Resourcepart(), ".")
	}
	return s.push.Open(c)
}

// receive is called for a stanza before FromClient. The server's lock must be
// held.
func (s *server) receive(c *client, e pushhost.Tokens) {
	enable, _ := findStart(e, "enable")
	if enable.Name.Space != push.NS || s.mistake != "does not count requests" {
		c.received++
	}
	if hasElement(e, "presence") && s.mistake == "hides presence" {
		c.hidden = c.Push
		c.Push = nil
	}
}

// intercept is called for an element after FromClient. It has the results of
// handleStored.
func (s *server) intercept(c *client, e pushhost.Tokens) (done bool, err error) {
	if !s.stores {
		return false, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.hidden != nil {
		c.Push = c.hidden
	}
	return s.handleStored(c, e)
}

func (s *server) ForFeatures(_ string, f func(info.Feature) error) error {
	if s.archive {
		return f(info.Feature{Var: "urn:xmpp:mam:2"})
	}
	return nil
}

func (s *server) route(e pushhost.Tokens) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st, _ := stanza.NewPresence(e[0].(xml.StartElement))
	isMessage, id := st.XMLName.Local == "message", ""
	parsed, _ := push.ReadStanza("", e.TokenReader())
	if s.onlyTexts && parsed.Body == "" {
		return
	}
	if s.archive && parsed.Body != "" && st.Type == "chat" {
		id = rand.Text()
		if s.mistake == "one archive ID" {
			id = "1"
		}
	}
	if isMessage && st.From.Domainpart() == pushtest.Host &&
		s.mistake != "no Message for the sender" &&
		(st.To.Domainpart() == pushtest.Host || s.mistake != "no Message for other servers") {
		s.reportMessage(st.From, id, e)
	}
	if st.To.Domainpart() != pushtest.Host {
		var text bytes.Buffer
		w := xml.NewEncoder(&text)
		xmlstream.Copy(w, xmlstream.RemoveAttr(func(_ xml.StartElement, a xml.Attr) bool {
			return a.Name.Local == "xmlns"
		})(xmlstream.Map(xml.CopyToken)(e.TokenReader())))
		w.Flush()
		s.remote(text.Bytes())
		return
	}
	if s.isForFormerResource(st) {
		s.deliverToFormerResource(st, id, e)
		return
	}
	s.deliver(st, id, e)
}

// deliver passes a stanza to an account. id is its archive ID, or empty. The
// server's lock must be held.
func (s *server) deliver(st stanza.Presence, id string, e pushhost.Tokens) {
	isBlocked := s.blocked[st.To.Bare().String()] == st.From.Bare().String()
	if isBlocked && s.mistake != "blocks after Message" {
		return
	}
	if s.stores && id != "" {
		id = s.addToArchive(st.To, id, e)
	}
	if st.XMLName.Local == "message" {
		e = mellium.AddStanzaID(e, st.To, id)
		if s.mistake == "no archive ID for a private message" && hasElement(e, "private") {
			id = ""
		}
		if s.isReported(e) {
			s.reportMessage(st.To, id, e)
		}
		e = s.addMissingID(e)
	}
	if isBlocked {
		return
	}
	delivered := false
	for _, c := range s.clients {
		if !c.JID.Equal(st.To) && !c.JID.Bare().Equal(st.To) {
			if s.byHand && c.JID.Bare().Equal(st.To.Bare()) {
				s.sendCarbon(c, e)
			}
			continue
		}
		switch {
		case s.bypassesQueue(c, e):
			s.push.Offline(c.account(), e)
		case c.inactive:
			s.sendToInactive(c, e)
		default:
			s.send(c, e)
		}
		delivered = true
	}
	if !delivered && (!s.archive || hasElement(e, "no-permanent-store")) {
		s.storeOffline(st.To.Bare().String(), e, "no Offline")
	}
}

// start is the argument of pushtest.Integration.
func (b build) start(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
	s := &server{build: b, remote: service, storage: newStorage()}
	router := &push.Router{Host: pushtest.Host}
	router.Send = func(_ context.Context, _ string, iq []byte) error {
		_, err := router.HandleReply(service(iq)[0])
		return err
	}
	config := push.Config{Host: pushtest.Host, Publisher: router, Strict: true}
	config.Store = push.NewMemoryStore()
	if b.habit == "vetoes after a forgery" {
		config.Veto = s
	}
	stop := s.startPush(t, config)
	t.Cleanup(func() {
		s.mu.Lock()
		if b.stores && len(s.clients) > 0 {
			t.Errorf("%d sessions outlive the test", len(s.clients))
		}
		s.mu.Unlock()
		time.Sleep(2 * resumeTime)
		if err := stop(context.Background()); b.mistake == "" {
			require.NoError(t, err)
		}
	})
	cfg := pushtest.ClientConfig{FailOnHints: b.failOnHints, Dial: func() (net.Conn, error) {
		near, far := net.Pipe()
		go s.serve(far)
		return near, nil
	}}
	if !b.local {
		cfg.Route = func(stanza []byte) { s.route(tokens(string(stanza))) }
		cfg.Expire = func(string) { time.Sleep(resumeTime) }
	}
	if b.restarts {
		cfg.Restart = func() {
			s.endAll()
			require.NoError(t, stop(context.Background()))
			s.mu.Lock()
			defer s.mu.Unlock()
			stop = s.startPush(t, config)
		}
	}
	if b.ownDevices {
		return ownDevices{pushtest.Clients(t, cfg)}
	}
	return pushtest.Clients(t, cfg)
}

// endAll ends all sessions and their connections.
func (s *server) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range slices.Clone(s.clients) {
		if c.expiry != nil {
			c.expiry.Stop()
		}
		c.Stream.Conn().Close()
		s.end(c, "no Close at the stop")
	}
}

// startPush starts the server's Host or Engine, and returns its method Close.
func (s *server) startPush(t testing.TB, config push.Config) func(context.Context) error {
	var err error
	if s.byHand {
		s.engine, err = push.New(config)
		require.NoError(t, err)
		return s.engine.Close
	}
	s.push, _, err = pushhost.New(config, push.New)
	require.NoError(t, err)
	s.push.Resending = pushhost.ResendWithToClient
	return s.push.Close
}

// ownDevices hides from Integration that its devices are those of Clients.
type ownDevices struct{ pushtest.Server }

type ownDevice struct{ pushtest.Device }

func (s ownDevices) Connect(account, resource string) pushtest.Device {
	return ownDevice{s.Server.Connect(account, resource)}
}

func (s ownDevices) Resume(d pushtest.Device) { s.Server.Resume(d.(ownDevice).Device) }

func TestIntegration(t *testing.T) {
	for i := range 8 {
		b := build{sm: i&1 != 0, archive: i&2 != 0, local: i&4 != 0, failOnHints: true}
		b.restarts = true
		t.Run(fmt.Sprintf("%+v", b), func(t *testing.T) {
			if b.local || b.sm != b.archive {
				testenv.Long(t)
			}
			synctest.Test(t, func(t *testing.T) { pushtest.Integration(t, b.start) })
		})
	}
}

func TestIntegrationRestartsByHand(t *testing.T) {
	testenv.Long(t)
	b := build{sm: true, archive: true, stores: true, byHand: true, failOnHints: true}
	b.restarts = true
	synctest.Test(t, func(t *testing.T) { pushtest.Integration(t, b.start) })
}

// The new Host has not seen the messages that the old one has stored offline.
func TestIntegrationRestartsWithOfflineStorage(t *testing.T) {
	testenv.Long(t)
	b := build{stores: true, restarts: true, failOnHints: true}
	synctest.Test(t, func(t *testing.T) { pushtest.Integration(t, b.start) })
	b.mistake = "no delay"
	synctest.Test(t, func(t *testing.T) { require.Contains(t, b.reported(t), "<delay/>") })
}

// failures collects what pushtest.Integration reports.
type failures struct {
	testing.TB
	strings.Builder
	log strings.Builder
}

func (f *failures) Log(args ...any)                   { fmt.Fprintln(&f.log, args...) }
func (f *failures) Failed() bool                      { return f.Len() > 0 }
func (f *failures) Errorf(format string, args ...any) { fmt.Fprintf(f, format+"\n", args...) }
func (f *failures) Fatalf(format string, args ...any) {
	f.Errorf(format, args...)
	runtime.Goexit()
}

// reported returns the failures that pushtest.Integration reports for a server.
func (b build) reported(t *testing.T) string { return b.run(t).String() }

// run runs pushtest.Integration for a server.
func (b build) run(t *testing.T) *failures {
	f := &failures{TB: t}
	done := make(chan struct{})
	go func() {
		defer close(done)
		pushtest.Integration(f, b.start)
	}()
	<-done
	return f
}

// Hints come from a check, from the Engine, and from package pushhost.
func TestIntegrationFailsOnHints(t *testing.T) {
	testenv.Slow(t)
	for b, hint := range map[build]string{
		{mistake: "no Client.ID"}:                           "rings while it is open",
		{mistake: "a carbon with another ID", byHand: true}: "uses the Engine wrongly",
		{mistake: "no archive ID for a private message"}:    "may use package pushhost wrongly",
	} {
		b.sm = true
		b.archive = true
		b.stores = true
		t.Run(b.mistake, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := b.run(t)
				require.Empty(t, f.String())
				require.Regexp(t, "hint: .*"+hint, f.log.String())

				b.failOnHints = true
				require.Regexp(t, "^hint: .*"+hint+".*FailOnHints.*\n$", b.reported(t))
			})
		})
	}
}

func TestIntegrationSkipsForOnlyTexts(t *testing.T) {
	for b, skipped := range map[build]int{
		{onlyTexts: true, local: true}:             1, // the call
		{onlyTexts: true, sm: true, archive: true}: 4, // and the stories of rooms
	} {
		synctest.Test(t, func(t *testing.T) {
			f := b.run(t)
			require.Empty(t, f.String())
			require.Equal(t, skipped, strings.Count(f.log.String(), "passes on only texts"))
		})
	}
}

// Other devices than those of Clients cannot tell whether they get a call.
func TestIntegrationSuspectsOnlyTexts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := build{onlyTexts: true, sm: true, archive: true, ownDevices: true}
		require.Contains(t, b.reported(t), "and not only their texts")
	})
}

// TestIntegrationGivesNoWrongAdvice tests mistakes whose symptoms look like
// those of other mistakes.
func TestIntegrationGivesNoWrongAdvice(t *testing.T) {
	for b, want := range map[build]string{
		{mistake: "Stream.Send"}:                             "Stream.Send",
		{sm: true, archive: true, mistake: "Stream.Send"}:    "Stream.Send",
		{archive: true, mistake: "one archive ID"}:           "Message-archiveID",
		{sm: true, archive: true, mistake: "one archive ID"}: "Message-archiveID",
		{mistake: "no Message for calls"}:                    "a call: no alert",
		{mistake: "new IDs"}:                                 "with the same attributes from and id",
		{mistake: "no Open"}:                                 "Host.Open was not called",
		{sm: true, archive: true, mistake: "no Open"}:        "Host.Open was not called",
	} {
		t.Run(fmt.Sprintf("%+v", b), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := b.reported(t)
				require.Contains(t, got, want)
				require.NotContains(t, got, "HandleReply")
				require.NotContains(t, got, "sends <r/>")
			})
		})
	}
}

func TestIntegrationNamesMistakes(t *testing.T) {
	if testing.Short() {
		t.Skip("runs all scenarios for each mistake")
	}
	for b, want := range map[build]string{
		{sm: true, mistake: "no <r/>"}:                                               "sends <r/> after each message and after a resumption, and counts all stanzas",
		{mistake: "no Message for the sender"}:                                       "Host.Message was not called for the sender",
		{sm: true, archive: true, local: true, mistake: "no Message for the sender"}: "Host.Message was not called for the sender",
		{mistake: "no Message for other servers"}:                                    "Host.Message was not called for the sender",
		{mistake: "no Offline"}:                                                      "Host.Offline was not called",
		{sm: true, mistake: "no Offline"}:                                            "Host.Offline was not called",
		{mistake: "no Close"}:                                                        "without Session.Close",
		{archive: true, mistake: "no Close"}:                                         "without Session.Close",
		{sm: true, archive: true, mistake: "no Close at logout"}:                     "without Session.Close",
		{sm: true, archive: true, mistake: "no Close at expiry"}:                     "without Session.Close",
		{mistake: "no Features"}:                                                     "does not announce push",
	} {
		t.Run(fmt.Sprintf("%+v", b), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := b.reported(t)
				require.Contains(t, got, want)
				for _, call := range []string{
					"Host.Message was", "Host.Offline was", "without Session.Close",
				} {
					if !strings.Contains(want, call) {
						require.NotContains(t, got, call)
					}
				}
			})
		})
	}
}
