package jetstream

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests clusters whose NATS servers are missing or were replaced.

// TestMajorityGone kills two of three servers. The remaining node accepts no
// events, and returns an error before the caller's context ends. When the
// servers are back, all accepted events must cause their notifications.
func TestMajorityGone(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(50, 2, 10*time.Millisecond)
	f.register([]string{juliet})
	f.procs[1].kill()
	f.procs[2].kill()
	for range 3 {
		began := time.Now()
		h, err := f.procs[0].handleFor(t.Context(), time.Second, push.ArchiveAdded{
			Account: juliet,
			Stanza:  push.Stanza{ID: "in-doubt", To: juliet, Class: push.ClassImportant},
		})
		require.Error(t, err)
		assert.True(t, h.Unreachable, "%v", err)
		assert.Less(t, time.Since(began), 15*time.Second)
	}
	require.Eventually(t, func() bool { // the node reports the missing servers, and repeats that
		st, err := f.procs[0].status()
		return err == nil && !st.Refusing.IsZero() && len(st.Missing) == 2
	}, time.Minute, 10*time.Millisecond)
	var wg sync.WaitGroup
	for _, p := range f.procs[1:] {
		wg.Go(p.start)
	}
	wg.Wait()
	f.owned()
	l.end(t)
	st, err := f.procs[0].status()
	require.NoError(t, err)
	assert.Zero(t, st.Refusing)
	assert.Empty(t, st.Missing)
}

// TestRenamedServer starts a server with another name and the same folder. NATS
// treats it as a new server, and nodes report that the copy of the former one
// is missing. With its old name, the server is known again. But NATS continues
// to count the other name as a server (trackPeer in server/raft.go) until
// somebody removes it. If another server ends before that, there is no
// majority.
func TestRenamedServer(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(50, 2, 10*time.Millisecond)
	p := f.procs[0]
	p.leave()
	p.cfg.Name = "other"
	p.start()
	f.late("n0")
	p.leave()
	p.cfg.Name = "n0"
	p.start()
	f.late()
	f.owned()
	l.end(t)
}

// late waits until each running process reports that exactly these servers have
// a late or missing copy.
func (f *fleet) late(servers ...string) {
	f.t.Helper()
	for _, p := range f.procs {
		if p.url() == "" {
			continue
		}
		var says []string
		require.Eventually(f.t, func() bool {
			st, err := p.status()
			says = st.LateCopies
			return err == nil && st.Copies == 3 && slices.Equal(says, servers)
		}, 90*time.Second, 50*time.Millisecond,
			"%s does not report %q as the servers with late copies", p.cfg.Name, servers)
	}
}
