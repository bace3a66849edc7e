package metrics

import (
	"hash/maphash"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/deadline"
)

// This file chooses the push services that get a label of their own, and
// follows their failures.

// Services assigns names to push services for use in metrics.
//
// The JIDs of push services come from clients, and each name creates time
// series that stay for the life of the process. Without a limit, any user could
// create any number of them. So a service only gets its own name in these
// cases:
//
//   - the host lists it
//   - it has accepted a publish
//   - publishes to it have failed for several accounts
//   - it does not answer while several accounts wait
//
// Max limits the number of unlisted services with their own names. All other
// services share the name "other". A problem with one of them concerns only one
// or two users.
//
// The zero Services has no listed services, and gives no service its own name.
type Services struct {
	// Listed services always have their own names. Do not change Listed after
	// the first use.
	Listed []string
	// Max limits the number of unlisted services with their own names.
	Max int

	mu       sync.RWMutex
	names    map[string]bool // set of services with their own names
	unlisted int             // number of unlisted services in names

	failedMu sync.Mutex
	failed   map[string]*failures // by service
	accounts int                  // total number of accounts in failed
}

// failures contains the recent failures of one service.
type failures struct {
	// accounts contains the accounts for which the service has failed since it
	// last accepted a publish. The value is true if the service refused a
	// publish, and false if it did not reply or had a temporary error.
	accounts map[string]bool
	// refused is the number of true values in accounts.
	refused int
	// lastRefusal is the time of the last refusal.
	lastRefusal time.Time
	// accepted estimates the number of accounts for which the service has
	// accepted publishes since acceptedSince. It starts again after an hour.
	accepted      distinctNames
	acceptedSince time.Time
}

// refusesAll reports whether the service seems to refuse all accounts, and not
// only some. It compares the refused accounts with those that had accepted
// publishes in the hour before. The refused accounts must be at least a tenth
// as many.
func (f *failures) refusesAll(now time.Time) bool {
	if f.refused == 0 || now.Sub(f.lastRefusal) >= refusalTime {
		return false
	}
	// The factor is 12 and not 10, because accepted.size is an estimate.
	return 12*f.refused >= f.accepted.size()
}

// distinctNames estimates how many different names were added to it (linear
// counting). Each name sets one bit. Estimates above some thousands are too
// low.
type distinctNames [32]uint64

var namesSeed = maphash.MakeSeed()

func (c *distinctNames) add(name string) {
	h := maphash.String(namesSeed, name)
	c[h/64%uint64(len(c))] |= 1 << (h % 64)
}

func (c *distinctNames) size() int {
	free := 0
	for _, b := range c {
		free += bits.OnesCount64(^b)
	}
	all := float64(len(c) * 64)
	return int(math.Round(all * math.Log(all/float64(max(free, 1)))))
}

const (
	// minAccounts is the number of accounts that must have a problem with a
	// service before the service gets its own name.
	minAccounts = 3
	// maxFailedAccounts limits the total number of accounts in Services.failed.
	maxFailedAccounts = 1 << 16
	// maxFailedServices limits the number of services in Services.failed.
	maxFailedServices = 1 << 12
	// refusalTime is the time after the last refusal for which the refusals of
	// a service count.
	refusalTime = time.Hour
)

// Other is the name of all services without their own names.
const Other = "other"

// Name returns the name of a service in metrics.
func (s *Services) Name(service string) string {
	s.mu.RLock()
	known := s.names[service]
	s.mu.RUnlock()
	if known {
		return service
	}
	if slices.Contains(s.Listed, service) {
		s.add(service, false)
		return service
	}
	return Other
}

// Accepted records that a service accepted a publish. The service then gets its
// own name if Max allows it.
func (s *Services) Accepted(service string) {
	s.mu.RLock()
	done := s.names[service] || s.unlisted >= s.Max
	s.mu.RUnlock()
	if !done && len(service) <= 255 && utf8.ValidString(service) {
		s.add(service, true)
	}
}

// add gives a service its own name. A service that is unlisted gets it only if
// Max allows that.
func (s *Services) add(service string, unlisted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.names[service] || unlisted && s.unlisted >= s.Max {
		return
	}
	if s.names == nil {
		s.names = make(map[string]bool)
	}
	s.names[service] = true
	if unlisted {
		s.unlisted++
	}
}

// Replied records the result of a publish. If the service gets its own name
// because of this result, Replied returns the name, and otherwise "".
func (s *Services) Replied(
	at time.Time, n *push.Notification, outcome push.Outcome,
) (named string) {
	before := s.Name(n.Service)
	switch outcome {
	case push.OutcomeAccepted:
		s.Accepted(n.Service)
		s.addAccepted(at, n)
	case push.OutcomeDropped, push.OutcomePostponed, push.OutcomeTooBig:
		// The host has stopped the publish, or it is sent again at once.
	default:
		refused := outcome != push.OutcomeTransient
		if s.addFailure(at, n, refused) >= minAccounts {
			s.Accepted(n.Service)
		}
	}
	if name := s.Name(n.Service); name != before {
		return name
	}
	return ""
}

// addAccepted records that a service accepted a publish, which ends its
// failures.
func (s *Services) addAccepted(at time.Time, n *push.Notification) {
	s.failedMu.Lock()
	defer s.failedMu.Unlock()
	f := s.failuresOf(n.Service)
	s.accounts -= len(f.accounts)
	clear(f.accounts)
	f.refused = 0
	if at.Sub(f.acceptedSince) > refusalTime {
		f.acceptedSince = at
		f.accepted = distinctNames{}
	}
	f.accepted.add(n.Account)
}

// failuresOf returns the failures of a service, and creates them if necessary.
// s.failedMu must be held.
func (s *Services) failuresOf(service string) *failures {
	f := s.failed[service]
	if f != nil {
		return f
	}
	if s.failed == nil {
		s.failed = make(map[string]*failures)
	}
	if len(s.failed) >= maxFailedServices {
		for name, f := range s.failed { // remove an arbitrary entry
			s.accounts -= len(f.accounts)
			delete(s.failed, name)
			break
		}
	}
	f = &failures{accounts: make(map[string]bool)}
	s.failed[service] = f
	return f
}

// addFailure records that a service failed for an account. It returns the
// number of accounts for which the service has failed.
func (s *Services) addFailure(at time.Time, n *push.Notification, refused bool) int {
	s.failedMu.Lock()
	defer s.failedMu.Unlock()
	f := s.failuresOf(n.Service)
	before, known := f.accounts[n.Account]
	if !known && s.accounts >= maxFailedAccounts {
		return len(f.accounts)
	}
	if !known {
		s.accounts++
	}
	f.accounts[n.Account] = before || refused
	if refused {
		f.lastRefusal = at
		if !before {
			f.refused++
		}
	}
	return len(f.accounts)
}

// Service is the current state of the push services that share one name.
type Service struct {
	// InFlight is the number of publishes waiting for a reply.
	InFlight int
	// Broken is the number of services that do not answer.
	Broken int
	// Waiting is the number of registrations whose notification waits. See the
	// type [Waiting] for which notifications count.
	Waiting int
	// Accounts is the number of accounts that have such registrations.
	Accounts int
	// Since is when the oldest of these notifications was due. It is zero if no
	// notification waits.
	Since time.Time
	// Refused is the number of accounts that were refused since the last
	// publish was accepted. It is 0 an hour after the last refusal.
	//
	// It is also 0 if the service refuses only some accounts. The refused
	// accounts must be at least a tenth as many as the accounts with accepted
	// publishes in the hour before.
	Refused int
}

// Age returns the time since Since, or zero if no notification waits.
func (s Service) Age(now time.Time) time.Duration {
	if s.Since.IsZero() {
		return 0
	}
	return max(now.Sub(s.Since), 0)
}

// Now returns the current state of the services, by name.
func (s *Services) Now(now time.Time, engine []push.ServiceStatus, w *Waiting) map[string]Service {
	all := make(map[string]Service)
	for _, l := range s.Listed {
		all[l] = Service{}
	}
	// An idle service is included, because the alerts go on using the last
	// value of a time series that has ended.
	s.mu.RLock()
	for name := range s.names {
		all[name] = Service{}
	}
	s.mu.RUnlock()
	change := func(service string, f func(n *Service)) {
		name := s.Name(service)
		n := all[name]
		f(&n)
		all[name] = n
	}
	waits := w.statusByService(now)
	for _, e := range engine {
		// Name a broken service before it has failed for several accounts. That
		// would take minutes, because the Engine sends it few notifications at
		// a time.
		if e.Broken && waits[e.Service].Accounts >= minAccounts {
			s.Accepted(e.Service)
		}
		change(e.Service, func(n *Service) {
			n.InFlight += e.InFlight
			if w.engine.Load() == nil { // w lacks the notifications from before a restart
				n.Waiting += max(e.Waiting-waits[e.Service].Waiting, 0)
			}
			if e.Broken {
				n.Broken++
			}
		})
	}
	for service, one := range waits {
		change(service, func(n *Service) {
			n.Waiting += one.Waiting
			n.Accounts += one.Accounts
			n.Since = deadline.Earlier(n.Since, one.Since)
		})
	}
	s.failedMu.Lock()
	defer s.failedMu.Unlock()
	for service, f := range s.failed {
		if f.refusesAll(now) {
			change(service, func(n *Service) { n.Refused += f.refused })
		}
	}
	return all
}
