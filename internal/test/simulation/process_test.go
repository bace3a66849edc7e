package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/relay"
)

// This file contains a process of the server, and what the calls of its Store,
// its hooks and its push services have in common.

// process is one run of the server's program. It implements push.Publisher.
type process struct {
	*server
	engine *push.Engine
	// other is the other process of its latest rolling update, or nil.
	other    *process
	exchange *relay.Exchange
	// linkedUntil is when its connections to the push services have closed,
	// after its end.
	linkedUntil time.Duration
	// ended is set when it has exited. Its calls then have no effect.
	ended  bool
	writes int // the running calls of Update and Keep that have no trouble
	// troubled contains its calls that were in trouble, except for publishes
	// that have returned by themselves.
	troubled spans
	lastCall time.Duration    // of the server's code, or the end of Close
	owed     map[decided]bool // see ledger
	// unaccepted is set for a device if the cluster has yet to accept the
	// removal of its account, and no removal of it has been confirmed.
	unaccepted map[*device]bool
	// lateVetoes counts the calls of VetoStanza that exceed their time.
	lateVetoes int
	startedAt  time.Duration
	// hasAck is set when a client has acknowledged stanzas, and missedReply when
	// a push service has not replied to a publish at once.
	hasAck, missedReply bool
	// keptCalls counts the calls of Kept that were in trouble, and keptSince is
	// when the first began.
	keptCalls int
	keptSince time.Duration
}

var errEnded = errors.New("the process has ended")

// isCalled is called first by each function of the server. It reports whether
// the process still runs. By the comment of Engine.Close, only the Logger is
// called after that.
func (p *process) isCalled(name part) bool {
	if p.ended && p.now() > p.lastCall && name != hookLogger {
		p.breaks(nil, "nothing is called after Close", "%s was called at %v", name, p.now())
	}
	if !p.ended {
		p.lastCall = p.now()
	}
	return !p.ended
}

// wait waits without the server's lock.
func (p *process) wait(ctx context.Context, d time.Duration) (err error) {
	p.unlocked(func() {
		select {
		case <-time.After(d):
		case <-ctx.Done():
			err = ctx.Err()
		}
	})
	if p.ended {
		return errEnded
	}
	return err
}

// A line counts the calls of a hook, of the Store or of a push service.
type line struct {
	running int
	full    spans // the times in which it had no free slot
	current *span
}

// occupy takes one of the slots of a line, for a turn at most. The caller must
// call the result when its call has returned.
func (p *process) occupy(l *line, slots int, turn time.Duration) (leave func()) {
	l.running++
	if l.running >= slots && l.current == nil {
		l.current = l.full.resume(p.now())
	}
	hasLeft := false
	free := func() {
		if hasLeft {
			return
		}
		hasLeft = true
		l.running--
		if l.running < slots && l.current != nil {
			l.current.to = p.now()
			l.current = nil
		}
	}
	if turn == forever {
		return free
	}
	timer := time.AfterFunc(turn, func() {
		p.lock()
		defer p.unlock()
		free()
	})
	return func() {
		timer.Stop()
		free()
	}
}

func (s *server) line(of part) *line {
	name := string(of)
	if s.lines[name] == nil {
		s.lines[name] = new(line)
	}
	return s.lines[name]
}

// node is an Engine that accepts no events during an outage, as a cluster.
type node struct{ *process }

func (n node) Close(ctx context.Context) error { return n.engine.Close(ctx) }

func (n node) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	n.lock()
	for ctx.Err() == nil && !n.ended {
		tr := n.troubleOf(theCluster, nil)
		if tr == nil {
			break
		}
		_ = n.suffer(ctx, tr)
	}
	if removed, ok := ev.(push.AccountRemoved); ok && ctx.Err() == nil {
		for _, d := range n.byJID[removed.Account].devices {
			delete(n.unaccepted, d)
		}
	}
	n.unlock()
	if ctx.Err() != nil {
		return push.Decision{}, ctx.Err()
	}
	return n.engine.Handle(ctx, ev)
}
