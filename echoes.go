package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/addr"
)

// This file counts how often the logins of a woken device have provoked the
// same stanza. The function echoReason in rules.go ends such a series.

// A series describes equal stanzas that have notified a device. The first one
// can have any cause. Each later one is an echo: it has followed a login.
type series struct {
	// hash is the result of inquiry.seriesHash.
	hash uint32
	// at is the time of the latest stanza, in Unix seconds.
	at uint32
	// loginAt is the time of the latest login since the first stanza, or zero.
	loginAt uint32
	// rounds is how often a login has followed a notification of the series.
	rounds uint8
	// pending is set until the notification of the latest stanza is sent.
	pending bool
	// sent is set from then until the next login.
	sent bool
	// acknowledged is set if the device has acknowledged stanzas since the login
	// that followed the latest notification. Later logins may be other clients'.
	acknowledged bool
}

const (
	// echoTime is the longest time from a login to a stanza that it provokes.
	// A contact's server may first have to be connected.
	echoTime = 2 * time.Minute
	// seriesPause is the longest time from a stanza to the login that its
	// notification causes. Phones can delay a notification to save battery.
	seriesPause = time.Hour
)

// series returns rareState.series.
func (r *registration) series() []series {
	if r.rare == nil {
		return nil
	}
	return r.rare.series
}

// findSeries returns the series with the given hash, or nil.
func (r *registration) findSeries(hash uint32) *series {
	list := r.series()
	for i := range list {
		if list[i].hash == hash {
			return &list[i]
		}
	}
	return nil
}

// endSeries removes each series for which isOver returns true.
func (r *registration) endSeries(isOver func(series) bool) {
	if r.rare != nil {
		r.rare.series = slices.DeleteFunc(r.rare.series, isOver)
	}
}

// pruneSeries removes each series that has had no stanza for maxAge.
func (r *registration) pruneSeries(now time.Time, maxAge time.Duration) {
	r.endSeries(func(s series) bool { return now.Sub(fromSeconds(s.at)) > maxAge })
}

// seriesHash identifies the series of the current stanza st. The sender of a
// plain stanza does not count, because each login can provoke another contact.
func (q *inquiry) seriesHash(st *Stanza) uint32 {
	a := q.a
	switch {
	case q.class == ClassPlain:
		return a.pairHash(a.hash(st.Kind.String()), st.Content.String())
	case st.Content == ContentSubscription || st.text() == "":
		return a.shortHash(addr.Bare(st.From))
	}
	return a.pairHash(a.hash(addr.Bare(st.From)), st.text())
}

// followsLogin reports whether the latest login in s can have provoked the
// current stanza st.
func (q *inquiry) followsLogin(s *series, st *Stanza) bool {
	if s.loginAt == 0 {
		return false
	}
	if q.f.Now.Sub(fromSeconds(s.loginAt)) <= echoTime {
		return true
	}
	// The host may have reported the message when it arrived.
	if at := q.r.arrivalOf(q.identity(st)); at >= s.loginAt {
		return fromSeconds(at).Sub(fromSeconds(s.loginAt)) <= echoTime
	}
	// A monitoring bot repeats its warnings without any login.
	if st.isAnnouncement(q.account) && !addr.IsServer(st.From) {
		return false
	}
	// A server can take hours to notice that a connection is dead. The stanzas
	// in its queue can be as old as the login, unless the client has made
	// progress since.
	storesQueue := q.event == onOffline && q.f.Now.Sub(q.a.lastSessionEnd.time()) <= maxOfflineDelay
	reportsQueue := q.event == onAckDelayed || q.event == onHibernationStart
	return (storesQueue || reportsQueue) && !s.acknowledged
}

// echoRounds returns series.rounds if the current stanza st continues a series.
// Otherwise it returns zero.
func (q *inquiry) echoRounds(st *Stanza) uint8 {
	if len(q.r.series()) == 0 || !canBeEcho(&q.situation, st) {
		return 0
	}
	if s := q.r.findSeries(q.seriesHash(st)); s != nil && q.followsLogin(s, st) {
		return s.rounds
	}
	return 0
}

// addToSeries is called when the stanza st notifies the device for the first
// time. Unless st is an echo, its series begins anew.
func (j *judgement) addToSeries(st *Stanza) {
	if !canBeEcho(&j.situation, st) {
		return
	}
	first := series{hash: j.seriesHash(st), at: toSeconds(j.f.Now), pending: true}
	switch s := j.r.findSeries(first.hash); {
	case s == nil:
		j.r.ensureRare().series = newest(append(j.r.series(), first), j.policy.Remember)
	case j.followsLogin(s, st):
		s.at = first.at
		s.pending = true
	default:
		*s = first
	}
}

// rememberEcho is called for an echo that does not notify the device. The host
// can report it again long after the login, and it must not notify then either.
func (j *judgement) rememberEcho(st *Stanza) {
	if j.r.whyObsolete(j.hash) != ReasonNone {
		return
	}
	j.a.lastRemembered = toInstant(j.f.Now)
	// If the series ended now, two series could take turns without end.
	j.r.findSeries(j.seriesHash(st)).at = toSeconds(j.f.Now)
	if st.ID != "" {
		j.r.addDelivery(recentStanza{hash: j.hash}, j.f.Now)
		j.r.deliveries[len(j.r.deliveries)-1].obsolete = ReasonEcho
	}
}

// markSeriesSent is called when a notification has reached the push service.
func (r *registration) markSeriesSent() {
	list := r.series()
	for i := range list {
		if s := &list[i]; s.pending {
			s.pending = false
			s.sent = true
		}
	}
}

// markSeriesAcknowledged is called when the device has acknowledged stanzas.
func (r *registration) markSeriesAcknowledged() {
	list := r.series()
	for i := range list {
		list[i].acknowledged = true
	}
}

// countLogin is called when a client logs in or resumes its session. That
// counts for all devices, because the account cannot recognise every client.
func (a *Account) countLogin(now time.Time) {
	for _, r := range a.regs {
		r.pruneSeries(now, seriesPause)
		list := r.series()
		for i := range list {
			list[i].beginRound(now)
		}
	}
}

// beginRound records a login.
func (s *series) beginRound(now time.Time) {
	s.loginAt = toSeconds(now)
	if !s.sent {
		return
	}
	s.sent = false
	s.acknowledged = false
	if s.rounds < maxRounds {
		s.rounds++
	}
}
