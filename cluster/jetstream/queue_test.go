package jetstream

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests what the owner learns of a session whose events have failed.

// pausedNode is a node whose events can be made to wait, by a setting of the
// log with which NATS would lose them.
type pausedNode struct {
	*testing.T
	node         *Node
	isExtended   atomic.Bool  // according to the server
	advice       atomic.Int64 // calls of ResumeTimeout
	hibernations atomic.Int64 // that the Observer has seen
}

// newPausedNode starts a node, on which Juliet's phone logs in.
func newPausedNode(t *testing.T, change func(*Config)) *pausedNode {
	t.Parallel()
	p := &pausedNode{T: t}
	count := func(_ uint64, _ time.Time, ev push.Event, _ *push.Decision, _ time.Duration) {
		if _, ok := ev.(push.HibernationStart); ok {
			p.hibernations.Add(1)
		}
	}
	p.node = join(t, newNATS(t), "a", acceptAll, onePartition, change, func(c *Config) {
		c.Push.Resumption = p
		c.Push.Observer = &push.Observer{Decided: count}
	})
	logIn(t, p.node)
	return p
}

func (p *pausedNode) ResumeTimeout(_ push.SessionID, d time.Duration, _ push.Reason) {
	p.isExtended.Store(d > 0)
	p.advice.Add(1)
}

func (p *pausedNode) until(condition func() bool) {
	p.Helper()
	require.Eventually(p, condition, time.Minute, 10*time.Millisecond)
}

func (p *pausedNode) setMaxAge(d time.Duration) {
	js := manage(p.T, p.node.cfg.Conn)
	editStream(p.T, js, "PUSH_LOG", func(c *jetstream.StreamConfig) { c.MaxAge = d })
	p.until(func() bool { return (p.node.settings.unsafe() != nil) == (d > 0) })
}

func (p *pausedNode) pause() { p.setMaxAge(time.Hour) }

// lose raises events that fail. The node announces its sessions after each.
func (p *pausedNode) lose(events ...push.Event) {
	for _, ev := range events {
		lives := p.node.counts.lives.Load()
		ctx, cancel := context.WithTimeout(p.Context(), 100*time.Millisecond)
		_, err := p.node.Handle(ctx, ev)
		cancel()
		require.Error(p, err)
		p.until(func() bool {
			return p.node.counts.lives.Load() > lives && !p.node.appender.held.Load()
		})
	}
}

// endPause returns what the owner knows of the session after the pause.
func (p *pausedNode) endPause() push.SessionStatus {
	p.setMaxAge(0)
	handle(p.T, p.node, enable(nurse)) // waits for the owner
	p.until(func() bool { return p.node.partitions[0].advising.Load() == 0 })
	p.node.dispatcher.Wait(p.Context(), juliet)
	st, err := p.node.Inspect(p.Context(), juliet)
	require.NoError(p, err)
	require.Len(p, st.Sessions, 1)
	return st.Sessions[0]
}

var (
	phoneSleeps  = push.HibernationStart{Session: session("s1")}
	phoneResumes = push.HibernationEnd{Session: session("s1")}
	phoneIsBusy  = push.SessionPresence{Session: session("s1"), DoNotDisturb: true}
	phoneIsFree  = push.SessionPresence{Session: session("s1")}

	phoneSleepsWithText = push.HibernationStart{
		Session: session("s1"), Stanzas: []push.Stanza{message("m1").Stanza},
	}
)

func TestNewestAnnouncementCounts(t *testing.T) {
	p := newPausedNode(t, func(*Config) {})
	p.pause()
	p.lose(phoneIsBusy, phoneIsFree, phoneSleeps)
	s := p.endPause()
	assert.False(t, s.DoNotDisturb, "do not disturb")
	assert.True(t, s.Hibernated, "hibernated")
	p.until(p.isExtended.Load)
}

func TestResumedSessionStaysConnected(t *testing.T) {
	p := newPausedNode(t, func(*Config) {})
	p.pause()
	p.lose(phoneIsFree, phoneSleeps, phoneResumes)
	assert.False(t, p.endPause().Hibernated)
}

func TestEndedExtensionStaysEnded(t *testing.T) {
	p := newPausedNode(t, func(*Config) {})
	handle(t, p.node, phoneSleepsWithText)
	p.until(func() bool { return p.advice.Load() == 2 }) // the alert has ended the extension
	p.pause()
	p.lose(phoneIsFree)
	assert.False(t, p.endPause().Extended)
}

func TestExtensionEndedAloneStaysEnded(t *testing.T) {
	p := newPausedNode(t, func(c *Config) { c.Alone = true })
	p.pause()
	p.lose(phoneSleepsWithText)
	p.until(func() bool { return p.advice.Load() == 2 }) // the alert has ended the extension
	p.lose(phoneIsFree)
	p.endPause()
	assert.False(t, p.isExtended.Load())
}

// Otherwise no alert would end the extension.
func TestOwnerLearnsOfExtensionMadeAlone(t *testing.T) {
	p := newPausedNode(t, func(c *Config) { c.Alone = true })
	p.pause()
	p.lose(phoneSleeps)
	p.until(p.isExtended.Load)
	assert.True(t, p.endPause().Extended)
}

// Without MaxResume, no session ever gets an Advice.
func TestNoRepeatWithoutMaxResume(t *testing.T) {
	p := newPausedNode(t, func(c *Config) { c.Push.Policy.MaxResume = -1 })
	handle(t, p.node, phoneSleeps)
	p.until(func() bool { return p.hibernations.Load() == 1 })
	p.pause()
	p.lose(phoneIsFree)
	p.endPause()
	assert.EqualValues(t, 1, p.hibernations.Load())
}
