package trace_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// This file tests how a Recorder writes and removes its files.

// disk stores files up to a total number of bytes, like a full disk. A write
// that is too large is cut off.
type disk struct {
	mu          sync.Mutex
	room        int
	files       map[string]*diskFile
	syncs, made int
}

type diskFile struct {
	d    *disk
	data []byte
}

func (d *disk) create(name string) (io.WriteCloser, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.made++
	f := &diskFile{d: d}
	d.files[name] = f
	return f, nil
}

func (f *diskFile) Write(p []byte) (int, error) {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	n := min(len(p), f.d.room)
	f.d.room -= n
	f.data = append(f.data, p[:n]...)
	if n < len(p) {
		return n, errors.New("disk full")
	}
	return n, nil
}

func (f *diskFile) Truncate(n int64) error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	f.d.room += len(f.data) - int(n)
	f.data = f.data[:n]
	return nil
}

func (f *diskFile) Sync() error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	f.d.syncs++
	return nil
}

func (f *diskFile) Close() error { return nil }

// TestRecorderFullDisk fills the disk during a recording. No written line
// may be lost or incomplete, and the error must be reported once. When there is
// space again, the recording must continue.
func TestRecorderFullDisk(t *testing.T) {
	for _, compress := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			d := &disk{room: 3000, files: make(map[string]*diskFile)}
			var log bytes.Buffer
			rec, err := trace.NewRecorder(trace.RecorderConfig{
				Create: d.create, Compress: compress, Sync: time.Second,
				Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			require.NoError(t, err)
			o := rec.Observer()
			o.Started(time.Now(), "example.com", push.Policy{})
			rnd := rand.New(rand.NewPCG(1, 2))
			told := 0
			event := func() {
				ev := push.ArchiveAdded{
					Account: "juliet@example.com", Stanza: push.Stanza{
						ID: fmt.Sprintf("%016x%016x", rnd.Uint64(), rnd.Uint64()),
						To: "juliet@example.com", Class: push.ClassImportant,
					},
				}
				told++
				o.Decided(uint64(told), time.Now(), ev,
					&push.Decision{Account: ev.Account, Reason: push.ReasonNoRegistration}, 0)
				synctest.Wait()
				time.Sleep(1100 * time.Millisecond)
				synctest.Wait()
			}
			for range 200 {
				event()
			}
			st := rec.Stats()
			assert.True(t, st.Failing)
			assert.ErrorContains(t, st.Err, "disk full")
			assert.NotZero(t, st.Dropped)
			assert.Equal(t, 1, strings.Count(log.String(), "recording stopped"), log.String())
			assert.Less(t, d.made, 14, "the Recorder must not create files all the time")
			d.mu.Lock()
			d.room = 1 << 20
			d.mu.Unlock()
			for range 100 {
				event()
			}
			assert.ErrorContains(t, rec.Close(), "disk full", "lines are missing")
			st = rec.Stats()
			assert.False(t, st.Failing)
			assert.NotZero(t, d.syncs)
			assert.Equal(t, 1, strings.Count(log.String(), "recording continues"), log.String())
			read := uint64(0)
			for name, f := range d.files {
				assert.Equal(t, compress, strings.HasSuffix(name, ".gz"))
				if !compress && len(f.data) > 0 {
					assert.True(t, bytes.HasSuffix(f.data, []byte("\n")),
						"%s must end with a complete line", name)
				}
				r := trace.NewReader(bytes.NewReader(f.data))
				for {
					rec, err := r.Next()
					if err == io.EOF || len(f.data) == 0 {
						break
					}
					require.NoError(t, err)
					if rec.Event != nil {
						read++
					}
				}
			}
			assert.Equal(t, st.Lines, read, "the number of readable lines must be that in Stats")
			assert.Equal(t, uint64(told), st.Lines+st.Dropped,
				"each line must be counted as written or as dropped")
		})
	}
}

func TestRecorderFiles(t *testing.T) {
	dir := t.TempDir()
	rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir + "/traces"})
	require.NoError(t, err)
	ev := push.Ping{Account: "juliet@example.com"}
	rec.Observer().Decided(1, time.Now(), ev, &push.Decision{Account: ev.Account}, 0)
	require.NoError(t, rec.Close())
	assert.Equal(t, uint64(1), rec.Stats().Lines)
	_, err = trace.NewRecorder(trace.RecorderConfig{})
	assert.Error(t, err)
}

// TestRecorderMaxFiles checks that old files are removed as soon as the
// newest file has content, and not before.
func TestRecorderMaxFiles(t *testing.T) {
	for _, compress := range []bool{false, true} {
		dir := t.TempDir()
		rec, err := trace.NewRecorder(trace.RecorderConfig{
			Dir: dir, MaxBytes: 300, MaxFiles: 3, Compress: compress,
		})
		require.NoError(t, err)
		o := rec.Observer()
		o.Started(time.Unix(0, 0), "example.com", push.Policy{})
		for i := range 60 {
			ev := push.Ping{Account: "juliet@example.com"}
			o.Decided(uint64(i+1), time.Unix(int64(i), 0), ev,
				&push.Decision{Account: ev.Account}, 0)
			want := uint64(i + 1)
			require.Eventually(t, func() bool {
				st := rec.Stats()
				return st.Lines == want || compress
			}, time.Minute, time.Millisecond)
		}
		require.NoError(t, rec.Close())
		files, err := filepath.Glob(filepath.Join(dir, "*"))
		require.NoError(t, err)
		st := rec.Stats()
		assert.Equal(t, uint64(60), st.Lines)
		assert.LessOrEqual(t, len(files), 3)
		if !compress {
			assert.Len(t, files, 3)
			assert.Greater(t, st.Files, uint64(10))
		}
		last, err := os.Open(files[len(files)-1])
		require.NoError(t, err)
		defer last.Close()
		read, newest := trace.NewReader(last), uint64(0)
		for {
			r, err := read.Next()
			if err == io.EOF {
				break
			}
			require.NoError(t, err)
			newest = max(newest, r.Number)
		}
		assert.Equal(t, uint64(60), newest)
		info, err := os.Stat(files[0])
		require.NoError(t, err)
		assert.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	}
}
