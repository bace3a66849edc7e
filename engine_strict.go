package push

import (
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/words"
)

// This file contains the checks of Config.Strict.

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
	id       string
	archived bool     // an archive has chosen the ID, so another ID is another message
	events   []string // the names of the events in which the host used the ID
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
// must be in prepared form.
func (s *strictChecker) hasChecked(account string) bool {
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
		text = ofAccount(d.Account, text)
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
	for _, h := range []*hostcall.Func{&hs.liveness, &hs.chats, &hs.contacts,
		&hs.vetoStanza, &hs.resumption, &hs.observer, &hs.quick, &hs.logger} {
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
	e.misuses.add("missing-event", ofAccount(ev.Subject().Account, text))
	if s := e.strict; s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if a := s.accounts[accountJID(ev)]; a != nil {
			a.missingEvent = text
		}
	}
}

// ofAccount returns the text of a mistake together with its account.
func ofAccount(account, text string) string {
	return fmt.Sprintf("account %q: %s", words.Cut(account, 100), text)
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
		if _, err := addr.Routed(j); err != nil {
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
	if st.MessageID == "" || strings.HasPrefix(st.ID, message.ChosenIDPrefix) {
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
	archived := st.Archived || st.Details != nil && st.Details.RoomID != "" && strings.HasSuffix(st.ID, st.Details.RoomID)
	for _, n := range known {
		if !slices.Contains(n.events, event) && !(n.archived && archived) {
			report("stanza-id", "a message had the ID %q in %s and now has the ID %q; use the same ID in every event; otherwise the message can notify a device twice", words.Cut(n.id, 64), n.events[0], words.Cut(st.ID, 64))
			break
		}
	}
	if len(known) < maxStrictIDs {
		a.messageIDs[key] = append(known, usedID{st.ID, archived, []string{event}})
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
