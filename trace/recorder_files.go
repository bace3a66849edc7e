package trace

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// fileWriter writes the queue of a Recorder to files. It belongs to one
// goroutine, and needs no lock.
//
// A file is created for its first line. When the file is full, the fileWriter
// asks the Recorder for the next one, and writes on until the queue has the
// entry that ends the file. That way, the Recorder knows which accounts need an
// account line. After a failure, the fileWriter counts lines as lost until
// retryAt, and then asks for the next file in the same way.
type fileWriter struct {
	recorder   *Recorder
	encoder    *Writer
	guard      *hostcall.Func // catches panics of Create and of the files that it returns
	logger     *slog.Logger
	fileNumber int // the number in the name of the latest file

	// current describes the file that is being written, or the last one.
	current       fileState
	nextRequested bool // set when requestNext was called

	lastFlush time.Time
	lastSync  time.Time

	// failing is set after a failure. Nothing is written until retryAt.
	failing bool
	retryAt time.Time
	// retryWait is the time between attempts. It doubles with each attempt.
	retryWait time.Duration
	lostLines uint64 // number of lines lost since the failure

	// notedDrops is the part of RecorderStats.Dropped that files have counted.
	notedDrops uint64
}

// writeFiles writes the files of r until r is closed.
func writeFiles(r *Recorder) {
	defer close(r.writerDone)
	f := fileWriter{
		recorder: r,
		encoder:  NewWriter(false),
		guard:    hostcall.New("RecorderConfig.Create", r.cfg.Logger),
		logger:   hostcall.Logger(r.cfg.Logger),
	}
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	var spare []entry
	for {
		select {
		case <-r.pending:
		case <-timer.C:
		}
		batch, closed := r.takeQueue(spare)
		for i := range batch {
			f.writeEntry(&batch[i])
		}
		f.noteDrops()
		clear(batch)
		spare = batch[:0]
		if closed {
			f.closeFile()
			return
		}
		if again := f.writeDue(); again > 0 {
			timer.Reset(again)
		}
	}
}

// fileState describes one file of a recording.
type fileState struct {
	file   *hostFile // nil if the file is not open
	name   string
	engine *engineInfo // as in the file's latest config line
	// buf contains the lines that are not yet written to the file. If the file
	// is compressed, the lines go through gzip into buf.
	buf             bytes.Buffer
	gzip            *gzip.Writer
	bufferedLines   uint64    // number of lines in buf or gzip
	lines           int64     // number of lines since the latest config line
	wholeBytes      int64     // number of bytes written, up to the last whole line
	size            int64     // total size of the lines, before compression
	lastTime        time.Time // time of the last line; times never decrease in a trace
	unsynced        bool      // set when something was written after the last sync
	oldFilesRemoved bool      // set when removeOldFiles has looked for old files
}

const (
	// retryMin and retryMax are the shortest and the longest time between
	// attempts to create a file.
	retryMin, retryMax = time.Second, time.Minute
	// gzipInterval is the time between writes to a compressed file.
	gzipInterval = time.Second
	// flushSize is the size of the buffer at which it is written to the file.
	flushSize = 256 << 10
)

// writeEntry writes the line of an entry. If the entry is a request to start
// the next file, writeEntry closes the current file.
func (f *fileWriter) writeEntry(e *entry) {
	if e.engine == nil {
		f.closeFile()
		f.failing = f.failing && time.Now().Before(f.retryAt)
		return
	}
	if f.current.file != nil && e.engine != f.current.engine {
		f.writePolicy(e)
	}
	if e.line == nil {
		return
	}
	if f.failing {
		f.countLost(1)
		if !time.Now().Before(f.retryAt) {
			f.requestNext() // lines were lost, so all accounts need new account lines
		}
		return
	}
	at, line := e.at, e.line
	if at.Before(f.current.lastTime) { // a line of another account has overtaken this one
		at = f.current.lastTime
		line = withTime(line, at)
	}
	if f.current.file == nil && !f.createFile(at, e.engine) {
		f.countLost(1)
		return
	}
	f.writeLine(line)
	f.current.bufferedLines++
	f.current.lines++
	f.current.lastTime = at
	if f.current.buf.Len() >= flushSize {
		f.flush()
	}
	if f.current.size >= f.recorder.cfg.MaxBytes {
		f.requestNext()
	}
}

// writePolicy writes a config line with the policy and the time of e. It does
// not begin a new file, because that would remove an old one.
func (f *fileWriter) writePolicy(e *entry) {
	if e.at.After(f.current.lastTime) {
		f.current.lastTime = e.at
	}
	f.current.engine = e.engine
	f.writeLine(withTime(f.lastLine(), f.current.lastTime))
	f.current.lines = 0
}

// noteDrops writes a config line if lines were dropped since its last one. That
// line counts them too, so that a Reader reports them as missing.
func (f *fileWriter) noteDrops() {
	dropped := f.recorder.Stats().Dropped
	if f.current.file == nil || dropped == f.notedDrops {
		return
	}
	f.current.lines += int64(dropped - f.notedDrops)
	f.notedDrops = dropped
	f.writeLine(f.lastLine())
	f.current.lines = 0
}

// lastLine returns the config line that ends the lines since the previous one.
func (f *fileWriter) lastLine() []byte {
	e := f.current.engine
	return f.encoder.Last(e.started, e.host, *e.policy, f.current.lines)
}

// withTime returns a copy of a line with another time. The fields of the time
// are the only ones before the type.
func withTime(line []byte, at time.Time) []byte {
	rest := line[bytes.Index(line, []byte(`"type":`)):]
	nanos := at.Nanosecond() % int(time.Millisecond)
	return fmt.Appendf(nil, `{"at":%d,"ns":%d,%s`, at.UnixMilli(), nanos, rest)
}

func (f *fileWriter) writeLine(line []byte) {
	f.current.size += int64(len(line))
	if f.current.gzip != nil {
		f.current.gzip.Write(line)
		return
	}
	f.current.buf.Write(line)
}

// createFile begins a file whose first line has the time at. It reports whether
// it has succeeded.
func (f *fileWriter) createFile(at time.Time, engine *engineInfo) bool {
	cfg := &f.recorder.cfg
	f.fileNumber++
	stamp := at.UTC().Format("20060102T150405.000")
	name := fmt.Sprintf("push-%s-%04d.jsonl", stamp, f.fileNumber)
	if cfg.Compress {
		name += ".gz"
	}
	f.current = fileState{name: name, engine: engine, lastTime: at}
	file := &hostFile{guard: f.guard}
	err := f.guard.Call("", 0, func() (err error) {
		file.inner, err = cfg.Create(name)
		return err
	})
	if err != nil {
		f.abandonFile(err)
		return false
	}
	f.current.file = file
	f.nextRequested = false
	if cfg.Compress {
		f.current.gzip = gzip.NewWriter(&f.current.buf)
	}
	f.writeLine(f.encoder.First(engine.started, engine.host, *engine.policy, 0))
	f.recorder.updateStats(func(s *RecorderStats) { s.Files++ })
	return true
}

// writeDue writes the buffered lines and syncs the file, unless it is too early
// for that. It returns the time after which it must be called again, or zero if
// no further call is necessary.
func (f *fileWriter) writeDue() (again time.Duration) {
	flushWait := f.flushIfDue()
	syncWait := f.syncIfDue()
	if flushWait > 0 && syncWait > 0 {
		return min(flushWait, syncWait)
	}
	return max(flushWait, syncWait)
}

// flushIfDue is the part of writeDue that writes the buffered lines.
func (f *fileWriter) flushIfDue() (again time.Duration) {
	if f.current.gzip != nil && f.current.bufferedLines > 0 {
		if wait := gzipInterval - time.Since(f.lastFlush); wait > 0 {
			return wait
		}
	}
	f.flush()
	return 0
}

// syncIfDue is the part of writeDue that syncs the file.
func (f *fileWriter) syncIfDue() (again time.Duration) {
	every := f.recorder.cfg.Sync
	if every <= 0 || !f.current.unsynced || f.current.file == nil {
		return 0
	}
	if wait := every - time.Since(f.lastSync); wait > 0 {
		return wait
	}
	f.syncFile()
	return 0
}

func (f *fileWriter) syncFile() {
	if err := f.current.file.Sync(); err != nil {
		lost := f.current.bufferedLines // they wait to be compressed
		f.abandonFile(err)
		f.countLost(lost)
		return
	}
	f.lastSync = time.Now()
	f.current.unsynced = false
}

// flush writes the buffered lines. If only some of them can be written, flush
// truncates the file after the last whole line.
func (f *fileWriter) flush() {
	if f.current.file == nil {
		return
	}
	if f.current.gzip != nil {
		f.current.gzip.Flush()
	}
	f.lastFlush = time.Now()
	if f.current.buf.Len() == 0 {
		return
	}
	b := f.current.buf.Bytes()
	n, err := f.current.file.Write(b)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	if err != nil {
		f.writeFailed(b[:n], err)
		return
	}
	f.countWritten(f.current.bufferedLines, n)
	f.recorder.updateStats(func(s *RecorderStats) { s.Failing = false })
	f.current.buf.Reset()
	f.current.bufferedLines = 0
	f.current.unsynced = true
	if f.lostLines > 0 {
		f.logger.Info("trace: recording continues",
			"file", f.current.name, "lines_lost", f.lostLines)
		f.lostLines = 0
	}
	f.retryWait = 0
	f.removeOldFiles()
}

// writeFailed abandons the file after only a part of the buffer was written. It
// first truncates the file after its last whole line.
func (f *fileWriter) writeFailed(written []byte, err error) {
	whole := 0
	if !f.recorder.cfg.Compress {
		whole = bytes.LastIndexByte(written, '\n') + 1
	}
	kept := uint64(bytes.Count(written[:whole], []byte{'\n'}))
	if f.current.wholeBytes == 0 && kept > 0 {
		kept-- // do not count the config line
	}
	f.countWritten(kept, whole)
	if torn := len(written) - whole; torn > 0 {
		_ = f.current.file.removeTail(f.current.wholeBytes, int64(torn))
	}
	lost := f.current.bufferedLines - min(kept, f.current.bufferedLines)
	f.abandonFile(err)
	f.countLost(lost)
}

// countWritten counts whole lines that are in the file now.
func (f *fileWriter) countWritten(lines uint64, size int) {
	f.current.wholeBytes += int64(size)
	f.recorder.updateStats(func(s *RecorderStats) {
		s.Lines += lines
		s.Bytes += int64(size)
	})
}

// removeOldFiles removes the oldest files as soon as the newest file has
// content.
func (f *fileWriter) removeOldFiles() {
	keep := f.recorder.cfg.MaxFiles
	if f.current.oldFilesRemoved || f.recorder.cfg.Dir == "" || keep < 1 {
		return
	}
	f.current.oldFilesRemoved = true
	names, _ := fs.Glob(os.DirFS(f.recorder.cfg.Dir), "push-*.jsonl*") // sorted
	// The current file is the newest. If others have later names, the system
	// clock was set back since they were written.
	later := slices.Index(names, f.current.name) + 1
	names = slices.Concat(names[later:], names[:later])
	for _, name := range names[:max(len(names)-keep, 0)] {
		os.Remove(filepath.Join(f.recorder.cfg.Dir, name))
	}
}

// abandonFile closes the file after a failure, and schedules the next attempt.
func (f *fileWriter) abandonFile(err error) {
	if f.current.file != nil {
		_ = f.current.file.Close()
		if f.current.wholeBytes == 0 && f.recorder.cfg.Dir != "" {
			os.Remove(filepath.Join(f.recorder.cfg.Dir, f.current.name))
		}
	}
	f.current = fileState{name: f.current.name, lastTime: f.current.lastTime}
	if f.retryWait == 0 {
		const message = "trace: recording stopped, " +
			"events are lost until a file can be written again"
		f.logger.Error(message, "file", f.current.name, "error", err)
	}
	f.retryWait = min(max(2*f.retryWait, retryMin), retryMax)
	f.failing = true
	f.retryAt = time.Now().Add(f.retryWait)
	f.recorder.updateStats(func(s *RecorderStats) {
		s.Err = err
		s.Failing = true
	})
}

// countLost counts n lines as lost.
func (f *fileWriter) countLost(n uint64) {
	f.lostLines += n
	f.recorder.updateStats(func(s *RecorderStats) { s.Dropped += n })
}

// requestNext tells the Recorder to start another file.
func (f *fileWriter) requestNext() {
	if !f.nextRequested {
		f.nextRequested = true
		f.recorder.requestFile()
	}
}

// closeFile writes the rest of the current file, and closes it. Each step can
// fail, which sets the field file to nil.
func (f *fileWriter) closeFile() {
	if f.current.file != nil && f.current.lines > 0 {
		f.writeLine(f.lastLine())
	}
	if f.current.file != nil && f.current.gzip != nil {
		f.current.gzip.Close()
		f.current.gzip = nil
	}
	f.flush()
	if f.current.file != nil && f.recorder.cfg.Sync > 0 {
		f.syncFile()
	}
	if f.current.file != nil {
		if err := f.current.file.Close(); err != nil {
			f.recorder.updateStats(func(s *RecorderStats) { s.Err = err })
		}
	}
	f.current.file = nil
	f.nextRequested = false
}

// hostFile is a file that RecorderConfig.Create has returned. If a method of
// the file panics, hostFile returns an error. There is no time limit. While a
// method hangs, the Recorder drops lines.
type hostFile struct {
	inner io.WriteCloser
	guard *hostcall.Func
}

func (f *hostFile) Write(b []byte) (n int, err error) {
	err = f.guard.Call("", 0, func() (err error) {
		n, err = f.inner.Write(b)
		return err
	})
	return min(max(n, 0), len(b)), err
}

func (f *hostFile) Close() error {
	return f.guard.Call("", 0, func() error { return f.inner.Close() })
}

// Sync does nothing if the file has no such method.
func (f *hostFile) Sync() error {
	if s, ok := f.inner.(interface{ Sync() error }); ok {
		return f.guard.Call("", 0, s.Sync)
	}
	return nil
}

// removeTail removes the last n bytes that were written, if the file can be
// truncated. n must be positive. The argument kept is the number of bytes that
// were written before them.
func (f *hostFile) removeTail(kept, n int64) error {
	t, ok := f.inner.(interface{ Truncate(int64) error })
	if !ok {
		return nil
	}
	return f.guard.Call("", 0, func() error {
		s, ok := f.inner.(io.Seeker)
		if !ok {
			return t.Truncate(kept)
		}
		// The file can have earlier content. Even if it was opened for
		// appending, its offset follows the last byte written (write(2)).
		end, err := s.Seek(0, io.SeekCurrent)
		if err != nil {
			return err
		}
		return t.Truncate(end - n)
	})
}
