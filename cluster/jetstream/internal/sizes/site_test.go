// Package sizes_test runs one program as a single server and as a cluster, and
// plays the same stories at both sizes.
//
// The nodes and their NATS server are real, but have no sockets, and so run in
// virtual time. The tests must not be parallel; see play.
package sizes_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/wishes"
)

// This file contains the program, and the world around it.

const (
	juliet   = "juliet@example.com"
	romeo    = "romeo@example.net"
	tybalt   = "tybalt@example.net" // is muted
	stranger = "spam@example.org"
	verona   = "verona@rooms.example.net" // is public
)

// A site is a single server, or a cluster. In a cluster, the node front
// archives the messages, and the node back has the sessions.
type site struct {
	*testing.T
	front, back *pushhost.Host
	store       push.Store       // of a single server
	nats        *embedded.Server // of a cluster
	policy      push.Policy
	hookTimeout time.Duration
	service     double.Publisher
	warnings    double.Log
	hosts       []*pushhost.Host // all that were started

	// mu guards the fields below.
	mu      sync.Mutex
	chats   map[string]push.ChatInfo
	queries int
	// fault is called by both hooks when they have read their answer, unless it
	// is nil.
	fault func(ctx context.Context) error
}

// start starts a process. Only the constructor and the Store depend on the size.
func (s *site) start(name string) *pushhost.Host {
	onlyWarnings := &slog.HandlerOptions{Level: slog.LevelWarn}
	cfg := push.Config{
		Host: "example.com", Publisher: &s.service, Policy: s.policy,
		Chats: s, Contacts: s, HookTimeout: s.hookTimeout, Resumption: s,
		Logger: slog.New(slog.NewTextHandler(&s.warnings, onlyWarnings)),
	}
	var host *pushhost.Host
	var err error
	if s.nats == nil {
		cfg.Store = s.store
		host, _, err = pushhost.New(cfg, push.New)
	} else {
		host, _, err = pushhost.New(cfg, func(c push.Config) (*jetstream.Node, error) {
			return jetstream.Join(s.Context(),
				jetstream.Config{Conn: s.nats.Conn(), Node: name, Partitions: 2, Push: c})
		})
	}
	require.NoError(s, err)
	host.Resending = pushhost.ResendWithoutToClient
	s.hosts = append(s.hosts, host)
	return host
}

func (s *site) Chat(ctx context.Context, _, chat string) (push.ChatInfo, error) {
	s.mu.Lock()
	info := s.chats[chat]
	s.mu.Unlock()
	if err := s.query(ctx); err != nil {
		return push.ChatInfo{}, err
	}
	return info, nil
}

func (s *site) Contact(ctx context.Context, _, jid string) (bool, error) {
	return jid != stranger, s.query(ctx)
}

func (s *site) ResumeTimeout(push.SessionID, time.Duration, push.Reason) {}

// query counts a call of a hook, and returns its error.
func (s *site) query(ctx context.Context) error {
	s.mu.Lock()
	s.queries++
	fault := s.fault
	s.mu.Unlock()
	if fault == nil {
		return nil
	}
	return fault(ctx)
}

func (s *site) setFault(fault func(context.Context) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

func (s *site) setChat(chat string, info push.ChatInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.chats[chat] = info
}

var muted = push.ChatInfo{Settings: []wishes.ChatSetting{{Notify: wishes.NotifyNever}}}

// A story is played at both sizes.
type story struct {
	play        func(*site)
	policy      push.Policy
	hookTimeout time.Duration
	// moreQueries is the number of hook calls that a cluster may make in addition
	// to those of a single server.
	moreQueries int
	mayWarn     bool
}

// An outcome is what a story has caused.
type outcome struct {
	alerts  []string
	queries int
}

// compare plays a story at both sizes, and compares the outcomes.
func compare(t *testing.T, st story) {
	testenv.Long(t)
	var single, cluster outcome
	t.Run("single", func(t *testing.T) { single = play(t, st, false) })
	t.Run("cluster", func(t *testing.T) { cluster = play(t, st, true) })
	assert.Equal(t, single.alerts, cluster.alerts)
	assert.LessOrEqual(t, cluster.queries, single.queries+st.moreQueries, "queries")
	t.Logf("%d alerts; queries: %d and %d", len(single.alerts), single.queries, cluster.queries)
}

// play plays a story at one size.
func play(t *testing.T, st story, isCluster bool) (result outcome) {
	testenv.Long(t)
	// NATS keeps timers in a sync.Pool, and one from virtual time must not reach
	// the next story. Two collections empty all pools.
	defer runtime.GC()
	defer runtime.GC()
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, policy: st.policy, hookTimeout: st.hookTimeout}
		s.chats = map[string]push.ChatInfo{tybalt: muted, verona: {Public: push.FactYes}}
		defer s.end()
		if isCluster {
			var err error
			s.nats, err = embedded.Start(embedded.Config{})
			require.NoError(t, err)
			s.front = s.start("a")
			s.back = s.start("b")
		} else {
			s.store = push.NewMemoryStore()
			s.front = s.start("a")
			s.back = s.front
		}
		time.Sleep(10 * time.Second) // a new node first passes on the events of all users
		st.play(s)
		if !st.mayWarn {
			assert.Empty(t, s.warnings.String())
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		result = outcome{s.alerts(), s.queries}
	})
	return result
}

// end stops everything, and lets the timers of NATS run out.
func (s *site) end() {
	for _, host := range s.hosts {
		_ = host.Close(s.limited())
	}
	s.nats.Close()
	time.Sleep(time.Hour)
}

func (s *site) limited() context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	s.Cleanup(cancel)
	return ctx
}

// restart replaces the process that has the sessions.
func (s *site) restart() {
	require.NoError(s, s.back.Close(s.limited()))
	time.Sleep(10 * time.Second)
	s.back = s.start("b")
	if s.nats == nil {
		s.front = s.back
	}
}

// alerts returns the accounts of the alerts so far.
func (s *site) alerts() (accounts []string) {
	for _, n := range s.service.Published() {
		if n.Class > push.ClassPlain {
			accounts = append(accounts, n.Account)
		}
	}
	return accounts
}

// want checks the number of alerts since the start, after the time in which a
// cluster sends an alert.
func (s *site) want(alerts int) {
	s.Helper()
	time.Sleep(8 * time.Second)
	require.Len(s, s.alerts(), alerts, "alerts")
}

// wantForGood is like want, and then checks that no late alert follows.
func (s *site) wantForGood(alerts int) {
	s.Helper()
	s.want(alerts)
	time.Sleep(70 * time.Second)
	s.want(alerts)
}

// phone logs Juliet's phone in. It enables push, and ignores strangers.
func (s *site) phone() *pushhost.Session {
	return s.logIn(juliet, `<ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/>`)
}

// logIn logs the phone of an account in, which enables push with some options.
func (s *site) logIn(account, options string) *pushhost.Session {
	phone := s.back.Open(pushhost.Client{JID: account + "/phone"})
	require.Nil(s, enable(phone, options).Refusal)
	phone.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true"/>`))
	return phone
}

func enable(phone *pushhost.Session, options string) *push.Answer {
	return phone.FromClient(pushhost.XML(`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" ` +
		`jid="push.example.net" node="phone">` + options + `</enable></iq>`))
}

func acknowledge(phone *pushhost.Session, h int) {
	phone.FromClient(pushhost.XML(fmt.Sprintf(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, h)))
}

func joinRoom(phone *pushhost.Session, nick string) {
	phone.ToClient(pushhost.XML(`<presence from="` + verona + `/` + nick + `">` +
		`<x xmlns="http://jabber.org/protocol/muc#user">` +
		`<item affiliation="member"/><status code="110"/></x></presence>`))
}

// chat returns an archived message to Juliet.
func chat(from, id string) pushhost.XML {
	const format = `<message type="chat" id="m%s" from="%s/a" to="%s"><body>Hi</body></message>`
	return pushhost.AddStanzaID(fmt.Appendf(nil, format, id, from, juliet), juliet, id)
}

// line returns the room's copy of a line.
func line(to, id, text string) pushhost.XML {
	const format = `<message type="groupchat" id="m%s" from="%s/romeo" to="%s"><body>%s</body></message>`
	return pushhost.AddStanzaID(fmt.Appendf(nil, format, id, verona, to, text), verona, id)
}

// receive reports a message to Juliet, and returns it.
func (s *site) receive(from, id string) pushhost.XML {
	s.settle(juliet)
	m := chat(from, id)
	s.front.Message(juliet, id, m)
	s.settle(juliet)
	return m
}

// settle waits until the events of an account are decided.
func (s *site) settle(account string) {
	require.NoError(s, s.back.Wait(s.limited(), account))
	require.NoError(s, s.front.Wait(s.limited(), account))
	synctest.Wait()
}
