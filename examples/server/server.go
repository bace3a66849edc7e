package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/keep"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushlink"
)

// This file contains the Server: its settings, its start and its end.

// Server is a small XMPP server for clients and components. It connects to
// other servers only for push notifications.
type Server struct {
	cfg      Config
	domain   string
	log      *slog.Logger
	push     *pushHost
	accounts sync.Map // of bare JID to *account

	// Stored data; see storage.go.
	db       *keep.Keep
	messages atomic.Int64 // the number of the latest message in the database
	quotas   quotas

	// Logins and stanzas.
	strangers strangers
	saltKey   string // the secret from which the salts of SCRAM are derived
	addresses addresses

	// Optional parts.
	tls          *tls.Config    // nil until UseTLS is called
	certificate  *certificate   // nil until UseTLS is called
	uploads      string         // the URL of the upload service, or empty
	link         *pushlink.Link // nil without Config.S2S
	linkListener net.Listener   // nil without Config.S2S
	cluster      *clustered     // nil for a single server

	// stopping is set while the server stops. If it stores its data, the
	// sessions continue after the next start, although their connections end.
	stopping atomic.Bool
	closing  chan struct{}  // closed when Close begins
	serving  sync.WaitGroup // the goroutines that Close waits for

	// mu guards the fields below.
	mu         sync.Mutex
	components map[string]*stream // by domain
	listeners  []net.Listener
	streams    map[*stream]struct{}
}

// NewServer returns a server without accounts. It does not listen yet. After an
// error, the program must exit, because some parts may already be running.
func NewServer(cfg Config) (*Server, error) {
	domain, err := jid.Parse(cfg.Domain)
	if err != nil || domain.Domain().String() != domain.String() {
		return nil, fmt.Errorf("%q is not a domain", cfg.Domain)
	}
	cfg.ResumeTimeout = max(cfg.ResumeTimeout, 0) // the value is sent to clients
	s := &Server{
		cfg:        cfg,
		domain:     domain.String(),
		log:        cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		quotas:     quotas{authors: make(map[string]*author)},
		saltKey:    newID(),
		closing:    make(chan struct{}),
		components: make(map[string]*stream),
		streams:    make(map[*stream]struct{}),
		strangers:  strangers{pausedUntil: make(map[attempt]time.Time)},
	}
	if cfg.Certificate != nil {
		if err := s.UseTLS(cfg.Certificate...); err != nil {
			return nil, err
		}
	}
	s.db, err = keep.Open(cfg.Data, "server.db", schemaSteps, s.log)
	if err != nil {
		return nil, err
	}
	if err := s.start(); err != nil {
		s.db.Close()
		return nil, err
	}
	return s, nil
}

// start starts the push Engine, and the parts that it publishes through.
func (s *Server) start() error {
	if err := s.countMessages(); err != nil {
		return err
	}
	if s.cfg.S2S != "" {
		if err := s.newLink(); err != nil {
			return err
		}
	}
	if _, err := newPushHost(s); err != nil {
		return err
	}
	if s.cluster != nil {
		if err := s.cluster.start(); err != nil {
			return err
		}
	}
	if s.link != nil {
		s.serveLink()
	}
	return nil
}

// Config contains the server's settings.
type Config struct {
	Domain string
	// ComponentSecret is the password of the components that are not in
	// ServiceSecrets. Whoever knows it can use any of their names.
	ComponentSecret string
	// ServiceSecrets contains the passwords of single components, by domain.
	ServiceSecrets map[string]string
	// DefaultAccounts is set if the server has chosen the accounts and their
	// passwords, and not the operator; see owners.go.
	DefaultAccounts bool
	// AckDelay is how long a client may take to acknowledge a stanza. After
	// that, its device is notified.
	AckDelay time.Duration
	// ResumeTimeout is how long a client can resume its session after a
	// connection loss (XEP-0198). Meanwhile, the session is hibernated. The
	// push Engine can extend this time.
	ResumeTimeout time.Duration
	// StrangersPerAddress limits the connections from one address that have not
	// logged in yet. If zero, 100 is used. A negative value means no limit.
	// Connections from this machine are not counted.
	StrangersPerAddress int
	// Policy is the policy of the push Engine.
	Policy push.Policy
	// Store stores the push registrations. If nil, they are in memory, as the
	// accounts are without Data.
	Store push.Store
	// Data is the folder for data that must survive a restart. If empty, the
	// data is in memory.
	Data     string
	Observer *push.Observer
	Logger   *slog.Logger
	// Certificate contains the files for UseTLS. If nil, NewServer does not
	// call that method.
	Certificate []string
	// S2S is the address for the servers of push services on other domains; see
	// link.go. It requires Certificate. If empty, the server does not connect
	// to other domains.
	S2S string
	// Link contains further settings for these connections.
	Link pushlink.Config
	// WebPush configures Web Push for browsers; see webpush.go.
	WebPush WebPush
	// Cluster makes the server a node of a cluster; see cluster.go.
	Cluster ClusterConfig
}

// AddAccount creates an account.
func (s *Server) AddAccount(name, password string) error {
	j, err := jid.New(name, s.domain, "")
	if err != nil || name == "" {
		return fmt.Errorf("%q is not the name of an account", name)
	}
	s.accounts.Store(j.String(), newAccount(s, j, password))
	return nil
}

// Close closes all connections and sends pending notifications. If the server
// stores its data, sessions can be resumed after the next start. Otherwise they
// end. If the database keeps failing, its last changes are lost, and Close
// returns an error. The server has confirmed none of them.
//
// ctx limits only the time for notifications. Before that, Close waits for the
// stanzas that it has read, which can take long in a cluster; see waitForLog.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	if !s.stopping.Swap(true) {
		close(s.closing)
	}
	for _, l := range s.listeners {
		l.Close()
	}
	s.mu.Unlock()
	if !s.db.Durable {
		for a := range s.allAccounts() {
			s.route(a.endAll("system-shutdown")...)
		}
	}
	s.closeStreams(func(stream *stream) bool { return stream.space == element.NSClient })
	if s.cluster != nil {
		defer s.cluster.close()
	}
	// Close the Engine after the streams of clients, and before those of
	// components and the link, which carry its last notifications.
	stop := s.reportedUntil()
	err := s.push.Close(ctx)
	if !losesAlerts(err) {
		s.saveStop(stop)
	}
	if s.link != nil {
		s.link.Close()
	}
	s.closeStreams(func(*stream) bool { return true })
	s.serving.Wait()
	for a := range s.allAccounts() {
		a.stopTimers()
	}
	return errors.Join(err, s.db.Close())
}

// commitPatience is how long failed commits are repeated for streams that are
// closing. Another program may have locked the database for a moment. But a
// stream that waits for a full disk would never end.
const commitPatience = 3 * time.Second

// closeStreams closes the streams for which match returns true. It waits until
// everything that was read from them is handled.
func (s *Server) closeStreams(match func(*stream) bool) {
	giveUp := time.AfterFunc(commitPatience, s.db.StopRetrying)
	defer giveUp.Stop()
	var closing []*stream
	s.mu.Lock()
	for stream := range s.streams {
		if match(stream) {
			closing = append(closing, stream)
		}
	}
	s.mu.Unlock()
	for _, stream := range closing {
		stream.close("system-shutdown")
	}
	for _, stream := range closing {
		<-stream.readEnded
	}
}

// newID returns a unique string that cannot be guessed.
func newID() string { return strings.ToLower(rand.Text()) }

// A panic in this server ends only the stream for which the code was running,
// because callSafely calls all code that runs for a stream or a timer. Code
// that handles stanzas must release its locks with defer. The exceptions, where
// a panic ends the process, are the functions that are passed to Keep.After and
// stream.afterWrite, and clustered.sendSession.
//
// After a panic, the client's session is hibernated, as after a lost
// connection. The stanza that caused the panic counts as handled. Otherwise the
// client would send it again and again.

// errBroken ends a stream after a panic.
var errBroken = errors.New("internal error")

// callSafely calls f. If f panics, callSafely logs the panic and returns an
// error that wraps errBroken. what describes f in the log.
func (s *Server) callSafely(what string, f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", errBroken, r)
			s.log.Error("this server's code panicked",
				"in", what, "panic", r, "stack", string(debug.Stack()))
		}
	}()
	return f()
}

// runSafely is like callSafely, for functions that return no error.
func (s *Server) runSafely(what string, f func()) {
	_ = s.callSafely(what, func() error {
		f()
		return nil
	})
}
