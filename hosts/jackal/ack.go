package jackal

import (
	"slices"
	"strconv"
	"time"

	"github.com/jackal-xmpp/stravaganza"
	"github.com/ortuman/jackal/pkg/hook"
	streamqueue "github.com/ortuman/jackal/pkg/module/xep0198/queue"
)

// stanzaSent is called when a stanza was sent to a session, before stream
// management adds it to its queue.
func (m *Module) stanzaSent(s *session, e stravaganza.Element) {
	q := m.Queues.Get(s.jid)
	if q == nil {
		s.ToClient(element{e})
		return
	}
	// After a resumption, jackal sends its queue again. New stanzas can come
	// first, so package pushhost could not recognise the repetitions.
	isRepeated := slices.ContainsFunc(q.Elements(), func(queued streamqueue.Element) bool {
		return queued.Stanza == e
	})
	if !isRepeated {
		s.ToClient(element{e})
	}
	// jackal does not count some of its own errors, but the client does. jackal
	// would then take later stanzas as acknowledged, and lose them.
	if _, counted := e.(stravaganza.Stanza); !counted {
		if st, err := stravaganza.NewBuilderFromElement(e).BuildStanza(); err == nil {
			q.HandleOut(st)
		}
	}
	m.sessions.mu.Lock()
	defer m.sessions.mu.Unlock()
	m.requestAck(s)
}

// requestAck schedules a request for an acknowledgement (XEP-0198 §4), unless
// one is scheduled or unanswered. m.sessions.mu must be held.
//
// jackal requests acknowledgements so rarely that it would take minutes to
// notice a lost phone. And if a client does not answer jackal's own request,
// jackal disconnects the client and discards its unacknowledged stanzas.
func (m *Module) requestAck(s *session) {
	if m.cfg.AckRequest < 0 || s.state != connected || s.requestTimer != nil {
		return
	}
	stm := s.stream
	s.requestTimer = time.AfterFunc(m.cfg.AckRequest, func() {
		request := stravaganza.NewBuilder("r").WithAttribute(stravaganza.Namespace, nsSM)
		stm.SendElement(request.Build())
	})
}

// ackReceived handles an acknowledgement in place of jackal's own module. If an
// acknowledgement covers only some of the stanzas, jackal's module sends all
// others again. The client would receive and count these stanzas twice.
func (m *Module) ackReceived(s *session, a stravaganza.Element) error {
	h, err := strconv.ParseUint(a.Attribute("h"), 10, 32)
	q := m.Queues.Get(s.jid)
	if err != nil || q == nil {
		return nil
	}
	s.FromClient(element{a})
	q.Acknowledge(uint32(h))
	m.sessions.mu.Lock()
	defer m.sessions.mu.Unlock()
	stopTimer(&s.requestTimer)
	if q.Len() > 0 {
		m.requestAck(s)
	}
	return hook.ErrStopped
}
