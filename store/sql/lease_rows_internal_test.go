package sqlstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file tests in virtual time when the holder of a row counts as dead.
// lease_test.go tests the statements, with PostgreSQL.

// memoryLeases is a leaseTable in memory.
type memoryLeases struct {
	rows                  map[int]leaseRow
	writer                process // of the next heartbeats
	failsReads, failsRest bool
}

var errNoTable = errors.New("the database is down")

func (m *memoryLeases) read(context.Context) (map[int]leaseRow, error) {
	if m.failsReads {
		return nil, errNoTable
	}
	rows := make(map[int]leaseRow)
	for n, row := range m.rows {
		row.readAt = time.Now().UnixMilli()
		rows[n] = row
	}
	return rows, nil
}

func (m *memoryLeases) write(_ context.Context, shelf int, token string,
	was leaseRow) (bool, error) {
	if m.failsRest {
		return false, errNoTable
	}
	row, exists := m.rows[shelf]
	isUnchanged := row.token == was.token && bytes.Equal(row.state, was.state)
	if exists && row.token != token && !isUnchanged {
		return false, nil
	}
	state := fmt.Appendf(nil, "%d 0 0 %v", time.Now().UnixMilli(), m.writer)
	m.rows[shelf] = leaseRow{token: token, state: state}
	return true, nil
}

func (m *memoryLeases) remove(_ context.Context, shelf int, token string) error {
	if m.rows[shelf].token == token {
		delete(m.rows, shelf)
	}
	return nil
}

func (m *memoryLeases) abandon(_ context.Context, token string) error {
	if m.failsRest {
		return errNoTable
	}
	for n, row := range m.rows {
		if row.token == token {
			m.rows[n] = leaseRow{state: row.state}
		}
	}
	return nil
}

// A leaseStory has a table whose holders run on another machine at first.
type leaseStory struct {
	*testing.T
	*memoryLeases
}

func tellLeases(t *testing.T, story func(s leaseStory)) {
	synctest.Test(t, func(t *testing.T) {
		far := process{space: "far", pid: os.Getpid(), id: "other"}
		story(leaseStory{t, &memoryLeases{rows: map[int]leaseRow{}, writer: far}})
	})
}

// start returns a lease that must get the given shelves.
func (s leaseStory) start(want ...int) *lease {
	s.Helper()
	l := &lease{s: new(Store), ledger: newRowLedger(s.memoryLeases)}
	s.renew(l, want...)
	return l
}

// renew renews l, which must then have the given shelves.
func (s leaseStory) renew(l *lease, want ...int) {
	s.Helper()
	status, err := l.renew(s.Context(), nil)
	require.NoError(s, err)
	require.Equal(s, want, status.Shelves)
	require.True(s, status.Expires)
}

func TestRenewedRowOutlastsItsExpiry(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		first, second := s.start(0), s.start(1)
		for range 20 {
			time.Sleep(3 * time.Second)
			s.renew(second, 1)
			s.renew(first, 0)
		}
		s.start(2)
	})
}

func TestFrequentRenewalsWriteRarely(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		l := s.start(0)
		before := s.rows[0].state
		time.Sleep(time.Second)
		s.renew(l, 0)
		assert.Equal(s, before, s.rows[0].state)
	})
}

func TestRowExpires(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		frozen, watcher := s.start(0), s.start(1)
		time.Sleep(20 * time.Second)
		s.renew(frozen, 0, 1)
		s.renew(watcher, 2)
		time.Sleep(9 * time.Second)
		s.renew(watcher, 2)
		time.Sleep(time.Second)
		s.renew(watcher, 0, 1, 2)
		time.Sleep(10 * time.Second)
		s.start(0, 1, 2)
	})
}

func TestHolderGetsTimeAfterAnOutage(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		s.start(0)
		watcher := s.start(1)
		time.Sleep(time.Minute)
		s.failsReads = true
		_, err := watcher.renew(s.Context(), nil)
		require.Error(s, err)
		s.failsReads = false
		s.renew(watcher, 1)
		time.Sleep(9 * time.Second)
		s.renew(watcher, 1)
		time.Sleep(time.Second)
		s.renew(watcher, 0, 1)
	})
}

func TestEndedRowIsTakenAndVacated(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		first, second := s.start(0), s.start(1)
		require.NoError(s, first.End(s.Context()))
		s.renew(second, 0, 1)
		require.NoError(s, second.Vacate(s.Context(), 0))
		s.renew(second, 1)
		s.start(0)
	})
}

func TestEndThatFailsIsKnownOnlyInItsProcess(t *testing.T) {
	for writer, want := range map[process]int{thisProcess(): 0, {"far", 1, "other"}: 1} {
		tellLeases(t, func(s leaseStory) {
			s.writer = writer
			l := s.start(0)
			s.failsRest = true
			require.Error(s, l.End(s.Context()))
			s.failsRest = false
			s.start(want)
			s.start(want + 1)
		})
	}
}

func TestStartGetsAShelfWithoutAWrite(t *testing.T) {
	tellLeases(t, func(s leaseStory) {
		s.failsRest = true
		l := s.start(0)
		s.failsRest = false
		s.renew(l, 0)
		s.start(1)
	})
}

func TestOnlyAProcessOfThisMachineIsKnownDead(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows that a process is dead")
	}
	child := exec.Command("true")
	require.NoError(t, child.Run())
	own := thisProcess()
	for holder, want := range map[process]int{
		{own.space, child.Process.Pid, "ended"}: 0,
		{own.space, own.pid, "earlier"}:         0,
		{own.space, os.Getppid(), "running"}:    1,
		{"far", child.Process.Pid, "ended"}:     1,
		{"far", own.pid, "other"}:               1,
	} {
		tellLeases(t, func(s leaseStory) {
			s.writer = holder
			s.start(0)
			s.start(want)
		})
	}
}

func TestSpaceNeedsABootAndANamespace(t *testing.T) {
	proc := func(boot, namespace string) fs.FS {
		files := fstest.MapFS{}
		if boot != "" {
			files["sys/kernel/random/boot_id"] = &fstest.MapFile{Data: []byte(boot)}
		}
		if namespace != "" {
			files["self/ns/pid"] = &fstest.MapFile{Data: []byte(namespace), Mode: fs.ModeSymlink}
		}
		return files
	}
	space := spaceOf(proc("a", "1"))
	assert.Equal(t, space, spaceOf(proc("a", "1")))
	assert.NotEqual(t, space, spaceOf(proc("b", "1")))
	assert.NotEqual(t, space, spaceOf(proc("a", "2")))
	for _, sandbox := range []fs.FS{proc("", "1"), proc("a", "")} {
		assert.NotEqual(t, spaceOf(sandbox), spaceOf(sandbox))
	}
}
