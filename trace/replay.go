package trace

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/deadline"
)

// Replay decides the events of a trace, using the times in the trace. The same
// trace always gives the same lines. A Replay is not safe for simultaneous use.
type Replay struct {
	output   func(*Line)
	observer push.Observer
	policy   *push.Policy
	started  int64 // Config.Started of the last config line
	replies  replies
	begun    bool // set after the first line
	// startMissing is set for a recording whose first lines are missing.
	startMissing bool
	changePolicy func(p *push.Policy) // set by Try
	differences  int                  // result of Differences
	incomparable int                  // result of Incomparable
	accounts     map[string]*account
	services     map[string]*service
	queue        deadline.Queue[*node]

	// The fields below are reused for each line, to allocate less memory.

	d            push.Decision
	keys         []push.Key
	outLine      Line
	lastSent     push.Notification
	dueEffects   push.Effects
	sendEffects  push.Effects
	replyEffects push.Effects
	notNotified  bool // always false; Line.Notify can point to it
	seconds      int64
}

// replies says where the replies of push services come from, and whether the
// replay or the trace determines when to publish.
type replies uint8

const (
	// alwaysAccepted means that every publish succeeds at once.
	alwaysAccepted replies = iota
	// tracedReplies means that the trace contains the replies. The replay
	// decides when to publish.
	tracedReplies
	// recordedPublishes means that the trace contains all publishes, replies
	// and drops. The replay repeats them at their times.
	recordedPublishes
)

// node is an account or a service in the queue of deadlines.
type node struct {
	deadline.Item
	account *account
	service *service
}

// account is the state of an account in a replay.
type account struct {
	*push.Account
	name    string
	node    node
	flights map[push.Key]*flight
	// lastPrune is when Prune was called last. It is not used for recordings.
	lastPrune time.Time
	// pruneAt is the time of the recorded Engine's next call of Prune, or zero.
	pruneAt time.Time
	// changedAt is when the recorded Engine has last changed the account, at a
	// line or with its timer.
	changedAt time.Time
	// startUnknown is set if the account existed before the trace began. Its
	// earlier notifications are then unknown.
	startUnknown bool
	// queued contains the registrations that Due has returned in the replay of
	// a recording, and that have no publish line yet.
	queued []push.Key
	// excluded is set if decisions for this account cannot be compared. This is
	// the case if a notification was pending when the recording began, because
	// the recording does not contain this notification.
	excluded bool
	// complete contains the registrations that certainly have no notification
	// from the time before the recording.
	complete map[push.Key]bool
	// tooOld counts, for each registration, the stanzas that the replay dropped
	// at the time tooOldAt because of their age. They are subtracted when the
	// recorded drop is read.
	tooOld   map[push.Key]int
	tooOldAt time.Time
}

// flight is a publish without a reply.
type flight struct {
	notification  push.Notification
	sentAt        time.Time
	replyDeadline time.Time // when to stop waiting for the reply, or zero
}

// service is the state of a push service in a replay.
type service struct {
	gate      *push.Service // limits the publishes in flight
	node      node
	readyKeys []readyKey // the registrations that wait for gate, oldest first
	// unadmitted counts the recorded publishes that gate has refused. It has
	// still subtracted each of them when the reply came.
	unadmitted int
}

// readyKey identifies a registration whose notification is due.
type readyKey struct {
	a *account
	k push.Key
}

// NewReplay returns a Replay that calls the function output for each line of
// its output. The Line is only valid until this function returns.
func NewReplay(output func(*Line)) *Replay {
	return &Replay{
		output:   output,
		policy:   &push.Policy{Causes: 4096},
		accounts: make(map[string]*account),
		services: make(map[string]*service),
	}
}

// Observe sets an Observer. The replay calls it in the same way as an Engine
// would. Call Observe before the first Step.
func (r *Replay) Observe(o *push.Observer) { r.observer = *push.Observers(&push.Observer{}, o) }

// Differences returns the number of lines of kind "difference" so far.
func (r *Replay) Differences() int { return r.differences }

// Incomparable returns the number of accounts that could not be compared with
// the recording. When the recording began, these accounts had a pending
// notification that the recording does not contain.
func (r *Replay) Incomparable() int { return r.incomparable }

// Inspect returns the status of an account at the given time.
func (r *Replay) Inspect(account string, now time.Time) push.AccountStatus {
	if a := r.accounts[account]; a != nil {
		return a.Status(now)
	}
	return push.AccountStatus{Account: account}
}

// Services returns the status of the push services in the trace, ordered by
// name.
func (r *Replay) Services() []push.ServiceStatus {
	list := make([]push.ServiceStatus, 0, len(r.services))
	for _, name := range slices.Sorted(maps.Keys(r.services)) {
		s := r.services[name]
		list = append(list, push.ServiceStatus{
			Service:  name,
			InFlight: s.gate.InFlight() + s.unadmitted,
			Waiting:  len(s.readyKeys),
			Broken:   s.gate.Broken(),
		})
	}
	return list
}

// Run reads a trace to its end. At the end it returns io.EOF. If it returns
// another error, the lines before the error have been replayed.
func (r *Replay) Run(in *Reader) error {
	for {
		rec, err := in.Next()
		if err != nil {
			return err
		}
		if err := r.Step(rec); err != nil {
			return &Error{rec.Line, err}
		}
	}
}

// Step processes one line of the trace. It returns an error only for an
// unusable config line.
func (r *Replay) Step(rec *Record) error {
	if rec.Config != nil {
		return r.configure(rec.Config)
	}
	now := rec.Time()
	if !r.begun {
		if err := r.beginWithoutConfig(rec, now); err != nil {
			return err
		}
	}
	r.Advance(now)
	if a := r.accounts[rec.account()]; a != nil && r.replies == recordedPublishes {
		r.catchUp(a, now)
	}
	switch {
	case rec.Event != nil:
		r.handleEvent(rec, now)
	case rec.Reply != nil && r.replies != alwaysAccepted:
		r.handleReply(rec.Reply, now)
	case rec.Account != nil:
		r.applyAccount(rec.Account, now)
		r.applyClaims(rec)
	case rec.Sent != nil && r.replies == recordedPublishes:
		r.recordedSent(rec.Sent, now)
	case rec.Dropped != nil && r.replies == recordedPublishes:
		r.recordedDrop(rec.Dropped, now)
	}
	if a := r.accounts[rec.account()]; a != nil && r.replies == recordedPublishes {
		a.changedAt = now
		a.dequeueEmpty(now)
		a.schedulePrune(now)
	}
	return nil
}

// account returns the account that a line is about, or "".
func (rec *Record) account() string {
	switch {
	case rec.Event != nil:
		return rec.Event.Subject().Account
	case rec.Reply != nil:
		return rec.Reply.User
	case rec.Account != nil:
		return rec.Account.Account
	case rec.Sent != nil:
		return rec.Sent.User
	case rec.Dropped != nil:
		return rec.Dropped.User
	}
	return ""
}

// earlier returns the earlier of two times. The zero time stands for never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// configure applies a config line. If the line shows that the server was
// restarted, or contains another policy, configure discards all state.
func (r *Replay) configure(c *Config) error {
	p := push.Policy(c.Policy)
	if p.Causes == 0 {
		p.Causes = r.policy.Causes
	}
	if r.changePolicy != nil {
		r.changePolicy(&p)
	}
	if err := p.Validate(); err != nil {
		return fmt.Errorf("policy: %w", err)
	}
	if r.begun && c.Started == r.started && reflect.DeepEqual(p, *r.policy) {
		return nil // the next file of the same recording
	}
	r.queue = deadline.Queue[*node]{}
	clear(r.accounts)
	clear(r.services)
	r.policy = &p
	r.started = c.Started
	r.begun = true
	r.startMissing = false
	switch {
	case r.changePolicy != nil:
		r.replies = alwaysAccepted
	case c.Replies == "trace":
		r.replies = tracedReplies
	case c.Replies == "recorded":
		r.replies = recordedPublishes
	default:
		r.replies = alwaysAccepted
	}
	if r.observer.Started != nil {
		r.observer.Started(time.UnixMilli(c.Started), c.Host, p)
	}
	return nil
}

// Advance sets the time to now, sends notifications that are due, and ends
// publishes whose replies are overdue. At the end of a trace, call Advance with
// a time that is late enough for all pending notifications. For a recording,
// which contains its publishes, Advance has no effect.
func (r *Replay) Advance(now time.Time) {
	for r.replies != recordedPublishes {
		at := r.queue.Next()
		n, ok := r.queue.Pop(now)
		if !ok {
			return
		}
		if n.service != nil {
			r.publishReady(n.service, at)
			continue
		}
		a := n.account
		for _, k := range overdueReplies(a.flights, at) {
			r.endPublish(a, k, push.Reply{Missing: true}, at)
		}
		r.publishDue(a, at)
	}
}

// Finish advances the time until nothing more can be sent. If a notification
// waits for a reply that the trace does not contain, it remains pending.
func (r *Replay) Finish() {
	if r.replies == recordedPublishes {
		return
	}
	var last time.Time
	for range 10000 {
		at := r.queue.Next()
		if at.IsZero() || !last.IsZero() && at.Sub(last) > 24*time.Hour {
			return
		}
		last = at
		r.Advance(at)
	}
}

// overdueReplies returns the sorted keys of the publishes whose reply is late.
func overdueReplies(flights map[push.Key]*flight, now time.Time) (keys []push.Key) {
	for k, f := range flights {
		if !f.replyDeadline.IsZero() && !now.Before(f.replyDeadline) {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, push.Key.Compare)
	return keys
}

func (r *Replay) account(name string) *account {
	a := r.accounts[name]
	if a == nil {
		a = &account{Account: push.NewAccount(name, r.policy, nil), name: name}
		a.node.account = a
		r.accounts[name] = a
	}
	return a
}

// handleEvent decides the event of a line.
func (r *Replay) handleEvent(rec *Record, now time.Time) {
	name := rec.Event.Subject().Account
	if name == "" {
		r.d = push.Decision{Reason: push.ReasonUnknownSession}
		r.outputDecision(rec)
		return
	}
	a := r.account(name)
	facts := push.Facts{Now: now, Number: rec.Number}
	if r.replies == recordedPublishes {
		if a.Idle(now) { // the server has removed the account from memory
			a.Account = push.NewAccount(name, r.policy, a.Registrations())
			a.startUnknown = false
		}
	} else if now.Sub(a.lastPrune) > time.Hour { // an Engine uses a timer
		a.Prune(now)
		a.lastPrune = now
	}
	if rec.Decided != nil {
		facts.Chats = rec.Decided.Answers.Chats
		facts.Elsewhere = rec.Decided.Answers.Elsewhere
		facts.Veto = recordedVeto(rec.Event, rec.Decided.Answers.Vetoes)
	}
	r.addMissingState(a, rec, now)
	a.Handle(rec.Event, facts, &r.d)
	if r.replies == recordedPublishes {
		a.queueDue(now, &r.d.Effects)
	}
	r.outputDecision(rec)
	r.outputEffects(a, &r.d.Effects, now)
	if r.observer.Decided != nil {
		r.observer.Decided(rec.Number, now, rec.Event, &r.d, 0)
	}
	if rec.Decided != nil && canNotify(rec.Type) {
		r.compareDecision(a, rec)
	}
	if _, gone := rec.Event.(push.AccountRemoved); gone && r.replies != recordedPublishes {
		r.forget(a, now)
		return
	}
	r.publishDue(a, now)
}

// addFlight records that the publish of r.lastSent has no reply yet.
func (r *Replay) addFlight(a *account, now, deadline time.Time) {
	if a.flights == nil {
		a.flights = make(map[push.Key]*flight)
	}
	a.flights[r.lastSent.Key] = &flight{r.lastSent, now, deadline}
}

// publishDue publishes the notifications of an account that are due, and sets
// the account's next deadline.
func (r *Replay) publishDue(a *account, now time.Time) {
	if r.replies == recordedPublishes {
		return
	}
	r.dueEffects.Reset()
	r.keys = a.Due(now, r.keys[:0], &r.dueEffects)
	r.reportEffects(a, &r.dueEffects, now)
	for _, k := range r.keys {
		s := r.service(k.Service)
		s.readyKeys = append(s.readyKeys, readyKey{a, k})
	}
	for _, k := range r.keys {
		r.publishReady(r.service(k.Service), now)
	}
	r.setDeadline(a)
}

// setDeadline sets the time at which Advance must process the account.
func (r *Replay) setDeadline(a *account) {
	next := a.Next()
	for _, f := range a.flights {
		next = earlier(next, f.replyDeadline)
	}
	r.queue.Set(&a.node, next)
}

func (r *Replay) service(name string) *service {
	s := r.services[name]
	if s == nil {
		s = &service{gate: push.NewService(r.policy)}
		s.node.service = s
		r.services[name] = s
	}
	return s
}

// publishReady publishes ready notifications as fast as the service accepts
// them. Unlike an Engine, it tries a broken service with one publish at a time.
func (r *Replay) publishReady(s *service, now time.Time) {
	for len(s.readyKeys) > 0 {
		ok, at := s.gate.Admit(now)
		if !ok {
			r.queue.Set(&s.node, at)
			return
		}
		f := s.readyKeys[0]
		if len(s.readyKeys) > 1 {
			s.readyKeys = s.readyKeys[1:]
		} else {
			s.readyKeys = s.readyKeys[:0] // keep the memory for later
		}
		e := &r.sendEffects
		e.Reset()
		n, ok := f.a.Begin(f.k, now, e)
		r.reportEffects(f.a, e, now)
		switch {
		case !ok:
			s.gate.Cancel()
		case r.replies == tracedReplies:
			r.outputPublish(n, now)
			r.addFlight(f.a, now, now.Add(r.replyTimeout()))
		default:
			r.outputPublish(n, now)
			e.Reset()
			res := f.a.End(f.k, push.Reply{}, now, e)
			s.gate.End(n.Account, push.Reply{}, now)
			if r.observer.Replied != nil {
				r.observer.Replied(now, &r.lastSent, push.Reply{}, res, 0)
			}
			r.reportEffects(f.a, e, now)
		}
		r.setDeadline(f.a)
	}
}

func (r *Replay) replyTimeout() time.Duration {
	if r.policy.ReplyTimeout > 0 {
		return r.policy.ReplyTimeout
	}
	return 30 * time.Second
}

// handleReply ends the publish that a line answers.
func (r *Replay) handleReply(rep *Reply, now time.Time) {
	a := r.accounts[rep.User]
	if a == nil {
		return
	}
	if _, ok := a.flights[rep.Key]; !ok {
		return
	}
	res := r.endPublish(a, rep.Key, rep.Reply, now)
	if rep.Outcome != "" && res.Outcome.String() != rep.Outcome {
		text := fmt.Sprintf("%s, recorded was %s", res.Outcome, rep.Outcome)
		r.outputDifference(a, differenceAt(now, rep.Key, "reply", text))
	}
	r.publishDue(a, now)
}

// endPublish passes the reply to a publish in flight to the account.
func (r *Replay) endPublish(a *account, k push.Key, reply push.Reply, now time.Time) push.Result {
	f := a.flights[k]
	delete(a.flights, k)
	r.replyEffects.Reset()
	res := a.End(k, reply, now, &r.replyEffects)
	if r.replies == recordedPublishes {
		if reply.OK() {
			a.markComplete(k)
		}
		a.queueDue(now, &r.replyEffects)
		a.addTooOld(&r.replyEffects, now)
	}
	s := r.service(k.Service)
	s.gate.End(a.name, reply, now)
	if !reply.OK() {
		r.outputFailure(a, k, reply, res, now)
	}
	if r.observer.Replied != nil {
		r.observer.Replied(now, &f.notification, reply, res, now.Sub(f.sentAt))
	}
	r.reportEffects(a, &r.replyEffects, now)
	if r.replies != recordedPublishes {
		r.publishReady(s, now)
		r.setDeadline(a)
	}
	return res
}
