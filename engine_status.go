package push

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/words"
)

// Inspect returns the state of an account. If the account is not in memory,
// Inspect reads its registrations from the Store. Inspect returns the same
// errors as Handle.
func (e *Engine) Inspect(ctx context.Context, account string) (AccountStatus, error) {
	if !e.ensureStarted() {
		return AccountStatus{}, errNotCreated
	}
	ctx = contextOrBackground(ctx)
	s := e.shard(account)
	s.mu.Lock()
	en := s.accounts.Get(account)
	if en == nil {
		s.mu.Unlock()
		rs, err := callHook(ctx, e, &e.hooks.list, account,
			func(ctx context.Context) ([]Registration, error) { return e.cfg.Store.List(ctx, account) })
		if err != nil {
			return AccountStatus{}, fmt.Errorf("%w: %w", ErrStore, err)
		}
		return NewAccount(account, e.policy, validRegistrations(account, rs, e.policy)).Status(e.now()), nil
	}
	if !en.Loaded() && (en.storeQueue == nil || en.storeQueue.nextRead.IsZero()) {
		done := e.startRead(s, en)
		s.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(e.cfg.HookTimeout):
		}
		s.mu.Lock()
	}
	now := e.now()
	st := en.Status(now)
	if l := en.storeQueue; l != nil {
		st.Deferred = len(l.deferred)
	}
	s.mu.Unlock()
	return st, nil
}

// Services returns the state of the push services that have been used lately,
// ordered by name.
func (e *Engine) Services() []ServiceStatus {
	e.queues.mu.RLock()
	defer e.queues.mu.RUnlock()
	var list []ServiceStatus
	for _, q := range e.queues.byName.All() {
		q.mu.Lock()
		if n := len(q.ready) - q.head; n > 0 && n <= minCompactAt {
			e.compact(q) // so that outdated entries are not counted
		}
		list = append(list, ServiceStatus{
			Service: q.name, InFlight: q.service.inFlight,
			Waiting: len(q.ready) - q.head + len(q.phoneCalls) + len(q.prepared) + q.inHooks +
				q.inSlowHooks, Broken: q.service.Broken(), Hanging: len(q.hung),
		})
		q.mu.Unlock()
	}
	slices.SortFunc(list, func(a, b ServiceStatus) int { return strings.Compare(a.Service, b.Service) })
	return list
}

// StoreStatus describes how the Store works for an Engine.
type StoreStatus struct {
	// Away is set if the last call failed or took too long.
	Away bool
	// Deferred is the number of events that wait for registrations to be read.
	Deferred int
	// Unwritten is the number of registrations whose latest Health the Store
	// has not received yet.
	Unwritten int
	// Calling is the number of accounts for which the Store is being called.
	Calling int
	// Failing is the time of the first failed call since the last success, or
	// zero if there is none.
	Failing time.Time
	// Fails is the number of failed calls since the last success.
	Fails int
	// Failed is the method that failed last, such as "Store.List". It is empty
	// if no call has failed since the last success.
	Failed string
}

// Store returns the state of the Store.
func (e *Engine) Store() StoreStatus {
	c := &e.storeStats
	st := StoreStatus{
		Away: c.unavailable.Load(), Deferred: int(e.deferredCount.Load()), Unwritten: int(e.unwrittenCount.Load()),
		Calling: int(c.activeQueues.Load()), Fails: int(c.failures.Load()),
	}
	if at := c.failingSince.Load(); at != 0 {
		st.Failing = time.Unix(0, at)
		st.Failed, _ = c.lastFailed.Load().(string)
	}
	return st
}

// AccountStatus is the state of an account.
type AccountStatus struct {
	Account       string
	Registrations []RegistrationStatus
	Sessions      []SessionStatus
	// Deferred is the number of events that wait for the account's
	// registrations to be read.
	Deferred int
}

// RegistrationStatus is a registration with its pending notification.
type RegistrationStatus struct {
	Registration
	// Unread is the current value of message-count.
	Unread int
	// Waiting is the number of stanzas that wait to be sent.
	Waiting int
	// NextTry is when these stanzas may be sent. It is zero if no stanza waits.
	NextTry time.Time
	// InFlight is set while a publish has no reply.
	InFlight bool
	// Since is when the oldest pending stanza arrived, or zero if no stanza is
	// pending. Stanzas in flight count as pending.
	Since time.Time
	// Sent is when the publish in flight was sent. It is zero if no publish is
	// in flight.
	Sent time.Time
	// Tries is the number of failed publishes of the pending notification.
	Tries int
}

// SessionStatus is the state of a session.
type SessionStatus struct {
	ID, Client string
	// Resource is the resource of its JID, if known.
	Resource string
	// Bound is the registration of the session's device. If IsBound is set, the
	// session is bound to this registration. If Superseded is set, the session
	// is not bound to it, because a newer session is, or because the
	// registrations have not been read.
	Bound      Key
	IsBound    bool
	Superseded bool
	Hibernated bool
	// Extended is set if the host was advised to keep the session resumable for
	// longer than usual.
	Extended bool
	// Away is set if its presence says that the user is away.
	Away bool
	// DoNotDisturb is set if its presence says that the user does not want to
	// be disturbed.
	DoNotDisturb bool
}

// Device identifies the session's device in the same way as
// [Registration.Client].
func (s SessionStatus) Device() string {
	if s.Client != "" || s.Resource == "" {
		return s.Client
	}
	return "/" + s.Resource
}

// ServiceStatus is the state of a push service.
type ServiceStatus struct {
	Service string
	// InFlight is the number of publishes without a reply.
	InFlight int
	// Waiting is the number of registrations with a notification that is due,
	// but has to wait for the push service or for the host's hooks. It does not
	// include registrations that wait for the end of a delay or for their next
	// try. If Waiting is more than 1,024, it can include registrations that
	// were removed or have nothing to send any more.
	Waiting int
	// Broken is set if the service does not reply. The Engine then sends it
	// only one publish at a time.
	Broken bool
	// Hanging is the number of calls of the Publisher that have exceeded their
	// time.
	Hanging int
}

// Status returns the state of the account at now.
func (a *Account) Status(now time.Time) AccountStatus {
	st := AccountStatus{Account: a.name}
	for _, r := range a.regs {
		st.Registrations = append(st.Registrations, a.status(r))
	}
	for _, s := range a.sessions {
		ss := SessionStatus{ID: s.id, Client: s.clientID(), Resource: s.deviceResource(),
			Hibernated: s.hibernated, Extended: s.extended, Away: s.away, DoNotDisturb: s.dnd}
		if s.bound != nil {
			ss.Bound, ss.IsBound = s.bound.Key, true
		} else if s.claim != nil {
			ss.Bound, ss.Superseded = *s.claim, true
		}
		st.Sessions = append(st.Sessions, ss)
	}
	return st
}

// Waiting returns the accounts with pending notifications, ordered by name.
// Each AccountStatus contains only the registrations with pending
// notifications, and no sessions. Waiting goes through all accounts in memory.
func (e *Engine) Waiting() (all []AccountStatus) {
	e.ensureStarted()
	for _, en := range e.accounts {
		if rs := en.Waiting(); rs != nil {
			all = append(all, AccountStatus{Account: en.name, Registrations: rs})
		}
	}
	slices.SortFunc(all, func(a, b AccountStatus) int { return strings.Compare(a.Account, b.Account) })
	return all
}

// Waiting returns the registrations with a notification that is waiting or in
// flight.
func (a *Account) Waiting() (rs []RegistrationStatus) {
	for _, r := range a.regs {
		if len(r.pace.waiting) > 0 || r.pace.inFlight {
			rs = append(rs, a.status(r))
		}
	}
	return rs
}

// status returns the state of r and its pending notification.
func (a *Account) status(r *registration) RegistrationStatus {
	p := &r.pace
	st := RegistrationStatus{
		Registration: r.Registration, Unread: int(r.unread), InFlight: p.inFlight, Tries: int(p.tries),
	}
	st.Options = cloneFields(r.Options)
	for i := range p.waiting {
		st.Waiting += p.waiting[i].total()
		st.Since = earlier(st.Since, p.waiting[i].firstArrival().time())
	}
	if len(p.waiting) > 0 {
		// If the user does not want to be disturbed, the end of that is
		// unknown. The next try is then the time at which the stanzas expire.
		st.NextTry = earlier(p.readyAt(a.delayedUntil(r)), lastExpiry(p.waiting, a.policy))
	}
	if p.inFlight {
		st.Sent = p.lastPublish.time()
		st.Tries = max(st.Tries-1, 0)
		for i := range p.flight {
			st.Since = earlier(st.Since, p.flight[i].firstArrival().time())
		}
	}
	return st
}

// ResumeStatus describes the notifications that an Engine took over from the
// previous Engine.
type ResumeStatus struct {
	// Keeps reports whether the Store is a [Keeper]. Otherwise pending
	// notifications were not stored.
	Keeps bool
	// Done is set when everything stored has been read.
	Done bool
	// Resumed is the number of accounts whose notifications were taken over.
	Resumed int
	// Lost is the number of accounts whose stored notifications could not be
	// read.
	Lost int
}

// Resumed returns the status of the notifications that the Engine took over
// from the previous Engine. If the Engine has not begun to read them, it begins
// now; see [New].
func (e *Engine) Resumed() ResumeStatus {
	e.ensureStarted()
	k := &e.restoring
	return ResumeStatus{
		Keeps: e.keeper != nil, Done: e.keeper == nil || k.complete.Load(),
		Resumed: int(k.restored.Load()), Lost: int(k.failed.Load()),
	}
}

// ErrMisuse is wrapped by the errors that Handle returns with Config.Strict.
// The event was handled, and the Decision is the same as without Strict.
var ErrMisuse = errors.New("push: the event was handled, but the host made a mistake")

// MisuseStatus counts one kind of mistake in how a host uses an Engine.
type MisuseStatus struct {
	// Kind is a short name, such as "jid" or "stanza-without-id".
	Kind  string
	Times uint64
	// Last is the text of the last error, which says what to do.
	Last string
}

// misuses counts the mistakes of the host.
type misuses struct {
	mu     sync.Mutex // guards byKind
	byKind map[string]*MisuseStatus
}

// add counts a mistake. text says what to do about it.
func (ms *misuses) add(kind, text string) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := ms.byKind[kind]
	if m == nil {
		m = &MisuseStatus{Kind: kind}
		if ms.byKind == nil {
			ms.byKind = make(map[string]*MisuseStatus)
		}
		ms.byKind[kind] = m
	}
	m.Times, m.Last = m.Times+1, text
}

// Misuses returns the mistakes that the embedding server has made so far in
// using the Engine, ordered by kind. Missing events ("missing-event") and a
// Store that does not fit Config.Keep ("store") are always counted, other
// mistakes only with Config.Strict.
func (e *Engine) Misuses() []MisuseStatus {
	e.misuses.mu.Lock()
	defer e.misuses.mu.Unlock()
	var list []MisuseStatus
	for _, m := range e.misuses.byKind {
		list = append(list, *m)
	}
	slices.SortFunc(list, func(a, b MisuseStatus) int { return strings.Compare(a.Kind, b.Kind) })
	return list
}

// strictChecker looks for mistakes of the host in its events (see
// Config.Strict). For this, it remembers earlier events.
type strictChecker struct {
	policy   *Policy
	seed     maphash.Seed              // for hashes of texts
	mu       sync.Mutex                // guards the fields below
	accounts map[string]*strictAccount // by JID in prepared form
	// slow contains the time at which a hook was last found to be slow for an
	// account.
	slow map[slowHook]time.Time

	anyReply   bool   // a push service has replied, so the host passes replies to the Engine
	unanswered int    // publishes without a reply, while anyReply is not set
	lastError  string // the Publisher's error for the last of them
}

// slowHook identifies the calls of a hook for an account.
type slowHook struct {
	hook    *hostcall.Func
	account string
}

// strictAccount contains what a strictChecker remembers of an account.
type strictAccount struct {
	name     string // as the host wrote it in its first event
	sessions map[string]*strictSession
	// sessionsForgotten is set if makeRoom has removed sessions. An open
	// session can then be missing from the map sessions.
	sessionsForgotten bool
	// texts contains the hash of each stanza's text, by the stanza's ID.
	texts map[string]uint64
	// messageIDs contains the IDs that the host has given to each message. The
	// key is a hash of the sender, the id attribute and the text.
	messageIDs map[uint64][]usedID
	// missingEvent is an error text. It is set if the host has not raised an
	// event that it should have raised. The next call of Handle returns it as
	// an error.
	missingEvent string
}

// usedID is an ID that the host has given to a message.
type usedID struct {
	id     string
	events []string // the names of the events in which the host used the ID
}

// strictSession is an open session.
type strictSession struct {
	hibernated bool
	expires    bool // the Engine closes the session at HibernationStart.Until
	unacked    bool // there are unacknowledged stanzas
	// resumedUnacked is set when the session is resumed with unacknowledged
	// stanzas, until the host raises Acknowledged.
	resumedUnacked bool
}

// makeRoom is called before a session is added. If there are too many, it
// forgets all sessions.
func (a *strictAccount) makeRoom() {
	if len(a.sessions) >= maxStrictSessions {
		clear(a.sessions)
		a.sessionsForgotten = true
	}
}

// These constants limit the memory of a strictChecker.
const (
	maxStrict         = 10_000 // accounts
	maxStrictSessions = 1024   // sessions of an account
	maxStrictTexts    = 1024   // elements of strictAccount.texts and messageIDs
	maxStrictIDs      = 16     // IDs of a message
)

// tooManyUnanswered is the number of publishes without a reply that show a
// mistake of the host, if there has never been a reply.
const tooManyUnanswered = 3

func newStrict(p *Policy) *strictChecker {
	return &strictChecker{policy: p, seed: maphash.MakeSeed(),
		accounts: make(map[string]*strictAccount), slow: make(map[slowHook]time.Time)}
}

// hasChecked reports whether s has checked an event of an account. The account
// must be in prepared form. s can be nil.
func (s *strictChecker) hasChecked(account string) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.accounts[account] != nil
}

// checkStrictly checks an event that was handled for mistakes of the host. If
// Config.Strict is set, it returns the mistakes as an error. The argument began
// is the time at which Handle was called.
func (e *Engine) checkStrictly(ev Event, d *Decision, began time.Time) error {
	s := e.strict
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	wrong := s.check(ev, d)
	if time.Since(began) >= e.cfg.HookTimeout {
		if names := s.slowHooks(&e.hooks, d.Account, began); names != "" {
			wrong["hook-timeout"] = fmt.Sprintf("Handle reached Config.HookTimeout (%v) while it waited for the hook %s; a hook must not call the Engine, or wait for a lock that the host holds while it calls Handle; give the hook's data a lock of its own, or release the lock before the call", e.cfg.HookTimeout, names)
		}
	}
	for kind, text := range wrong {
		e.misuses.add(kind, text)
		errs = append(errs, fmt.Errorf("%w: %s: %s", ErrMisuse, ev.Name(), text))
	}
	if a := s.accounts[accountJID(ev)]; a != nil && a.missingEvent != "" {
		errs = append(errs, fmt.Errorf("%w: before %s: %s", ErrMisuse, ev.Name(), a.missingEvent))
		a.missingEvent = ""
	}
	if !e.cfg.Strict { // a test uses package probe, which only counts the mistakes
		return nil
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(errs...)
}

// recordSlow records that a call of a hook has been running for at least half
// of Config.HookTimeout.
func (s *strictChecker) recordSlow(hook *hostcall.Func, account string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.slow) >= maxStrict {
		clear(s.slow)
	}
	s.slow[slowHook{hook, account}] = time.Now()
}

// slowHooks returns the names of the hooks that were slow for an account after
// the given time. It includes only hooks for which Handle waits. s.mu must be
// held.
func (s *strictChecker) slowHooks(hs *hooks, account string, after time.Time) string {
	var names []string
	for _, h := range []*hostcall.Func{&hs.liveness, &hs.chats, &hs.contacts, &hs.vetoStanza,
		&hs.resumption, &hs.observer, &hs.quick, &hs.logger} {
		if s.slow[slowHook{h, account}].After(after) {
			names = append(names, h.Name)
		}
	}
	return strings.Join(names, " and ")
}

// reportMissingEvent is called when the Engine has raised ev in place of the
// host. It counts this as a mistake of the host.
func (e *Engine) reportMissingEvent(ev Event) {
	text := "a message was archived, or sent by a room, for a hibernated session, and neither StanzaQueued nor Offline was raised for it within two seconds; " +
		"raise StanzaQueued as soon as a stanza is queued for a hibernated session, and HibernationEnd when a session is resumed; otherwise its device is notified two seconds late"
	e.misuses.add("missing-event", text)
	if s := e.strict; s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if a := s.accounts[accountJID(ev)]; a != nil {
			a.missingEvent = text
		}
	}
}

// accountJID returns the JID of the event's account in prepared form.
func accountJID(ev Event) string { return addr.Bare(addr.Spelled(ev.Subject().Account)) }

// check remembers an event, and returns its mistakes by kind. d is the Decision
// on the event. s.mu must be held.
func (s *strictChecker) check(ev Event, d *Decision) map[string]string {
	wrong := make(map[string]string)
	report := func(kind, format string, args ...any) {
		if wrong[kind] == "" {
			wrong[kind] = fmt.Sprintf(format, args...)
		}
	}
	jid := func(what, j string) {
		if _, err := addr.Parse(j); err != nil {
			report("jid", "%s %q is not a JID", what, words.Cut(j, 100))
		}
	}
	subject, account := ev.Subject(), accountJID(ev)
	if jid("its account", subject.Account); addr.Bare(subject.Account) != subject.Account {
		report("jid", "its account %q has a resource; use the bare JID", words.Cut(subject.Account, 100))
	}
	a := s.accounts[account]
	if a == nil {
		if len(s.accounts) >= maxStrict {
			clear(s.accounts)
		}
		a = &strictAccount{name: subject.Account, sessions: make(map[string]*strictSession),
			texts: make(map[string]uint64), messageIDs: make(map[uint64][]usedID)}
		s.accounts[account] = a
	}
	if a.name != subject.Account {
		report("jid", "its account %q was %q in an earlier event; spell an account in the same way in every event; otherwise it counts as two", words.Cut(subject.Account, 100), words.Cut(a.name, 100))
	}
	if s.unanswered >= tooManyUnanswered && !s.anyReply {
		report("replies", "%d publishes have had no reply, and no reply has ever arrived; if the publishes are sent, pass IQ results and errors to the server's domain to Router.HandleReply; the Publisher's last error is: %s", s.unanswered, s.lastError)
		s.unanswered = 0
	}
	var stanzas []Stanza
	session := a.sessions[subject.ID]
	switch ev := ev.(type) {
	case SessionOpen:
		full := ev.JID
		if jid("its JID", full); full != "" &&
			(addr.Bare(addr.Spelled(full)) != account || addr.Bare(full) == full) {
			report("jid", "its JID %q is not a full JID of account %q", words.Cut(full, 100),
				words.Cut(subject.Account, 100))
		}
		if session != nil {
			report("session", "session %q is open already; give each connection its own ID, which is never used again, and raise SessionClose at its end", words.Cut(subject.ID, 64))
		}
		a.makeRoom()
		a.sessions[subject.ID] = &strictSession{}
	case SessionRestored:
		jid("its JID", ev.JID)
		a.makeRoom()
		a.sessions[subject.ID] = &strictSession{hibernated: ev.Hibernated, expires: !ev.Until.IsZero()}
	case SessionClose:
		if session != nil && session.resumedUnacked {
			report("acknowledged", "session %q was resumed with unacknowledged stanzas, and Acknowledged was never raised for it; raise it when the client acknowledges stanzas (XEP-0198 <a/>); otherwise it is notified of stanzas that it has received", words.Cut(subject.ID, 64))
		}
		delete(a.sessions, subject.ID)
	case AckDelayed:
		stanzas = ev.Stanzas
	case HibernationStart:
		stanzas = ev.Stanzas
		if session != nil && session.hibernated {
			report("hibernation", "session %q hibernates already; raise HibernationEnd when the client resumes it, HibernationStart once for each lost connection, and StanzaQueued for later stanzas", words.Cut(subject.ID, 64))
		}
	case StanzaQueued:
		stanzas = []Stanza{ev.Stanza}
		if session != nil && !session.hibernated {
			report("hibernation", "session %q does not hibernate; raise HibernationStart when the connection is lost, and StanzaQueued after that", words.Cut(subject.ID, 64))
		}
	case ArchiveAdded:
		stanzas = []Stanza{ev.Stanza}
	case Offline:
		stanzas = []Stanza{ev.Stanza}
	case RoomMessage:
		stanzas = []Stanza{ev.Stanza}
		for _, id := range ev.Joined {
			if a.sessions[id] == nil && !a.sessionsForgotten {
				report("session", "Joined contains %q, which is not the ID of an open session; it must contain the same IDs as SessionOpen; otherwise devices that have joined the room are notified", words.Cut(id, 64))
			}
		}
	case Groupchat:
		stanzas = []Stanza{ev.Stanza}
	case Displayed:
		jid("its chat", ev.Chat)
	case PushEnable:
		if s.policy.lacksContact(ev.Wishes) {
			report("contact", "%v", errNoContact)
		}
		// The service of a Web Push registration is not a JID.
		if !strings.HasPrefix(ev.Service, "https://") {
			if p, err := addr.Parse(ev.Service); err != nil || p != ev.Service {
				report("jid", "its service %q is not in prepared form; use the event that ParseRequest returns", words.Cut(ev.Service, 100))
			}
		}
		if session == nil && !a.sessionsForgotten {
			report("session", "session %q is not open; raise SessionOpen when a resource is bound, before the client can enable push; otherwise the device never counts as online", words.Cut(subject.ID, 64))
		}
	case AccountRemoved:
		delete(s.accounts, account)
	default:
	}
	_, isClose := ev.(SessionClose)
	isUnknown := d.Reason == ReasonUnknownSession && !isClose
	if isUnknown && session != nil && session.expires {
		report("session", "session %q ended at the time in HibernationStart.Until; look at that time before you queue a stanza for a session or resume it; then store the stanza offline and raise Offline; otherwise it notifies nobody", words.Cut(subject.ID, 64))
	} else if isUnknown {
		report("session", "session %q is not open; raise SessionOpen when a resource is bound, before other events of the session, SessionRestored for a session that is older than this process, and nothing after SessionClose; a resumed session keeps its ID", words.Cut(subject.ID, 64))
	}
	if d.Reason == ReasonTooManySessions {
		report("sessions", "the account has more than %d sessions, so the oldest one without a registration now counts as closed; raise SessionClose at the end of each session, also if it is replaced or not resumed", maxSessions)
	}
	if session != nil {
		switch ev := ev.(type) {
		case HibernationStart:
			session.hibernated, session.expires = true, !ev.Until.IsZero()
		case HibernationEnd:
			session.hibernated, session.expires, session.resumedUnacked = false, session.expires && isUnknown, session.unacked
		case Acknowledged:
			session.unacked, session.resumedUnacked = false, false
		default:
		}
		session.unacked = session.unacked || len(stanzas) > 0
	}
	for i := range stanzas {
		st := &stanzas[i]
		jid("a stanza's from", st.From)
		jid("a stanza's to", st.To)
		if st.ID == "" {
			report("stanza-without-id", "a stanza has no ID; use the archive's stanza-id or an ID of your own that stays the same; otherwise the stanza can notify a device twice and cannot be acknowledged")
			continue
		}
		s.checkStanza(a, account, ev.Name(), st.prepared(account), report)
		if st.Body == "" {
			continue
		}
		if len(a.texts) >= maxStrictTexts {
			clear(a.texts)
		}
		sum := maphash.String(s.seed, st.Body)
		if old, known := a.texts[st.ID]; known && old != sum {
			report("stanza-id", "the ID %q has been used for a stanza with another text; give each stanza its own ID; otherwise the second stanza notifies nobody", words.Cut(st.ID, 64))
		}
		a.texts[st.ID] = sum
	}
	if wrong["jid"] != "" { // report only the wrong spelling, which also explains the wrong account
		delete(wrong, "account")
	}
	return wrong
}

// checkStanza checks whether a stanza belongs to the event's account, and
// whether its ID is the same in all events. It calls report for each mistake.
func (s *strictChecker) checkStanza(a *strictAccount, account, event string, st *Stanza,
	report func(kind, format string, args ...any)) {
	switch to := addr.Bare(st.To); {
	case to == "" || to == account || to == addr.Domain(account) || addr.Bare(st.From) == account:
	case st.From == "":
		report("account", "a stanza from account %q to %q has no From; set it to the client's full JID; otherwise the user's own messages are not recognised", words.Cut(account, 100), words.Cut(to, 100))
	default:
		report("account", "a stanza to %q was raised for account %q; raise the event for the account whose archive, queue or offline storage contains the stanza", words.Cut(to, 100), words.Cut(account, 100))
	}
	if st.MessageID == "" {
		return
	}
	if st.ID == st.MessageID {
		report("stanza-id", "the ID %q is the id attribute, which the sender's client chose and which is not unique; use the archive's stanza-id or an ID of your own", words.Cut(st.ID, 64))
		return
	}
	if len(a.messageIDs) >= maxStrictTexts {
		clear(a.messageIDs)
	}
	key := maphash.String(s.seed, st.From+"\x00"+st.MessageID+"\x00"+st.Body)
	known := a.messageIDs[key]
	if i := slices.IndexFunc(known, func(n usedID) bool { return n.id == st.ID }); i >= 0 {
		if !slices.Contains(known[i].events, event) {
			known[i].events = append(known[i].events, event)
		}
		return
	}
	// If a client sends a message again after its connection broke, there are
	// two messages with two IDs. The same event is then raised for both.
	for _, n := range known {
		if !slices.Contains(n.events, event) {
			report("stanza-id", "a message had the ID %q in %s and now has the ID %q; use the same ID in every event; otherwise the message can notify a device twice", words.Cut(n.id, 64), n.events[0], words.Cut(st.ID, 64))
			break
		}
	}
	if len(known) < maxStrictIDs {
		a.messageIDs[key] = append(known, usedID{st.ID, []string{event}})
	}
}

// recordReply records the result of a publish.
func (s *strictChecker) recordReply(r Reply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case r.Vetoed != "": // the notification was not sent
	case !r.Missing:
		s.anyReply = true
	case !s.anyReply:
		s.unanswered, s.lastError = s.unanswered+1, r.Detail
	}
}

func init() {
	probe.Held = func(e any) map[string]int { return e.(*Engine).sizes() }
	probe.Largest = func(a any) probe.Sizes { return a.(*Account).largest() }
	probe.CountEvery = &countEvery
	probe.Checked = func(e any, account string) bool { return e.(*Engine).strict.hasChecked(account) }
}

// largest returns the sizes of the account's largest registration. It
// implements probe.Largest.
func (a *Account) largest() (s probe.Sizes) {
	for _, r := range a.regs {
		s.Marks = max(s.Marks, r.notified.Len())
		s.Memory = max(s.Memory, r.notified.Size())
		s.Parts = max(s.Parts, len(r.pace.waiting))
		for _, p := range r.pace.waiting {
			s.Hashes = max(s.Hashes, len(p.stanzas))
		}
	}
	return s
}

// sizes returns the number of elements in each data structure of the Engine. It
// implements probe.Held.
func (e *Engine) sizes() map[string]int {
	parts := make(map[string]int)
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		parts["accounts"] += s.accounts.Len()
		parts["fingerprints"] += s.accounts.Fingerprints()
		parts["scheduled"] += s.queue.Len()
		for w := s.timedCalls.next; w != &s.timedCalls; w = w.next {
			parts["calls"]++
		}
		for _, en := range s.accounts.All() {
			parts["sessions"] += len(en.sessions)
			parts["registrations"] += len(en.regs)
			if en.removedInFlight != nil {
				parts["removed in flight"] += len(*en.removedInFlight)
			}
			if en.callbacks != nil {
				parts["callback queues"]++
			}
			if l := en.storeQueue; l != nil {
				parts["store queues"]++
				parts["deferred"] += len(l.deferred)
				parts["unwritten"] += len(l.unwritten) + len(l.writing)
			}
			if en.stored.isBusy() || en.stored.updateAt != 0 {
				parts["snapshots"]++
			}
			if c := en.chats; c != nil {
				parts["chats"] += len(c.recent) + len(c.answers)
			}
			for _, r := range en.regs {
				parts["remembered"] += r.notified.Len()
				parts["parts"] += len(r.pace.waiting) + len(r.pace.flight)
			}
		}
		s.mu.Unlock()
	}
	e.queues.mu.Lock()
	parts["services"] = e.queues.byName.Len()
	for _, q := range e.queues.byName.All() {
		q.mu.Lock()
		parts["waiting for services"] += len(q.ready) - q.head + len(q.prepared) + len(q.hung) + q.inHooks
		q.mu.Unlock()
	}
	e.queues.mu.Unlock()
	for _, h := range e.hooks.named() {
		parts["hanging"] += h.Hanging()
	}
	e.background.mu.Lock()
	parts["background"] = e.background.running + len(e.background.waiting)
	e.background.mu.Unlock()
	parts["counted deferred"], parts["counted unwritten"], parts["operations"] = int(e.deferredCount.Load()),
		int(e.unwrittenCount.Load()), int(e.ops.n.Load())
	for what, n := range parts {
		if n == 0 {
			delete(parts, what)
		}
	}
	return parts
}
