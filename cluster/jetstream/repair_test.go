package jetstream

import (
	"fmt"
	"hash/crc32"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests streams that an operator has deleted or purged.

const (
	logStream           = "PUSH_LOG"
	snapshotsStream     = "KV_push_snapshots"
	registrationsStream = "KV_push_registrations"
)

func TestRepair(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		young  bool // there is no snapshot yet
		damage func(*site)
	}{
		"snapshots deleted": {damage: func(s *site) { s.delete(snapshotsStream) }},
		"snapshots purged":  {damage: func(s *site) { s.purge(snapshotsStream) }},
		"manifest deleted": {damage: func(s *site) {
			require.NoError(s.t, s.node.snaps.Delete(s.t.Context(), s.node.names.manifest(0)))
		}},
		"log purged":       {damage: func(s *site) { s.purge(logStream) }},
		"young log purged": {young: true, damage: func(s *site) { s.purge(logStream) }},
		// The new Claim gets the sequence number of the old one.
		"young log deleted": {young: true, damage: func(s *site) { s.delete(logStream) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.changePhones()
			if !c.young {
				s.shortenLog()
			}
			s.changePhones()
			s.stop()
			c.damage(s)
			for range 2 { // the first owner saves no snapshot
				s.join()
				s.requirePhones()
				s.stop()
			}
			assert.Contains(t, s.log.String(), gapText)

			s.join()
			s.shortenLog()
			s.stop()
			s.join()
			s.requirePhones()
			assert.NotContains(t, s.log.String(), gapText, "a snapshot ends the repairs")
		})
	}
}

// The log is purged while a node runs. Juliet's phone is connected in the
// snapshot, and has logged out in the missing part.
func TestRepairEndsSessions(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := newSite(t)
	logIn(t, s.node)
	s.shortenLog()
	handle(t, s.node, push.SessionClose{Session: session("s1")})
	s.hasPhone[juliet] = true
	s.purge(logStream)
	s.requirePhones()
	assert.Contains(t, s.log.String(), gapText)
}

// The former owner writes an entry again while its successor repairs, as it
// does with all entries under Config.Alone. The bucket then no longer has the
// revision that the successor knows.
func TestRepairFindsRewrittenEntry(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := newSite(t)
	s.changePhones()
	s.shortenLog()
	s.node.updateLocal(bucketEntry{
		Account: userAccount(1), Registrations: []push.Registration{{Key: phone}}, Revision: 1000,
	})
	s.purge(snapshotsStream)
	l := s.node.partitions[0]
	l.run(func() { l.owner.LogReplaced(time.Now()) }) // begins another takeover
	s.requirePhones()
}

// An owner ends before it has written a removal to the bucket. Without a gap,
// the next owner must not take the phone from there.
func TestNoRepairWithoutGap(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := newSite(t)
	s.changePhones()
	s.node.partitions[0].announcer.stop()
	handleWithoutAnswer(t, s.node, disable(userAccount(3)))
	s.hasPhone[userAccount(3)] = false
	s.shortenLog()
	_ = closeWithin(t, s.node, 0)
	s.join()
	s.requirePhones()
	assert.NotContains(t, s.log.String(), gapText)
}

// A node hangs during its takeover, and its successor shortens the log.
func TestFormerOwnerSeesNoGap(t *testing.T) {
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll, func(c *Config) { c.Lease = time.Hour })
	record := []byte("a record")
	for range 3 {
		require.NoError(t, n.append(n.names.records(0), record, time.Minute))
	}
	m := manifest{Epoch: 2, Anchor: anchor{1, crc32.ChecksumIEEE(record)}}
	hasGap, err := n.lacksAnchor(t.Context(), time.Minute, 0, m)
	require.NoError(t, err)
	require.False(t, hasGap)

	n.purgeReplaced(t.Context(), 0, 3, 3, 1)
	_, err = n.lacksAnchor(t.Context(), time.Minute, 0, m)
	assert.ErrorIs(t, err, partition.ErrFenced)
}

// TestWayOutOfDeletedLog follows the section PushClusterUnreadable of
// cluster.md.
func TestWayOutOfDeletedLog(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := newSite(t)
	s.changePhones()
	s.stop()
	s.join()
	s.shortenLog()
	s.changePhones()
	s.stop()
	s.delete(logStream)
	s.join()
	require.Eventually(t, func() bool {
		st := s.node.Status()
		return st.Sum().Stuck > 0
	}, time.Minute, 10*time.Millisecond)

	store := new(push.MemoryStore)
	_, err := s.node.Export(t.Context(), store)
	require.NoError(t, err)
	s.stop()
	s.delete(logStream, snapshotsStream, registrationsStream)
	s.join()
	_, accounts := manyPhones(len(s.hasPhone))
	_, err = s.node.Import(t.Context(), store, accounts)
	require.NoError(t, err)
	s.requirePhones()
}

func TestRestartFillsDeletedBucket(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := newSite(t)
	s.changePhones()
	s.shortenLog()
	s.delete(registrationsStream)
	s.stop()
	s.join()
	s.requirePhones()
}

// A running node shows each deleted stream, and no other, until a Join has
// created it again.
func TestDeletedStreamIsReported(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, names := range [][]string{
		{logStream}, {snapshotsStream}, {registrationsStream},
		{logStream, snapshotsStream}, {registrationsStream, snapshotsStream},
		{logStream, snapshotsStream, registrationsStream},
	} {
		t.Run(strings.Join(names, " "), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			faults := func() string { return strings.Join(s.node.Status().Edited, "\n") }
			s.delete(names...)
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				shown := faults()
				for _, name := range names {
					assert.Contains(c, shown, name+" is missing")
				}
				assert.Equal(c, len(names), strings.Count(shown, "is missing"))
			}, time.Minute, 10*time.Millisecond)
			join(t, s.server.Conn(), "b", acceptAll, s.configure)
			isGone := func() bool { return faults() == "" }
			require.Eventually(t, isGone, time.Minute, 10*time.Millisecond)
		})
	}
}

// A site is a NATS server and a node with one partition.
type site struct {
	t        *testing.T
	server   *embedded.Server
	node     *Node
	log      *double.Log // of the latest node
	service  double.Publisher
	hasPhone map[string]bool // by account
}

func newSite(t *testing.T) *site {
	s := &site{t: t, server: listeningNATS(t), hasPhone: make(map[string]bool)}
	s.join()
	return s
}

func (s *site) configure(c *Config) {
	c.Partitions = 1
	c.Lease = time.Second
	c.Push.Policy.MinInterval = -1
	c.Push.Logger = slog.New(slog.NewTextHandler(s.log, nil))
}

func (s *site) join() {
	s.log = new(double.Log)
	s.node = join(s.t, s.server.Conn(), "a", &s.service, s.configure)
}

func (s *site) stop() { require.NoError(s.t, closeWithin(s.t, s.node, time.Minute)) }

func (s *site) purge(name string) {
	stream, err := manage(s.t, s.server.Conn()).Stream(s.t.Context(), name)
	require.NoError(s.t, err)
	require.NoError(s.t, stream.Purge(s.t.Context()))
}

func (s *site) delete(names ...string) {
	for _, name := range names {
		require.NoError(s.t, manage(s.t, s.server.Conn()).DeleteStream(s.t.Context(), name))
	}
}

// changePhones removes the phone of the latest user, and adds five users with
// phones. The first of them removes her phone again.
func (s *site) changePhones() {
	remove := func(user int) {
		handle(s.t, s.node, disable(userAccount(user)))
		s.hasPhone[userAccount(user)] = false
	}
	first := len(s.hasPhone)
	if first > 0 {
		remove(first - 1)
	}
	for user := first; user < first+5; user++ {
		require.NoError(s.t, handlePatiently(s.t, s.node, enable(userAccount(user))))
		s.hasPhone[userAccount(user)] = true
	}
	remove(first)
}

// shortenLog waits until the owner has saved a snapshot, and has shortened the
// log to its last batch and record.
func (s *site) shortenLog() {
	l := s.node.partitions[0]
	before := s.node.Status().Snapshots
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		l.run(func() { l.owner.Shorten(time.Now()) })
		require.Greater(c, s.node.Status().Snapshots, before)
		info, err := s.node.info(s.t.Context(), time.Minute, logStream)
		require.NoError(c, err)
		require.LessOrEqual(c, info.State.Msgs, uint64(2))
	}, time.Minute, 20*time.Millisecond)
}

// requirePhones checks that Export finds exactly the expected phones, and that
// exactly these ring.
func (s *site) requirePhones() {
	t := s.t
	t.Helper()
	accounts := slices.Sorted(maps.Keys(s.hasPhone))
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		require.Equal(c, 1, owned(s.node))
		store := new(push.MemoryStore)
		_, err := s.node.Export(t.Context(), store)
		require.NoError(c, err)
		for _, account := range accounts {
			list, _ := store.Cached(account)
			assert.Equal(c, s.hasPhone[account], len(list) > 0, "%s in the bucket", account)
		}
	}, time.Minute, 20*time.Millisecond)

	before := len(s.service.Published())
	for _, account := range accounts {
		require.NoError(t, handlePatiently(t, s.node, messageTo(account, fmt.Sprint("m", before))))
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		rung := make(map[string]bool)
		for _, n := range s.service.Published()[before:] {
			rung[n.Account] = true
		}
		for _, account := range accounts {
			assert.Equal(c, s.hasPhone[account], rung[account], "%s has rung", account)
			st, err := s.node.Inspect(t.Context(), account)
			require.NoError(c, err)
			assert.Equal(c, s.hasPhone[account], len(st.Registrations) > 0, account)
		}
	}, 2*time.Minute, 20*time.Millisecond)
}
