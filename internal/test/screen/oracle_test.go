package screen

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file compares a screen with what docs/rules.md, docs/clients.md and
// docs/guarantees.md promise. The kind of a fault is what Juliet notices. If a
// limit holds only in some situation, the kind names that situation too.

// notify judges a notification, and records what the phone learns from it.
func (s *screen) notify(n notification) {
	switch n.class {
	case push.ClassUrgent:
		s.ring(n)
	case push.ClassImportant:
		s.alert(n)
	default:
		s.judgeWakeUp(n)
	}
	s.learnChanges(n)
	if !s.app.push2 {
		s.judgeBadge(n.badge)
	}
	s.judgePause(n)
	s.previous = n
}

func (s *screen) fault(kind string) {
	w := s.world
	if !slices.Contains(w.kinds, kind) {
		w.kinds = append(w.kinds, kind)
		w.log.Info("FAULT "+kind, "on", s.phone.name)
	}
}

func (s *screen) anyNews(fits func(*news) bool) bool { return s.world.last(fits) != nil }

// This part applies "When a notification is sent" of docs/rules.md.

// ackTime is how long the server waits for an acknowledgement (R2).
const ackTime = 30 * time.Second

// judgePause checks that n does not follow the previous publish too soon.
func (s *screen) judgePause(n notification) {
	p := n.publish
	previous := s.previous
	isNewCall := func(m *news) bool { return m.isCall && m.sent.at.After(previous.at) }
	switch {
	case p == previous.publish, n.at.Sub(previous.at) >= s.app.pause:
	case p.Class == push.ClassUrgent, p.CallEnd, p.Class > previous.class:
	case s.failedAt.After(previous.at): // the phone has not seen the last publish
	case previous.at.Sub(s.world.restartedAt) < stopTime: // Close sends all that waits
	case s.anyNews(isNewCall):
		s.fault("pause: ended by a call that was not sent")
	default:
		s.fault("pause: too short")
	}
}

// judgeDelays checks that nothing is overdue.
func (s *screen) judgeDelays() {
	for _, m := range s.world.news {
		if m.isCall {
			s.judgeRinging(m)
		} else if s.needsAlert(m) && s.isAlertLate(m) {
			s.fault("late: an alert")
		}
	}
}

// isAlertLate reports whether m should have alerted by now. It judges only the
// stories in which the pages allow no further wait.
func (s *screen) isAlertLate(m *news) bool {
	story := s.world.story
	if story.mayLackReplies() || story.has("grace") || !s.failedAt.IsZero() {
		return false
	}
	if s.phone.inactive || s.connectedAt.After(m.sent.at) {
		return false
	}
	due := m.sent.at
	if !s.view(m.sent).link.isAway() {
		due = due.Add(ackTime)
	}
	const promised = 2500 * time.Millisecond
	return time.Since(due) > promised && time.Since(s.previous.at) > s.app.pause+promised
}

// This part judges calls.

// names reports whether the app can take n for a notification about this call.
func (s *screen) names(n notification, call *news) bool {
	return s.app.asksServer || n.CallID == call.id
}

// stops reports whether n stops the ringing of a call that has ended.
func (s *screen) stops(n notification, call *news) bool {
	if s.app.ringsOnlyByPush && n.Sender != call.chat {
		return false
	}
	return s.names(n, call) && n.MessageID != call.id
}

func (s *screen) ring(n notification) {
	calls := filter(s.world.news, func(c *news) bool { return c.rings() && s.names(n, c) })
	isNew := func(c *news) bool { return !s.view(c.sent).rang }
	isUnconfirmed := func(c *news) bool { return !s.view(c.sent).isConfirmed() }
	switch {
	case len(calls) == 0:
		s.fault("ring: the call is over")
	case slices.ContainsFunc(calls, isNew):
	case slices.ContainsFunc(calls, isUnconfirmed):
		s.fault("ring: again, after a missing reply")
	default:
		s.fault("ring: again")
	}
	for _, c := range calls {
		v := s.view(c.sent)
		v.rang = true
		v.maybeTold = true
		v.toldBy = n.publish
	}
	if s.app.push2 {
		return
	}
	for _, m := range s.world.news { // one publish covers all that has waited
		if !s.isHeld(m.sent) {
			s.view(m.sent).maybeTold = true
		}
	}
}

// hasRung reports whether the phone has begun to ring for a call.
func (s *screen) hasRung(call *news) bool {
	v := s.view(call.sent)
	return v.rang || v.received && !s.app.ringsOnlyByPush
}

// judgeRinging checks that the phone begins and stops to ring in time.
func (s *screen) judgeRinging(call *news) {
	if !s.view(call.sent).rang && s.isLate(call.sent, call.ringsUntil()) {
		s.fault(s.silentCallKind(call))
	}
	ringsOn := s.hasRung(call) && s.lacks(call.ended)
	if ringsOn && s.isLate(call.ended, call.sent.at.Add(ringTime)) {
		s.fault(s.ringsOnKind(call))
		s.view(call.ended).maybeTold = true // report it only in this situation
	}
}

// isLate reports whether the phone should know of a call or its end by now.
// After the time useless, the notification is no longer needed.
func (s *screen) isLate(f *fact, useless time.Time) bool {
	deadline := f.at.Add(2 * time.Second)
	if s.hasFailedSince(f) {
		if !s.world.mood.notifies() {
			return false
		}
		// The library waits 30 seconds for a reply, and then for its next try.
		deadline = s.world.recoveredAt.Add(40 * time.Second)
	}
	return deadline.Before(useless) && deadline.Before(time.Now())
}

func (s *screen) hasFailedSince(f *fact) bool { return !s.failedAt.Before(f.at) }

func (s *screen) silentCallKind(call *news) string {
	switch {
	case s.hasConnectedAfterLoss(call):
		return "no ring: the publish is lost, and the app connects"
	case s.isHidden(call):
		return "no ring: a second call hides the first"
	}
	return "no ring"
}

// isHidden reports whether an app that shows one stanza has not rung for a
// call, but for another that began during it.
func (s *screen) isHidden(call *news) bool {
	hides := func(c *news) bool {
		overlaps := c.sent.at.After(call.sent.at) && c.sent.at.Before(call.ringsUntil())
		return overlaps && s.view(c.sent).rang
	}
	return s.app.ringsOnlyByPush && call.isCall && !s.view(call.sent).rang && s.anyNews(hides)
}

// seemsSent reports whether a publish that may have had m was lost without an
// error. The server must then assume that the phone shows m.
func (s *screen) seemsSent(m *news) bool { return !s.lostAt.Before(m.sent.at) }

func (s *screen) hasConnectedAfterLoss(call *news) bool {
	return s.seemsSent(call) && s.connectedAt.After(call.sent.at)
}

func (s *screen) ringsOnKind(call *news) string {
	end := s.view(call.ended)
	switch {
	case s.app.ringsOnlyByPush && call.answer == "proceed" && s.world.story.has("accepts"):
		return "rings on: she has answered on a client without push"
	case end.hiddenBy != nil && end.hiddenBy.CallID != "":
		return "rings on: another call hides the end"
	case end.hiddenBy != nil && s.hasFailedSince(call.ended):
		return "rings on: an alert hides the end that is tried again"
	case !s.view(call.sent).rang && s.hasFailedSince(call.sent):
		return "rings on: the call's publish has failed, and the session had the call"
	case s.app.ringsOnlyByPush && call.answer == "proceed" && s.connectedAt.After(call.ended.at):
		return "rings on: the app has connected before her answer was pushed"
	}
	return "rings on"
}

// This part judges alerts.

// whyNoNews returns why m is no reason to alert, or "".
func (s *screen) whyNoNews(m *news) string {
	v := s.view(m.sent)
	switch {
	case m.answer != "":
		return "an answered call"
	case m.retracted != nil:
		return "a retracted message"
	// She cannot have read a message on a phone that has never received it.
	case !m.isCall && m.read != nil && (v.received || !s.isReadHere(m)):
		return "a read message"
	case !m.isCall && v.acked:
		return "an acknowledged message"
	case v.acked && !s.app.ringsOnlyByPush:
		return "an acknowledged call"
	case v.isConfirmed():
		return "news that was shown"
	}
	return ""
}

func (s *screen) isNews(m *news) bool { return s.whyNoNews(m) == "" }

func (s *screen) needsAlert(m *news) bool { return s.lacks(m.sent) && s.isNews(m) && !m.visited }

// subjects returns the news that an alert can be about.
func (s *screen) subjects(n notification) []*news {
	all := s.world.news
	if named := filter(all, func(m *news) bool { return m.id == n.newsID() }); len(named) > 0 {
		return named
	}
	return filter(all, func(m *news) bool { return n.Sender == "" || m.chat == n.Sender })
}

func (s *screen) alert(n notification) {
	subjects := s.subjects(n)
	covered := filter(s.world.news, s.isNews)
	if s.app.push2 && n.Sender != "" {
		covered = filter(subjects, s.isNews)
	}
	isUntold := func(m *news) bool { return s.view(m.sent).toldBy == nil }
	switch {
	case len(subjects) == 0:
		s.fault("text: a wrong sender")
	case !slices.ContainsFunc(subjects, s.isNews):
		s.fault(s.needlessAlertKind(subjects))
	case !slices.ContainsFunc(covered, isUntold):
		s.fault("alert: again, after a missing reply")
	case !s.app.asksServer:
		s.judgeText(n, subjects)
	}
	for _, m := range covered {
		if s.isHeld(m.sent) {
			continue
		}
		v := s.view(m.sent)
		if len(covered) == 1 || s.isDue(m.sent) {
			v.toldBy = n.publish
			v.inBadge = v.inBadge || !v.maybeTold && m.sent.at.After(s.connectedAt)
		}
		v.maybeTold = true
	}
}

func (s *screen) needlessAlertKind(subjects []*news) string {
	w := s.world
	isAcked := func(m *news) bool { return s.view(m.sent).acked }
	unacked := filter(subjects, func(m *news) bool { return !isAcked(m) })
	stored := filter(subjects, func(m *news) bool {
		return m.sent.wasOffline && w.precedesRestart(m)
	})
	switch {
	case slices.ContainsFunc(unacked, s.isAnsweredHere):
		return "alert: she has written on the phone, which has not acknowledged"
	case slices.ContainsFunc(subjects, w.mayBeForgotten):
		return "alert: for forgotten news"
	case slices.ContainsFunc(subjects, s.precedesMarked):
		return "alert: for a message before the marked one"
	case slices.ContainsFunc(stored, isAcked):
		return "alert: after a restart, for another client's copy of acknowledged news"
	case len(stored) > 0:
		return "alert: after a restart, for an unacknowledged copy from offline storage"
	}
	return "alert: for " + s.whyNoNews(subjects[len(subjects)-1])
}

func (s *screen) isReadHere(m *news) bool { return m.read != nil && m.read.on == s.phone }

// isAnsweredHere reports whether Juliet has read m on this phone, but has sent
// no marker with its ID.
func (s *screen) isAnsweredHere(m *news) bool { return s.isReadHere(m) && !m.marked }

// precedesMarked reports whether m came while the phone was away, and Juliet
// has marked a later message of its chat that came while it was connected.
func (s *screen) precedesMarked(m *news) bool {
	isMarked := func(later *news) bool {
		follows := later.chat == m.chat && later.sent.at.After(m.sent.at)
		return follows && later.marked && !s.view(later.sent).link.isAway()
	}
	return s.view(m.sent).link.isAway() && s.anyNews(isMarked)
}

// judgeText checks the words of an alert that has news.
func (s *screen) judgeText(n notification, subjects []*news) {
	mayLackText := func(m *news) bool { return m.isCall || s.world.precedesRestart(m) }
	m := subjects[0]
	switch {
	case n.Sender == "":
		s.fault("text: no sender")
	case n.Text == "" || n.Text == "New Message!":
		if !slices.ContainsFunc(subjects, mayLackText) {
			s.fault("text: missing")
		}
	case n.Sender != m.chat:
		s.fault("text: a wrong sender")
	case n.Text == m.id && m.corrected != nil && s.connectedAt.After(m.sent.at):
		s.fault("text: before its correction, and the phone has connected")
	case n.Text == m.id && m.corrected != nil:
		s.fault("text: before its correction")
	case n.Text != m.id && n.Text != m.id+"*":
		s.fault("text: of no message")
	}
}

// This part judges silent wake-ups and the badge.

// sleepTime is how long a phone in a room sleeps before it is woken to keep its
// session. It follows from the defaults of WakeBefore and MaxResume.
const sleepTime = 36 * time.Hour

// isPlanned reports whether n is the wake-up of Policy.WakeBefore, which comes
// once in each sleep. All sessions are in the room, but only an app that asks
// its server would resume its session.
func (s *screen) isPlanned(n notification) bool {
	if s.wakeAt.IsZero() || !s.app.asksServer || n.endsCall {
		return false
	}
	return n.at.Sub(s.wakeAt).Abs() < time.Second
}

// judgeWakeUp checks that the woken app may have something to change, or a
// session to keep.
func (s *screen) judgeWakeUp(n notification) {
	if s.isPlanned(n) {
		s.wakeAt = time.Time{}
		return
	}
	stopsRinging := func(c *news) bool {
		v := s.view(c.sent)
		return s.mayLack(c.ended) && s.names(n, c) && (v.rang || v.received || s.seemsSent(c))
	}
	if !s.anyNews(stopsRinging) && !s.anyNews(s.mayBeOutdated) {
		if !n.endsCall && n.publish.Try == 1 {
			s.needlessWakeUps++
		}
		s.fault(s.needlessWakeUpKind(n))
	}
}

// mayBeOutdated reports whether the phone may show m, and lack a change of it.
func (s *screen) mayBeOutdated(m *news) bool {
	knows := func(f *fact) bool { return f != nil && !s.mayLack(f) }
	mayShow := !s.lacks(m.sent) || s.seemsSent(m)
	if !mayShow || knows(m.read) || knows(m.retracted) {
		return false
	}
	return s.mayLack(m.corrected) || s.mayLack(m.retracted) || s.mayLack(m.read)
}

func (s *screen) needlessWakeUpKind(n notification) string {
	endedWhileOpen := func(c *news) bool { return c.ended != nil && s.view(c.ended).acked }
	switch {
	case n.endsCall && s.anyNews(endedWhileOpen):
		return "wake-up: for a call's end that the phone has acknowledged"
	case n.endsCall && s.anyNews(s.isHidden):
		return "no ring: a second call hides the first"
	case n.endsCall:
		return "wake-up: for the end of a call that does not ring"
	case s.needlessWakeUps > len(s.world.news):
		return "wake-up: changes nothing, and more often than there is news"
	}
	return "wake-up: changes nothing"
}

// learnChanges records that each notification lets the app update its alerts,
// and stop ringing.
func (s *screen) learnChanges(n notification) {
	learn := func(f *fact) {
		if f == nil {
			return
		}
		v := s.view(f)
		v.maybeTold = true
		isSure := n.class == push.ClassPlain && (s.isDue(f) || time.Since(f.at) >= ackTime)
		if isSure && !v.isConfirmed() {
			v.toldBy = n.publish
		}
	}
	for _, m := range s.world.news {
		learn(m.corrected)
		learn(m.retracted)
		learn(m.read)
		switch {
		case m.ended == nil:
		case s.stops(n, m):
			learn(m.ended)
		case n.endsCall && !s.app.push2 && !s.names(n, m):
			s.view(m.ended).hiddenBy = &n
		}
	}
}

// judgeBadge checks the unread count of a notification.
func (s *screen) judgeBadge(badge int) {
	w := s.world
	most := len(filter(w.news, s.mayCount))
	switch {
	case badge < len(filter(w.news, s.mustCount)):
		s.fault("badge: too low")
	case badge <= most:
	case s.anyNews(s.precedesMarked):
		s.fault("badge: counts a message before the marked one")
	case s.anyNews(w.precedesRestart):
		s.fault("badge: too high, after a restart")
	default:
		s.fault("badge: too high")
	}
}

func (s *screen) mayCount(m *news) bool {
	v := s.view(m.sent)
	if !v.acked && s.world.mayBeForgotten(m) {
		return true
	}
	if m.isCall {
		isSeen := v.acked && v.rang && !m.rings() && s.phone.link != open
		return m.answer == "" && !isSeen
	}
	isUnread := m.read == nil && m.retracted == nil
	return !v.acked && (isUnread || s.isReadHere(m))
}

func (s *screen) mustCount(m *news) bool {
	v := s.view(m.sent)
	isUnread := m.read == nil && m.retracted == nil && !v.received
	return s.surelyShows(m) && isUnread && s.phone.link != open
}

// surelyShows reports whether m is a message that has alerted since the phone
// connected, and the library must remember that.
func (s *screen) surelyShows(m *news) bool {
	isRemembered := !s.world.mayBeForgotten(m) && !s.world.precedesRestart(m)
	return !m.isCall && s.view(m.sent).inBadge && isRemembered
}

// This part judges what the phone lacks in the end.

// judgeAtEnd checks the screen when no notification can be pending.
func (s *screen) judgeAtEnd() {
	for _, m := range s.world.news {
		if s.needsAlert(m) {
			s.fault(s.silenceKind(m))
		}
		switch {
		case !s.surelyShows(m) || !s.lacksWakeUp(m):
		case s.view(m.sent).isConfirmed():
			s.fault("no wake-up")
		default:
			s.fault("no wake-up: the alert's reply is missing")
		}
	}
}

func (s *screen) silenceKind(m *news) string {
	switch {
	case s.isHeld(m.sent):
		return "silence: the server holds the line back"
	case m.isCall && s.hasConnectedAfterLoss(m):
		return "silence: a missed call whose publish is lost, and the app connects"
	case m.isCall:
		return "silence: a missed call"
	case m.chat == room:
		return "silence: a room's line"
	}
	return "silence: a message"
}

// lacksWakeUp applies "Silent wake-ups" of docs/rules.md to a message whose
// alert the phone shows.
func (s *screen) lacksWakeUp(m *news) bool {
	mayHaveExpired := s.world.days > 0 && !s.failedAt.IsZero()
	switch {
	case s.app.push2 || mayHaveExpired:
		return false
	case m.read == nil:
		return s.lacks(m.retracted) || s.lacks(m.corrected)
	}
	// A phone that has logged out would need Policy.TellRead.
	hasSlept := s.view(m.read).link == asleep && s.phone.link == asleep
	return m.marked && m.retracted == nil && hasSlept && s.lacks(m.read)
}
