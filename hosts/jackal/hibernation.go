package jackal

import (
	"errors"
	"time"

	streamerror "github.com/jackal-xmpp/stravaganza/errors/stream"
	xmppparser "github.com/jackal-xmpp/stravaganza/parser"
	"github.com/ortuman/jackal/pkg/hook"
	"github.com/xmpp-push/push"
)

// willHibernate reports whether stream management will keep the session of a
// disconnected stream. jackal has no hook for this, so willHibernate checks the
// same condition as jackal (xep0198, onDisconnect).
func (m *Module) willHibernate(s *session, inf *hook.C2SStreamInfo) bool {
	_, failed := inf.DisconnectError.(*streamerror.Error)
	closed := errors.Is(inf.DisconnectError, xmppparser.ErrStreamClosedByPeer)
	if failed || closed {
		return false
	}
	return m.Queues.Get(s.jid) != nil && inf.Presence.IsAvailable()
}

// startHibernation is called when a session has lost its connection and can be
// resumed.
func (m *Module) startHibernation(s *session) {
	m.sessions.mu.Lock()
	s.stop()
	if s.state == connected {
		s.state = hibernated
	}
	m.endAfter(s, m.cfg.HibernateTime)
	m.sessions.mu.Unlock()
	s.Disconnected()
}

// ResumeTimeout implements push.Resumption. jackal has the same timeout for all
// sessions. So the module uses a timer for each session, and ends sessions in
// the same way as jackal.
func (m *Module) ResumeTimeout(id push.SessionID, timeout time.Duration, _ push.Reason) {
	if timeout == 0 {
		timeout = m.cfg.HibernateTime
	}
	m.sessions.mu.Lock()
	defer m.sessions.mu.Unlock()
	if s := m.sessions.byID[id]; s != nil && s.state == hibernated {
		m.endAfter(s, timeout)
	}
}

// MaxHibernateTime returns the value for HibernateTime in jackal's own
// configuration. With this value, the module ends sessions before jackal does.
func (m *Module) MaxHibernateTime() time.Duration {
	resume := m.cfg.Push.Policy.MaxResume
	if resume == 0 {
		resume = 72 * time.Hour
	}
	return max(m.cfg.HibernateTime, resume) + time.Minute
}

// endAfter ends a hibernated session after d. m.sessions.mu must be held.
func (m *Module) endAfter(s *session, d time.Duration) {
	stopTimer(&s.endTimer)
	stm := s.stream
	s.endTimer = time.AfterFunc(d, func() {
		m.sessions.mu.Lock()
		isStillHibernated := s.state == hibernated && s.stream == stm
		m.sessions.mu.Unlock()
		if isStillHibernated {
			stm.Disconnect(nil) // jackal's hook then calls streamTerminated
		}
	})
}
