// Package jetstream runs several servers as one for push notifications. Each
// node accepts events of any account, and one node at a time makes the
// decisions for an account. The nodes share a log of all events in NATS
// JetStream, version 2.11 or later.
//
// A host calls [Join] instead of push.New, and uses the [Node] like a
// push.Engine. Each node decides and publishes for a part of the accounts. The
// sessions of an account can be on any node. The cluster guarantees the
// following:
//
//   - When Handle returns without an error, the event is in the log and
//     survives any crash. After a push-enable, all nodes know the registration.
//   - A notification is published once, with two exceptions. If a node fails or
//     is cut off before it has recorded the reply, the notification is
//     published again, and [Status] counts it. With Config.Alone, both sides of
//     a network partition can decide the same event and publish the
//     notification.
//   - When a node has failed, its sessions count as closed after Config.Lease,
//     or after twice that time if the node hangs. Other nodes take over its
//     accounts and send pending notifications. If NATS must elect new leaders,
//     the takeover waits for the election.
//   - If a node was suspended and continues, it cannot change anything that its
//     successor has decided. The log rejects its messages.
//   - Events of accounts without registrations do not leave their node. There
//     is one exception: while Status.Behind is set, the node possibly lacks
//     some registrations, and adds all events to the log.
//
// docs/cluster.md in the repository is the guide for operators. A server
// without its own NATS can run one in its process, with package embedded.
package jetstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/hostcall"
)

// Errors that callers can test for with errors.Is.
var (
	// ErrUnreachable is returned if the log did not answer before the context
	// was done. The event may have been accepted. It is safe to pass the event
	// to Handle again if its stanzas have IDs, because the cluster notifies
	// once for each ID. The returned error also wraps the error of the context.
	ErrUnreachable = errors.New("jetstream: the log of the cluster does not answer")
	// ErrUndecided is returned by Handle for a push-enable. The event is in the
	// log, but the node that decides for the account did not answer before the
	// context was done. Other nodes may not know the registration yet, so do
	// not confirm the request to the client. It is safe to pass the event to
	// Handle again. ErrUndecided wraps ErrUnreachable.
	ErrUndecided = error(undecided{})
	// ErrAlone is returned if the log did not answer, and this node decided the
	// event alone (Config.Alone). Handle also returns the Decision.
	ErrAlone = fmt.Errorf("%w; decided by this node alone", ErrUnreachable)
	// ErrName is returned by Join if another running node has the same
	// Config.Node. If another node with the same name joins later, this node
	// leaves the cluster, and Handle returns ErrName.
	ErrName = errors.New("jetstream: another node has the same name")
	// ErrConfig is wrapped by the error that Join returns if the Config is
	// invalid or does not match the existing cluster.
	ErrConfig = errors.New("jetstream: unusable configuration")
)

// undecided is the type of ErrUndecided. ErrUndecided wraps ErrUnreachable, but
// has its own text, because the log did answer.
type undecided struct{}

func (undecided) Error() string { return "jetstream: the registration is not confirmed yet" }
func (undecided) Unwrap() error { return ErrUnreachable }

// Node is one server of a cluster. It is used like a push.Engine. Create it
// with Join. A nil Node, or a Node that was not created by Join, behaves like a
// closed Node. Its methods accept a nil context. A Node is safe for
// simultaneous use.
type Node struct {
	cfg    Config
	policy *push.Policy
	log    *slog.Logger
	obs    push.Observer
	hooks  hooks
	// hookTimeout is Config.Push.HookTimeout or its default.
	hookTimeout time.Duration

	js     jetstream.JetStream
	names  names
	stream jetstream.Stream // the log
	// snaps is the bucket of snapshots. It also contains the incarnations of
	// the nodes (see partition.Origin) and the format version.
	snaps jetstream.KeyValue
	// snapsStream is the stream in which JetStream stores the bucket snaps.
	snapsStream jetstream.Stream
	regs        jetstream.KeyValue // the bucket of registrations
	replicas    int                // copies of the log when this node joined
	appender    appender

	partitions []*localPartition // all partitions, including those of other nodes
	queues     serviceQueues     // notifications that can be sent
	alone      *aloneDecider     // nil unless Config.Alone is set
	// decisionTimeout limits how long Handle waits for a Decision after the
	// event is in the log. It is timing.Decision, except in some tests.
	decisionTimeout time.Duration
	// settingsHash is a hash of the settings that must be the same on every
	// node and are not stored in NATS.
	settingsHash uint64

	// mu guards the fields below, up to handedOver.
	mu      sync.Mutex
	members *partition.Members
	// compared contains the nodes whose settings this node has already compared
	// with its own.
	compared map[string]partition.Origin
	// stale is set if the log may not match the sessions of this node. Either
	// other nodes thought that this node was dead, or an event of a session did
	// not reach the log.
	stale bool
	// takesPartitions is set when this node starts to ask for its share of the
	// partitions.
	takesPartitions bool
	// handedOver is set when this node leaves and has handed over all
	// partitions.
	handedOver bool

	// incarnationRev is the revision of this node's incarnation in the bucket
	// of snapshots. After Join, only updateIncarnation uses it.
	incarnationRev uint64

	// The fields below, up to badCopies, belong to catchUp, which reads the
	// bucket of registrations.

	// readRevision is the last revision that this node has read from the bucket
	// of registrations.
	readRevision uint64
	logCreated   time.Time // when the log was created
	// bucketShorterSince is the time since which NATS reports a last revision
	// that is lower than readRevision. It is zero if the bucket is as expected.
	bucketShorterSince time.Time
	// entriesMissingSince is the time since which the last entries of the
	// bucket are unreadable. It is zero if they can be read.
	entriesMissingSince time.Time
	readTimeouts        int // consecutive requests without an answer
	// badCopies contains the NATS servers whose copy of the log is missing or
	// outdated.
	badCopies map[string]badCopy

	copyStatus atomic.Pointer[copyStatus]
	// readAt is the time at which this node started its last successful read of
	// the bucket of registrations. It is a duration since the start of the
	// Node.
	readAt atomic.Int64
	// cutOffAt is the time at which this node must assume that it is cut off,
	// unless it receives more heartbeats. It is a duration since the start of
	// the Node.
	cutOffAt atomic.Int64

	// ctx ends when the Node is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// leavingCtx ends earlier, when this node begins to leave the cluster.
	leavingCtx   context.Context
	startLeaving context.CancelFunc
	subs         []*nats.Subscription
	work         sync.WaitGroup // goroutines for which Close waits
	closed       atomic.Bool
	joined       atomic.Bool // this node sends heartbeats

	writeVersion   atomic.Int64 // the format version that this node writes
	raisingVersion atomic.Bool  // this node is raising the cluster's version
	// holdBatches is set while new batches must wait, because this node is
	// about to begin another incarnation.
	holdBatches atomic.Bool
	// storageFull is set while events must wait because the storage of NATS is
	// nearly full.
	storageFull  atomic.Pointer[storageUsage]
	appendBudget atomic.Pointer[appendBudget]
	// settingFaults is the result of the last check of the streams' settings.
	settingFaults atomic.Pointer[settingFaults]
	// republishes is set if NATS forwards new events from the log to the
	// owners.
	republishes atomic.Bool
	// outdated is set if this node cannot read the data of the other nodes,
	// because they run a later version of this program.
	outdated atomic.Bool
	// leaveReason is set when this node leaves the cluster although Close was
	// not called.
	leaveReason atomic.Pointer[error]

	counts     counts
	publishing atomic.Int64 // calls of the Publisher in progress
	logRepeats logRepeats
}

// names contains the names that the cluster uses in NATS. Its methods return
// subjects and keys. The parameter p is the number of a partition.
type names struct {
	stream string // the log
	prefix string // of all subjects
	snaps  string // the bucket of snapshots
	regs   string // the bucket of registrations
	api    string // prefix of the JetStream API
}

// events returns the subject for the events in the log.
func (n names) events(p int) string { return fmt.Sprintf("%s.log.%d.e", n.prefix, p) }

// records returns the subject for the records of owners in the log (see
// partition.Record).
func (n names) records(p int) string { return fmt.Sprintf("%s.log.%d.r", n.prefix, p) }

// log returns a filter for both events and records.
func (n names) log(p int) string { return fmt.Sprintf("%s.log.%d.>", n.prefix, p) }

// node returns the subject for one kind of message to a node.
func (n names) node(node, what string) string {
	return fmt.Sprintf("%s.node.%s.%s", n.prefix, node, what)
}

func (n names) heartbeats() string { return n.prefix + ".beat" }

// owner returns the subject for requests to the owner of a partition.
func (n names) owner(p int) string { return fmt.Sprintf("%s.owner.%d", n.prefix, p) }

// newEvents returns the subject under which NATS forwards new events from the
// log to the owner.
func (n names) newEvents(p int) string { return fmt.Sprintf("%s.hint.%d", n.prefix, p) }

// chunk returns the key of part i of the snapshot with the given ID.
func (n names) chunk(p int, id string, i int) string {
	return fmt.Sprintf("p%d.%s.%d", p, id, i)
}

// manifest returns the key of the manifest of the partition's snapshot.
func (n names) manifest(p int) string { return fmt.Sprintf("p%d", p) }

// chunks returns a filter for the subjects of all parts of the partition's
// snapshots.
func (n names) chunks(p int) string { return fmt.Sprintf("$KV.%s.p%d.>", n.snaps, p) }

// Join makes this server a node of the cluster. The first node also creates the
// streams in JetStream. Join returns when the node can accept events. ctx
// limits only Join, not the life of the Node.
//
// The Node can call the Publisher and the hooks as soon as it has joined. If
// they use the result of Join, guard that variable with a lock.
func Join(ctx context.Context, cfg Config) (*Node, error) {
	return joinAt(ctx, cfg, time.Now)
}

// joinAt is Join with another clock.
func joinAt(ctx context.Context, cfg Config, clock func() time.Time) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	ctx, cfg = contextOrBackground(ctx), cfg.withDefaults()
	js, err := jetstream.New(cfg.Conn, jetstream.WithPublishAsyncTimeout(timing.AnswerLongest))
	api := "$JS.API."
	if cfg.Domain != "" {
		js, err = jetstream.NewWithDomain(
			cfg.Conn, cfg.Domain, jetstream.WithPublishAsyncTimeout(timing.AnswerLongest),
		)
		api = "$JS." + cfg.Domain + ".API."
	}
	if err != nil {
		return nil, fmt.Errorf("jetstream: %w", err)
	}
	policy := cfg.Push.Policy
	n := &Node{
		cfg: cfg, js: js, policy: &policy, log: hostcall.Logger(cfg.Push.Logger),
		names: names{
			stream: strings.ToUpper(cfg.Name) + "_LOG", prefix: cfg.Name,
			snaps: cfg.Name + "_snapshots", regs: cfg.Name + "_registrations", api: api,
		},
	}
	if cfg.Push.Observer != nil {
		n.obs = *cfg.Push.Observer
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.leavingCtx, n.startLeaving = context.WithCancel(n.ctx)
	n.initHooks()
	n.hookTimeout = cmp.Or(cfg.Push.HookTimeout, 5*time.Second)
	n.decisionTimeout = timing.Decision
	n.queues.init(n)
	n.appender.init(n)
	if err := n.setUp(ctx); err != nil {
		n.cancel()
		return nil, err
	}
	me, ended, err := n.beginIncarnation(ctx, clock())
	if err != nil {
		n.cancel()
		return nil, err
	}
	n.compared = make(map[string]partition.Origin)
	n.settingsHash = hashSettings(&cfg.Push)
	n.members = partition.NewMembers(me, cfg.Lease, time.Now())
	for _, e := range ended {
		n.members.Ended(e.Origin, e.lastWritten)
	}
	if cfg.Alone {
		n.alone = newAloneDecider(n)
	}
	common := &partition.Config{
		Policy: n.policy, Writes: n.version, Alive: n.alive, Runs: n.runs, Silent: n.silent,
		SnapshotEvery: cfg.SnapshotEvery, SnapshotAge: time.Minute, ReleaseTimeout: timing.Release,
		Renew: timing.Renew(cfg.Lease),
	}
	if v := cfg.Push.Veto; v != nil {
		common.Veto = func(r *push.Registration, st push.Stanza) string {
			own := *r
			var why string
			if n.callHook(&n.hooks.vetoStanza, own.Account, func() { why = v.VetoStanza(&own, st) }) {
				return why
			}
			return "" // a missed notification is worse than an extra one
		}
	}
	for p := range n.cfg.Partitions {
		n.partitions = append(n.partitions, newLocalPartition(n, p, me, common))
	}
	if n.obs.Started != nil {
		n.callHook(&n.hooks.observer, "", func() { n.obs.Started(time.Now(), cfg.Push.Host, cfg.Push.Policy) })
	}
	err = n.listen(ctx)
	// The node may already have had to leave the cluster, for example because
	// another node with the same name has joined.
	if left := n.leaveReason.Load(); err == nil && left != nil {
		err = *left
	}
	if err != nil {
		_ = n.Close(ctx)
		return nil, err
	}
	n.enableRepublish()
	return n, nil
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// call describes a call of Handle that waits for the log or for a Decision.
type call struct {
	n         *Node
	partition *localPartition
	ev        push.Event
	calledAt  time.Time // when Handle was called
	tooLarge  bool      // the event is too large and was not queued

	// accepted is closed when the event is in the log, or when this node has
	// stopped trying to append it.
	accepted chan struct{}
	inLog    bool // the event is in the log; set before accepted is closed

	id eventID // set when the event is in flight; guarded by partition.mu
	// decided is closed when the call can stop waiting for a Decision. It is
	// nil if the call does not wait for one.
	decided  chan struct{}
	answered bool          // the owner has answered; set before decided is closed
	decision push.Decision // the owner's Decision, if answered is set
}

// wait waits for the owner's Decision. It returns false if ctx ends first, if
// the answer is lost, or if the Node is closed.
func (c *call) wait(ctx context.Context) bool {
	timer := time.NewTimer(c.n.decisionTimeout)
	defer timer.Stop()
	select {
	case <-c.decided:
		return c.answered
	case <-ctx.Done():
	case <-timer.C:
	}
	c.partition.mu.Lock()
	defer c.partition.mu.Unlock()
	delete(c.partition.waiting, c.id)
	return false
}

// Handle accepts an event. If it returns nil, the event is in the log and
// cannot be lost.
//
// For a PushEnable or PushDisable, or if Config.Wait is set, Handle waits for
// the Decision of the node that owns the account. For other events, the
// Decision is empty.
//
// Handle waits for the Decision until ctx is done, and at most a minute. If the
// owner has not answered by then, the Decision is empty too, and for a
// PushEnable the error is ErrUndecided. If Handle returns nil for a PushEnable,
// every node knows the registration.
//
// Other errors are push.ErrClosed, ErrVersion, ErrName, errors that wrap
// push.ErrEvent or push.ErrServiceNotAllowed, and errors that wrap both
// ErrUnreachable and the error of ctx. With Config.Alone, the error is ErrAlone
// if this node decided the event alone.
func (n *Node) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	if n.notJoined() {
		return push.Decision{}, errNotJoined
	}
	if err := push.CheckEvent(ev); err != nil {
		return push.Decision{}, err
	}
	ctx = contextOrBackground(ctx)
	account := ev.Subject().Account
	d := push.Decision{Account: account}
	if enable, ok := ev.(push.PushEnable); ok && !n.policy.Allows(enable.Service) {
		return n.refuseEnable(enable)
	}
	l := n.partitions[partition.Of(account, len(n.partitions))]
	if l.canSkip(ev, account) {
		n.counts.kept.Add(1)
		d.Reason = push.ReasonNoRegistration
		return d, nil
	}
	if n.closed.Load() {
		return d, push.ErrClosed
	}
	if err := n.leaveReason.Load(); err != nil {
		return d, *err
	}
	if n.alone != nil {
		// This node may have sent notifications while it could not reach the
		// log. Add them to the log first, because ev may contain the same
		// stanzas.
		l.queueNotified(account, n.alone.takeNotified(account))
	}
	if _, enable := ev.(push.PushEnable); enable && partition.Size(ev) > partition.MaxEventBytes {
		return d, errTooLarge
	}
	wanted := n.cfg.Wait || waits(ev)
	c := l.queueEvent(ev, wanted)
	if c == nil {
		n.counts.kept.Add(1)
		d.Reason = push.ReasonNoRegistration
		return d, nil
	}
	if c.tooLarge {
		return d, errTooLarge
	}
	if n.alone != nil && l.isUnanswered() && l.withdraw(c) {
		return n.unreachable(ctx, ev, d)
	}
	select {
	case <-c.accepted:
	case <-ctx.Done():
		if l.withdraw(c) {
			return n.unreachable(ctx, ev, d)
		}
		select {
		case <-c.accepted:
		default:
			if n.alone != nil {
				l.abandon()
			}
			return n.unreachable(ctx, ev, d)
		}
	}
	if !c.inLog {
		if n.closed.Load() {
			return d, push.ErrClosed
		}
		return n.unreachable(ctx, ev, d)
	}
	n.counts.accepted.Add(1)
	if wanted && c.wait(ctx) {
		return c.decision, nil
	}
	if _, enable := ev.(push.PushEnable); enable {
		switch {
		case n.closed.Load():
			return d, push.ErrClosed
		case ctx.Err() != nil:
			return d, fmt.Errorf("%w: %w", ErrUndecided, context.Cause(ctx))
		}
		return n.Handle(ctx, ev) // the Decision was lost, so repeat the event
	}
	return d, nil // the event is in the log and will be decided
}

// refuseEnable reports that a client has asked for a push service that the
// policy does not allow, and returns the results of Handle. The event is not
// written to the log, so it has no number, and only this node observes it.
func (n *Node) refuseEnable(ev push.PushEnable) (push.Decision, error) {
	d := push.Decision{Account: ev.Session.Account, Reason: push.ReasonServiceNotAllowed}
	if n.obs.Decided != nil {
		observed := d
		n.callHook(&n.hooks.observer, "", func() { n.obs.Decided(0, time.Now(), ev, &observed, 0) })
	}
	err := fmt.Errorf("%w: %.100q", push.ErrServiceNotAllowed, ev.Service)
	n.warn("a client's request to enable push was refused", -1, err)
	return d, err
}

// errNotJoined is returned by the methods of a Node that Join has not created.
var errNotJoined = fmt.Errorf(
	"%w: it was not created with Join, or Join returned an error", push.ErrClosed,
)

// notJoined reports whether n was not created by Join.
func (n *Node) notJoined() bool { return n == nil || n.js == nil }

// contextOrBackground returns ctx, or context.Background() if ctx is nil.
func contextOrBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// HandleTo is like Handle, and stores the Decision in d, which may be nil.
func (n *Node) HandleTo(ctx context.Context, ev push.Event, d *push.Decision) error {
	got, err := n.Handle(ctx, ev)
	if d != nil {
		*d = got
	}
	return err
}

var _ push.EventHandler = (*Node)(nil)

// waits reports whether Handle must wait for the owner's Decision on ev even if
// Config.Wait is not set.
func waits(ev push.Event) bool {
	switch ev.(type) {
	case push.PushEnable, push.PushDisable:
		return true
	default:
		return false
	}
}

// unreachable returns the results of Handle for an event that the log has not
// accepted in time. With Config.Alone, this node makes the Decision.
func (n *Node) unreachable(ctx context.Context, ev push.Event, d push.Decision) (push.Decision, error) {
	n.counts.refuse()
	cause := context.Cause(ctx)
	if n.alone != nil {
		if got, ok := n.alone.decide(ev); ok {
			n.counts.alone.Add(1)
			if cause == nil {
				return got, ErrAlone
			}
			return got, fmt.Errorf("%w: %w", ErrAlone, cause)
		}
	}
	unreachable := ErrUnreachable
	if full := n.storageFull.Load(); full != nil {
		unreachable = fmt.Errorf("%w: its store is nearly full: %v", ErrUnreachable, full)
	}
	if err := n.unsafe(); err != nil {
		unreachable = fmt.Errorf("%w: events wait: %w", ErrUnreachable, err)
	}
	if cause == nil {
		return d, unreachable
	}
	return d, fmt.Errorf("%w: %w", unreachable, cause)
}

// Inspect returns the status of an account from the node that owns it. The
// error is push.ErrClosed, or wraps ErrUnreachable and the error of ctx.
func (n *Node) Inspect(ctx context.Context, account string) (push.AccountStatus, error) {
	if n.notJoined() {
		return push.AccountStatus{}, errNotJoined
	}
	ctx = contextOrBackground(ctx)
	p := partition.Of(account, len(n.partitions))
	st := push.AccountStatus{Account: account}
	if account == "" {
		return st, nil // no account has an empty name
	}
	var last error
	for {
		try, stop := context.WithTimeout(ctx, timing.Inspect)
		msg, err := n.cfg.Conn.RequestWithContext(try, n.names.owner(p), []byte(account))
		stop()
		if err == nil {
			if err = partition.Decode(msg.Data, &st); err == nil {
				return st, nil
			}
		}
		last = err
		if n.closed.Load() {
			return st, push.ErrClosed
		}
		if !sleep(ctx, 100*time.Millisecond) {
			return st, fmt.Errorf("%w: %w: %w", ErrUnreachable, context.Cause(ctx), last)
		}
	}
}

// Services returns the status of the push services to which this node
// publishes, ordered by name.
func (n *Node) Services() []push.ServiceStatus {
	if n.notJoined() {
		return nil
	}
	return n.queues.status()
}

// Host returns Config.Push.Host.
func (n *Node) Host() string {
	if n.notJoined() {
		return ""
	}
	return n.cfg.Push.Host
}

// Policy returns the policy of the cluster.
func (n *Node) Policy() push.Policy {
	if n.notJoined() {
		return push.Policy{}
	}
	return n.cfg.Push.Policy
}

// alive reports whether an incarnation of a node is alive.
func (n *Node) alive(o partition.Origin) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members.Alive(time.Now(), o)
}

// runs reports whether the process of an incarnation is still running.
func (n *Node) runs(o partition.Origin) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members.Runs(time.Now(), o)
}

// silent returns the time since the last sign of life of an incarnation.
func (n *Node) silent(o partition.Origin) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members.Silent(time.Now(), o)
}
