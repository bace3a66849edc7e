package trace

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/deadline"
)

// Line is one line of a replay's output. Kind determines which fields are set.
type Line struct {
	// Kind is "decision", "publish", "reply", "registration", "resume-timeout",
	// "drop" or "difference". A line of kind "difference" means that this
	// replay did something else than the recorded server: it made another
	// decision, sent another notification, or handled a reply in another way.
	// Text then describes the difference.
	Kind string `json:"kind"`
	// At is the time in the trace, in milliseconds.
	At int64 `json:"at"`
	// Event is the number of the event to which a decision belongs.
	Event uint64 `json:"event,omitempty"`
	Type  string `json:"type,omitempty"`
	User  string `json:"user,omitempty"`
	// Session is set for a resume-timeout, for a decision about an unknown
	// session, and if a session gained or lost a registration.
	Session string `json:"session,omitempty"`
	Service string `json:"service,omitempty"`
	// Node is nil if there is no registration.
	Node   *string `json:"node,omitempty"`
	Notify *bool   `json:"notify,omitempty"`
	Class  string  `json:"class,omitempty"`
	Rule   string  `json:"rule,omitempty"`
	// Match is the number of the match element that accepted the stanza
	// (Push 2.0). The first element of a registration has the number 1.
	Match  int    `json:"match,omitempty"`
	Change string `json:"change,omitempty"`
	// In a line of kind "resume-timeout", Seconds is how long the host should
	// keep the session resumable. 0 means the host's normal timeout.
	Seconds *int64 `json:"seconds,omitempty"`
	// Reason is the token of a push.Reason. In a line of kind "reply", it is
	// the token of a push.Outcome. Text contains the reason in words.
	Reason string `json:"reason,omitempty"`
	Text   string `json:"text,omitempty"`
	// Detail contains further information, such as the error condition that
	// disabled a registration.
	Detail  string   `json:"detail,omitempty"`
	Stanzas []string `json:"stanzas,omitempty"`
	Count   *int     `json:"count,omitempty"`
	// Events are the numbers of the events that caused a publish or drop.
	Events []uint64 `json:"events,omitempty"`
	// Try is the number of the attempt to publish. It is 0 for the first
	// attempt.
	Try int `json:"try,omitempty"`
}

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

type account struct {
	*push.Account
	name    string
	node    node
	flights map[push.Key]*flight
	// lastPrune is when Prune was called last. It is not used for recordings.
	lastPrune time.Time
	// pruneAt is when the recorded Engine has called Prune next, or zero.
	pruneAt time.Time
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

// addTooOld adds the stanzas that were dropped for their age to a.tooOld.
func (a *account) addTooOld(e *push.Effects, now time.Time) {
	if !a.tooOldAt.Equal(now) {
		a.tooOld = nil
		a.tooOldAt = now
	}
	for _, d := range e.Drops {
		if d.Reason != push.ReasonTooOld {
			continue
		}
		if a.tooOld == nil {
			a.tooOld = make(map[push.Key]int)
		}
		a.tooOld[d.Key] += d.Count
	}
}

// flight is a publish without a reply.
type flight struct {
	notification  push.Notification
	sentAt        time.Time
	replyDeadline time.Time // when to stop waiting for the reply, or zero
}

type service struct {
	gate      *push.Service
	node      node
	readyKeys []readyKey
}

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
			InFlight: s.gate.InFlight(),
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
	case rec.Sent != nil && r.replies == recordedPublishes:
		r.recordedSent(rec.Sent, now)
	case rec.Dropped != nil && r.replies == recordedPublishes:
		r.recordedDrop(rec.Dropped, now)
	}
	if a := r.accounts[rec.account()]; a != nil && r.replies == recordedPublishes {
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

// catchUp does what the timer of the recorded Engine has done for an account
// before now. Some of that has no line in a recording. For example, a waiting
// call becomes a missed call when it can no longer ring.
//
// The effects are reported with the time now. A timer fires a little late, and
// now is the time at which it has fired if the line is a drop.
func (r *Replay) catchUp(a *account, now time.Time) {
	var last time.Time
	for {
		at := earlier(a.Next(), a.pruneAt)
		if !at.After(last) || at.After(now) {
			return
		}
		last = at
		if at.Equal(a.pruneAt) {
			a.pruneAt = time.Time{}
			a.Prune(at)
		}
		e := &r.dueEffects
		e.Reset()
		a.queueDue(at, e)
		r.reportEffects(a, e, now)
		a.addTooOld(e, now)
		a.dequeueEmpty(at)
		a.schedulePrune(at)
	}
}

// queueDue calls Due where the recorded Engine has called it.
func (a *account) queueDue(now time.Time, e *push.Effects) {
	a.queued = a.Due(now, a.queued, e)
}

// dequeueEmpty calls Begin for the queued registrations whose notification was
// dropped. The recorded Engine has done that too, but there was no publish to
// record. Without the call, the account would never be idle again.
func (a *account) dequeueEmpty(now time.Time) {
	if len(a.queued) == 0 {
		return
	}
	waiting := a.Waiting()
	a.queued = slices.DeleteFunc(a.queued, func(k push.Key) bool {
		if hasRegistration(waiting, k) {
			return false
		}
		a.Begin(k, now, nil)
		return true
	})
}

func hasRegistration(list []push.RegistrationStatus, k push.Key) bool {
	return slices.ContainsFunc(list, func(r push.RegistrationStatus) bool { return r.Key == k })
}

// schedulePrune is called after the account has changed. It chooses the time
// for Prune as an Engine does.
func (a *account) schedulePrune(now time.Time) {
	if a.Idle(now) { // an Engine removes the account from memory
		a.pruneAt = time.Time{}
		return
	}
	a.pruneAt = earlier(a.pruneAt, a.NextPrune(now))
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
	if r.begun && c.Started == r.started && p == *r.policy {
		return nil // the next file of the same recording
	}
	r.queue = deadline.Queue[*node]{}
	clear(r.accounts)
	clear(r.services)
	r.policy, r.started, r.begun = &p, c.Started, true
	switch c.Replies {
	case "trace":
		r.replies = tracedReplies
	case "recorded":
		r.replies = recordedPublishes
	default:
		r.replies = alwaysAccepted
	}
	if r.startMissing = false; r.changePolicy != nil {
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
	var last time.Time
	for range 10000 {
		if r.replies == recordedPublishes {
			return
		}
		at := r.queue.Next()
		if at.IsZero() || !last.IsZero() && at.Sub(last) > 24*time.Hour {
			return
		}
		last = at
		r.Advance(at)
	}
}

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

func (r *Replay) handleEvent(rec *Record, now time.Time) {
	subject := rec.Event.Subject()
	name, session := subject.Account, subject.ID
	if name == "" {
		r.d = push.Decision{Reason: push.ReasonUnknownSession}
		r.outputDecision(name, rec, session)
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
		facts.Elsewhere, facts.Veto = recordedAnswers(rec.Event, &rec.Decided.Answers)
	}
	r.addMissingState(a, rec, now)
	a.Handle(rec.Event, facts, &r.d)
	if r.replies == recordedPublishes { // the Engine does this too, so drops get the recorded times
		a.queueDue(now, &r.d.Effects)
	}
	r.outputDecision(name, rec, session)
	r.outputEffects(a, &r.d.Effects, now)
	if r.observer.Decided != nil {
		r.observer.Decided(rec.Number, now, rec.Event, &r.d, 0)
	}
	if rec.Decided != nil && canNotify(rec.Type) {
		if text := rec.Decided.difference(RecordedOf(&r.d)); text != "" {
			for _, v := range rec.Decided.Verdicts {
				if v.Reason == push.ReasonSeen.String() && a.mayHavePending(v.Key) {
					r.excludeAccount(a) // it was notified, or is to be, since before the recording
				}
			}
			r.outputDifference(a, rec.At, push.Key{}, rec.Number, rec.Type, text)
		}
	}
	if _, gone := rec.Event.(push.AccountRemoved); gone && r.replies != recordedPublishes {
		r.forget(a, now)
		return
	}
	r.publishDue(a, now)
}

func (r *Replay) outputDecision(name string, rec *Record, session string) {
	d := &r.d
	base := Line{Kind: "decision", At: rec.At, Event: rec.Number, Type: rec.Type, User: name}
	if d.Reason != push.ReasonNone {
		r.outLine = base
		r.outLine.Notify, r.outLine.Rule, r.outLine.Reason, r.outLine.Text = &r.notNotified, push.RuleNone.String(),
			d.Reason.String(), d.Reason.Sentence()
		if d.Reason == push.ReasonUnknownSession {
			r.outLine.Session = session
		}
		r.output(&r.outLine)
		return
	}
	for i := range d.Verdicts {
		v := &d.Verdicts[i]
		r.outLine = base
		l := &r.outLine
		l.Service, l.Node, l.Notify = v.Service, &v.Node, &v.Notify
		l.Class, l.Rule, l.Reason, l.Text, l.Detail = v.Class.String(), v.Rule.String(),
			v.Reason.String(), v.Reason.Sentence(), v.Detail
		l.Stanzas, l.Match = v.Stanzas, v.Match
		r.output(l)
	}
}

func (r *Replay) outputEffects(a *account, e *push.Effects, now time.Time) {
	at := now.UnixMilli()
	for i := range e.Changes {
		c := &e.Changes[i]
		if c.Kind == push.ChangeAdded && r.replies == recordedPublishes {
			a.markComplete(c.Key)
		}
		r.outLine = Line{Kind: "registration", At: at, User: a.name, Service: c.Service, Node: &c.Node,
			Change: c.Kind.String(), Session: c.Session, Reason: c.Reason.String(),
			Text: c.Reason.Sentence(), Detail: c.Detail}
		r.output(&r.outLine)
	}
	for i := range e.Drops {
		d := &e.Drops[i]
		r.outLine = Line{Kind: "drop", At: at, User: a.name, Service: d.Service, Node: &d.Node,
			Class:  d.Class.String(),
			Reason: d.Reason.String(), Text: d.Reason.Sentence(), Detail: d.Detail, Count: &d.Count,
			Events: d.Events}
		r.output(&r.outLine)
	}
	for i := range e.Advice {
		ad := &e.Advice[i]
		r.seconds = int64(ad.Timeout / time.Second)
		r.outLine = Line{
			Kind: "resume-timeout", At: at, User: a.name, Session: ad.Session.ID,
			Seconds: &r.seconds, Reason: ad.Reason.String(), Text: ad.Reason.Sentence(),
		}
		r.output(&r.outLine)
	}
}

// canNotify reports whether events of this type can cause a notification. The
// decisions about other events are not compared, because they depend on whether
// the Engine had the account in memory.
func canNotify(eventType string) bool {
	switch eventType {
	case "session-open", "session-restored", "session-close", "push-enable", "push-disable",
		"affiliation-none", "account-removed":
		return false
	}
	return true
}

// recordedAnswers returns the recorded results of the host's hooks. These are
// the registrations that are bound to a session on another node, and a function
// that repeats the recorded vetoes. If there are no vetoes, the function is
// nil.
func recordedAnswers(
	ev push.Event, a *push.Answers,
) ([]push.Key, func(*push.Registration, push.Stanza) string) {
	if len(a.Vetoes) == 0 {
		return a.Elsewhere, nil
	}
	// The Engine calls the host for each registration, in the order of the
	// stanzas. The recorded answers omit the calls that the Engine did not need
	// to make.
	queue := Stanzas(ev)
	return a.Elsewhere, func(reg *push.Registration, st push.Stanza) string {
		for _, v := range a.Vetoes {
			if v.Key == reg.Key && (v.Stanza < len(queue) && queue[v.Stanza].ID == st.ID || len(queue) == 0) {
				return v.Text
			}
		}
		return ""
	}
}

// outputDifference outputs a difference between the replay and the recording.
// It does nothing for accounts that are excluded from the comparison.
func (r *Replay) outputDifference(a *account, at int64, k push.Key, number uint64, what, text string) {
	if a.excluded {
		return
	}
	r.differences++
	if a.startUnknown {
		text += "; the account was there before the recording began, which may be why"
	}
	r.outLine = Line{
		Kind: "difference", At: at, Event: number, Type: what, User: a.name, Service: k.Service,
		Text: "differs from the recorded decision: " + text,
	}
	if k != (push.Key{}) {
		r.outLine.Node = &k.Node
	}
	r.output(&r.outLine)
}

// recordedSent repeats a recorded publish, and compares the notification with
// the recorded one.
func (r *Replay) recordedSent(s *Sent, now time.Time) {
	a := r.account(s.User)
	if _, busy := a.flights[s.Key]; busy { // the line with the reply is missing
		r.endPublish(a, s.Key, push.Reply{Missing: true}, now)
	}
	e := &r.sendEffects
	e.Reset()
	a.queueDue(now, e)
	a.queued = slices.DeleteFunc(a.queued, func(k push.Key) bool { return k == s.Key })
	n, ok := a.Begin(s.Key, now, e)
	r.reportEffects(a, e, now)
	if !ok {
		if a.mayHavePending(s.Key) { // the notification was restored from the Store
			r.excludeAccount(a)
		}
		r.outputDifference(a, now.UnixMilli(), s.Key, 0, "publish", "nothing to send, recorded was a publish")
		return
	}
	if n.Class.String() != s.Class || n.Count != s.Count || n.Try != s.Try {
		if a.mayHavePending(s.Key) && (s.Count > n.Count || s.Try > n.Try) {
			r.excludeAccount(a)
		}
		r.outputDifference(a, now.UnixMilli(), s.Key, 0, "publish",
			fmt.Sprintf("%s of %d, try %d; recorded was %s of %d, try %d", n.Class, n.Count, n.Try,
				s.Class, s.Count, s.Try))
	}
	if s.Unread > 0 {
		n.Unread = s.Unread
	}
	r.service(s.Service).gate.Admit(now)
	r.outputPublish(n, now)
	r.addFlight(a, now, time.Time{})
}

// outputPublish outputs a publish and stores the notification in r.lastSent.
func (r *Replay) outputPublish(n push.Notification, now time.Time) {
	r.lastSent = n
	r.outLine = Line{Kind: "publish", At: now.UnixMilli(), User: n.Account, Service: n.Service, Node: &r.lastSent.Node,
		Class: n.Class.String(), Count: &r.lastSent.Count, Events: n.Events, Try: laterTry(n.Try)}
	r.output(&r.outLine)
	if r.observer.Sent != nil {
		r.observer.Sent(now, &r.lastSent)
	}
}

// addFlight records that the publish of r.lastSent has no reply yet.
func (r *Replay) addFlight(a *account, now, giveUp time.Time) {
	if a.flights == nil {
		a.flights = make(map[push.Key]*flight)
	}
	a.flights[r.lastSent.Key] = &flight{notification: r.lastSent, sentAt: now, replyDeadline: giveUp}
}

// recordedDrop handles a recorded drop. It checks that the replay also drops
// the notification at this time.
func (r *Replay) recordedDrop(d *Dropped, now time.Time) {
	a := r.account(d.User)
	e := &r.replyEffects
	e.Reset()
	a.queueDue(now, e)
	r.reportEffects(a, e, now)
	a.addTooOld(e, now)
	// A wake-up without stanzas is dropped with the count zero.
	if count, dropped := a.tooOld[d.Key]; dropped && count >= d.Count {
		a.tooOld[d.Key] -= d.Count
		return
	}
	text := fmt.Sprintf("nothing is too old, recorded were %d given up", d.Count)
	r.outputDifference(a, now.UnixMilli(), d.Key, 0, "drop", text)
}

// reportEffects outputs effects that no event has caused, and passes them to
// the Observer.
func (r *Replay) reportEffects(a *account, e *push.Effects, now time.Time) {
	r.outputEffects(a, e, now)
	if r.observer.Affected != nil && len(e.Changes)+len(e.Drops)+len(e.Advice) > 0 {
		r.observer.Affected(a.name, now, e)
	}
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

func (r *Replay) setDeadline(a *account) {
	next := a.Next()
	for _, f := range a.flights {
		if !f.replyDeadline.IsZero() && (next.IsZero() || f.replyDeadline.Before(next)) {
			next = f.replyDeadline
		}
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
// them.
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
			s.gate.Done(now, true)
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

func laterTry(try int) int {
	if try <= 1 {
		return 0
	}
	return try
}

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
		r.outputDifference(
			a, now.UnixMilli(), rep.Key, 0, "reply",
			fmt.Sprintf("%s, recorded was %s", res.Outcome, rep.Outcome),
		)
	}
	r.publishDue(a, now)
}

func (r *Replay) endPublish(a *account, k push.Key, reply push.Reply, now time.Time) push.Result {
	f := a.flights[k]
	delete(a.flights, k)
	r.replyEffects.Reset()
	res := a.End(k, reply, now, &r.replyEffects)
	if reply.OK() && r.replies == recordedPublishes {
		a.markComplete(k)
	}
	if r.replies == recordedPublishes { // the Engine does this too
		a.queueDue(now, &r.replyEffects)
		a.addTooOld(&r.replyEffects, now)
	}
	s := r.service(k.Service)
	s.gate.End(a.name, reply, now)
	if !reply.OK() {
		l := &Line{Kind: "reply", At: now.UnixMilli(), User: a.name, Service: k.Service, Node: &k.Node,
			Reason: res.Outcome.String(), Detail: reply.Condition}
		switch {
		case !reply.NotBefore.IsZero():
			l.Detail = "held back by the host"
		case reply.Missing:
			l.Detail = "no answer"
		case reply.Vetoed != "":
			l.Detail = reply.Vetoed
		}
		r.output(l)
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
