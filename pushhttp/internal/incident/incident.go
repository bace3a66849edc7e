// Package incident remembers the failures of push services after they have
// ended, in bounded memory. An operator mostly looks for them afterwards.
//
// An incident is a time in which a service fails with one error. The next
// accepted notification ends it. Short incidents within an hour of each other
// are then joined, but an outage always stays apart.
package incident

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// MaxIncidents limits a Log.
	MaxIncidents = 128
	// MaxUsers limits the users of an incident.
	MaxUsers = 1000

	// maxTexts limits Incident.Texts, because a service can put an ID into each
	// text.
	maxTexts = 3
	// joinWithin is the longest pause between two parts of an incident.
	joinWithin = time.Hour
	// keepFor is the age from which a large incident gives way to a small one.
	keepFor = 48 * time.Hour
)

// A Failure is a try that a push service has not accepted.
type Failure struct {
	Service, Account string
	Error            string // the type and the condition
	Text             string // the error's text
	Sent, Ended      time.Time
	IsOutage         bool // the service counts as down
}

// An Incident is a series of failures with one error.
type Incident struct {
	Began time.Time // when the first failed try was sent
	Last  Failure   // without its Account
	Ended time.Time // when the service accepted a notification, or zero
	Tries int
	// Joined is the number of later incidents that were joined to this one.
	Joined int
	// Texts are the latest different texts of the error. Copies of an Incident
	// share them, so no element may be overwritten.
	Texts []string

	isOutage bool // one of the failures had IsOutage
	// users has the latest text of each user, or "" unless that is in Texts.
	users  map[string]string
	erased int // the number of users that Erase has removed from users
}

// Users returns the number of affected users, and the names of those that were
// not erased, in order.
func (c *Incident) Users() (n int, names []string) {
	return len(c.users) + c.erased, slices.Sorted(maps.Keys(c.users))
}

// TextOf returns the text of a user's latest error. It returns "" if the user
// has had no try, or if the text is not in c.Texts any more.
func (c *Incident) TextOf(account string) string { return c.users[account] }

// addUser adds a user, or updates her text unless the new one is empty.
func (c *Incident) addUser(account, text string) {
	old, known := c.users[account]
	if known || len(c.users)+c.erased < MaxUsers {
		c.users[account] = cmp.Or(text, old)
	}
}

func (c *Incident) addText(text string) {
	if slices.Contains(c.Texts, text) {
		return
	}
	c.Texts = append(c.Texts, text)
	if len(c.Texts) <= maxTexts {
		return
	}
	for account, own := range c.users {
		if own == c.Texts[0] {
			c.users[account] = ""
		}
	}
	c.Texts = c.Texts[1:]
}

// A Log contains the incidents of all push services. The zero value is empty. A
// Log is not safe for simultaneous use.
type Log struct {
	all []*Incident // oldest first
}

// Select returns copies of the incidents of the services for which f returns
// true, newest first.
func (l *Log) Select(f func(service string) bool) (found []Incident) {
	for _, c := range slices.Backward(l.all) {
		if f(c.Last.Service) {
			own := *c
			own.users = maps.Clone(c.users)
			found = append(found, own)
		}
	}
	return found
}

// latest returns the latest incident of a service for which f is true, or nil.
func (l *Log) latest(service string, f func(*Incident) bool) *Incident {
	for _, c := range slices.Backward(l.all) {
		if c.Last.Service == service && f(c) {
			return c
		}
	}
	return nil
}

func (l *Log) remove(c *Incident) {
	l.all = slices.DeleteFunc(l.all, func(o *Incident) bool { return o == c })
}

// Add adds a failure to the current incident with its error, or begins one.
func (l *Log) Add(f Failure) {
	c := l.latest(f.Service, func(c *Incident) bool {
		return c.Ended.IsZero() && c.Last.Error == f.Error
	})
	if c == nil {
		l.makeRoom(f.Ended)
		c = &Incident{Began: f.Sent, users: make(map[string]string)}
		l.all = append(l.all, c)
	}
	c.addText(f.Text)
	c.addUser(f.Account, f.Text)
	c.Last = f
	c.Last.Account = ""
	c.Tries++
	c.isOutage = c.isOutage || f.IsOutage
}

// makeRoom removes an incident if l is full: an old one, or else the smallest.
// So lost phones do not displace an outage.
func (l *Log) makeRoom(now time.Time) {
	if len(l.all) < MaxIncidents {
		return
	}
	isOld := func(c *Incident) bool { return now.Sub(c.Last.Ended) > keepFor }
	if i := slices.IndexFunc(l.all, isOld); i >= 0 {
		l.remove(l.all[i])
		return
	}
	l.remove(slices.MinFunc(l.all, func(a, b *Incident) int {
		return cmp.Or(len(a.users)-len(b.users), a.Tries-b.Tries)
	}))
}

// AddDelayed adds an account whose notification has had to wait from the time
// due, if its service has had an outage since. During an outage, the Engine
// does not even try most notifications.
func (l *Log) AddDelayed(service, account string, due time.Time) {
	c := l.latest(service, func(c *Incident) bool {
		return c.isOutage && (c.Ended.IsZero() || c.Ended.After(due))
	})
	if c != nil {
		c.addUser(account, "")
	}
}

// End ends the current incidents of a service, which has accepted a
// notification.
func (l *Log) End(service string, at time.Time) {
	isCurrent := func(c *Incident) bool { return c.Ended.IsZero() }
	for c := l.latest(service, isCurrent); c != nil; c = l.latest(service, isCurrent) {
		c.Ended = at
		earlier := l.latest(service, func(o *Incident) bool {
			return o != c && o.Last.Error == c.Last.Error && c.Began.Sub(o.Last.Ended) < joinWithin
		})
		if earlier != nil && !earlier.isOutage && !c.isOutage {
			earlier.join(c)
			l.remove(c)
		}
	}
}

// join adds a later incident to c.
func (c *Incident) join(later *Incident) {
	for _, text := range later.Texts {
		c.addText(text)
	}
	for account, text := range later.users {
		if !slices.Contains(c.Texts, text) {
			text = ""
		}
		c.addUser(account, text)
	}
	c.Last = later.Last
	c.Ended = later.Ended
	c.Tries += later.Tries
	c.Joined += later.Joined + 1
}

// Erase removes the name of an account, which still counts as a user.
func (l *Log) Erase(account string) {
	for _, c := range l.all {
		if _, known := c.users[account]; known {
			delete(c.users, account)
			c.erased++
		}
	}
}
