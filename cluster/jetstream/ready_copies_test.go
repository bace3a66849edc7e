package jetstream

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file tests in virtual time how Node.Ready judges the answers of NATS.

// An answerOfLeader is the answer of n0 to a request for a stream. Unless the
// test changes it, the copies on n1 and n2 are healthy.
type answerOfLeader struct {
	stream string
	at     time.Duration // since the call of Ready
	n1, n2 jetstream.PeerInfo
	isLost bool
}

// scriptedLeader is a JetStream that only describes streams.
type scriptedLeader struct {
	jetstream.JetStream
	began time.Time
	edit  func(*answerOfLeader)
}

func (l scriptedLeader) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	a := answerOfLeader{
		stream: name,
		at:     time.Since(l.began),
		n1:     jetstream.PeerInfo{Name: "n1", Current: true, Active: time.Millisecond},
		n2:     jetstream.PeerInfo{Name: "n2", Current: true, Active: time.Millisecond},
	}
	l.edit(&a)
	if a.isLost {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return scriptedStream{info: &jetstream.StreamInfo{
		Config: jetstream.StreamConfig{Name: name, Replicas: 3},
		Cluster: &jetstream.ClusterInfo{
			Leader: "n0", Replicas: []*jetstream.PeerInfo{&a.n1, &a.n2},
		},
	}}, nil
}

type scriptedStream struct {
	jetstream.Stream
	info *jetstream.StreamInfo
}

func (s scriptedStream) CachedInfo() *jetstream.StreamInfo { return s.info }

// awaitScripted returns the time and the result of awaitCopies. If prepare is
// not nil, it gets the node first.
func awaitScripted(t *testing.T, prepare func(*Node),
	edit func(*answerOfLeader)) (took time.Duration, err error) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		n := fakeNode(t.Context(), nil)
		n.lifecycle.init()
		n.names = names{stream: "LOG", snaps: "snaps", regs: "regs"}
		n.js = scriptedLeader{began: began, edit: edit}
		if prepare != nil {
			prepare(n)
		}
		err = n.awaitCopies()
		took = time.Since(began)
	})
	return took, err
}

func distrustN2(n *Node) { n.copies.status.Store(&copyStatus{outdated: []string{"n2"}}) }

func TestReadyConfirmsEachCopy(t *testing.T) {
	for _, stream := range []string{"LOG", "KV_snaps", "KV_regs"} {
		awaitWith := func(fault func(*answerOfLeader)) error {
			took, err := awaitScripted(t, nil, func(a *answerOfLeader) {
				if a.stream == stream {
					fault(a)
				}
			})
			assert.LessOrEqual(t, took, timing.CopyLate+timing.Response)
			return err
		}
		err := awaitWith(func(a *answerOfLeader) { a.n2.Active += a.at })
		assert.ErrorContains(t, err, "n2", "the copy of %s has answered before the call", stream)
		err = awaitWith(func(a *answerOfLeader) { a.n2.Current = false })
		assert.ErrorContains(t, err, "n2", "the copy of %s is behind", stream)
		err = awaitWith(func(a *answerOfLeader) { a.isLost = true })
		assert.ErrorContains(t, err, stream, "NATS does not answer")
	}
}

func TestReadyAgreesWithStatus(t *testing.T) {
	_, err := awaitScripted(t, distrustN2, func(*answerOfLeader) {})
	assert.ErrorContains(t, err, "n2")

	took, err := awaitScripted(t, distrustN2, func(a *answerOfLeader) { a.n2.Offline = true })
	assert.ErrorContains(t, err, "n2")
	assert.Zero(t, took, "Ready waits for a server that is down")
}

// Ready bears whatever Status bears, and waits for the end of a short fault.
func TestReadyBearsLoad(t *testing.T) {
	const last = timing.CopyLate - time.Second
	_, err := awaitScripted(t, nil, func(a *answerOfLeader) {
		a.n1.Current = a.at.Truncate(time.Second) == time.Second
		a.n2.Current = a.at >= last
	})
	assert.NoError(t, err, "the copies are seldom current, and never both at once")

	_, err = awaitScripted(t, nil, func(a *answerOfLeader) { a.isLost = a.at < last })
	assert.NoError(t, err, "NATS is slow")

	_, err = awaitScripted(t, func(n *Node) {
		distrustN2(n)
		time.AfterFunc(last, func() { n.copies.status.Store(new(copyStatus)) })
	}, func(*answerOfLeader) {})
	assert.NoError(t, err, "Status lists a copy for a while")
}

func TestStopEndsReady(t *testing.T) {
	const stopAt = timing.Response / 2
	took, err := awaitScripted(t, func(n *Node) {
		time.AfterFunc(stopAt, func() { // as in Close
			n.closed.Store(true)
			n.cancel()
			n.work.Wait()
		})
	}, func(a *answerOfLeader) { a.isLost = true })
	assert.ErrorIs(t, err, push.ErrClosed)
	assert.Equal(t, stopAt, took)
}
