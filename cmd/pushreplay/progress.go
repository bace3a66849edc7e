package main

import (
	"io"
	"os"

	"github.com/xmpp-push/push/internal/operator/progress"
	"github.com/xmpp-push/push/internal/system/textfile"
)

// This file shows how far a replay is, until the command prints something else.

// counted returns a reader that reports the progress of reading r to line.
func counted(r io.Reader, line *progress.Line) io.Reader {
	if f, ok := r.(*os.File); ok && textfile.IsTerminal(f) {
		return r // the user is pasting a recording
	}
	if size, ok := fileSize(r); ok {
		line.Expect(size)
	}
	return line.Reader(r)
}

// endingProgress returns a writer that ends line before it writes to w. Only
// output to a file lets line continue, because a pipe can lead to the terminal.
func endingProgress(w io.Writer, line *progress.Line) io.Writer {
	if _, isFile := fileSize(w); isFile {
		return w
	}
	return endingWriter{w, line}
}

type endingWriter struct {
	w    io.Writer
	line *progress.Line
}

func (e endingWriter) Write(p []byte) (int, error) {
	e.line.End()
	return e.w.Write(p)
}

// fileSize returns the size of a reader or writer that is a regular file.
func fileSize(stream any) (size int64, isFile bool) {
	f, ok := stream.(*os.File)
	if !ok {
		return 0, false
	}
	info, err := f.Stat()
	if err != nil {
		return 0, false
	}
	return info.Size(), info.Mode().IsRegular()
}
