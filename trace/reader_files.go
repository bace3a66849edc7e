package trace

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"

	"github.com/xmpp-push/push/internal/system/textfile"
)

// This file opens the files of a recording: several in a row, and compressed.

// Join returns one trace that consists of the given files of a recording. The
// files must be in the order in which they were written. Each file can be
// compressed, and can end in the middle of a line.
func Join(rs ...io.Reader) io.Reader {
	parts := make([]io.Reader, len(rs))
	for i, r := range rs {
		parts[i] = &part{in: r, isLastFile: i == len(rs)-1}
	}
	return io.MultiReader(parts...)
}

// part reads one of the files passed to Join.
type part struct {
	in    io.Reader // the file
	trace io.Reader // the trace in the file, or nil until the first Read
	// err is the error that occurred when in was opened. It is kept because a
	// bufio.Reader returns an error only once.
	err        error
	lastByte   byte
	isLastFile bool
}

func (p *part) Read(b []byte) (int, error) {
	if p.trace == nil && p.err == nil {
		p.trace, p.err = openTrace(p.in)
		p.lastByte = '\n'
	}
	if p.err != nil {
		return 0, p.err
	}
	n, err := p.trace.Read(b)
	if n > 0 {
		p.lastByte = b[n-1]
	}
	// The next file must begin on a line of its own.
	atEnd := n == 0 && err == io.EOF && len(b) > 0
	if atEnd && p.lastByte != '\n' && !p.isLastFile {
		b[0] = '\n'
		p.lastByte = '\n'
		return 1, nil
	}
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

// bufferBytes is the size of the buffers for reading.
const bufferBytes = 64 << 10

// openTrace returns the text of a file, which can be compressed with gzip.
func openTrace(src io.Reader) (*bufio.Reader, error) {
	r := bufio.NewReaderSize(&errorKeeper{r: src}, bufferBytes)
	src = r
	if magic, _ := r.Peek(2); bytes.Equal(magic, []byte{0x1f, 0x8b}) {
		z, err := gzip.NewReader(r)
		if err != nil {
			return nil, fmt.Errorf("gzip: %w", err)
		}
		src = &truncatedGzip{r: z}
	}
	return bufio.NewReaderSize(textfile.NewReader(src), bufferBytes), nil
}

// errorKeeper repeats an error of r instead of an io.EOF that follows it. The
// format is detected with bufio.Reader.Peek, which returns an error only once.
type errorKeeper struct {
	r   io.Reader
	err error // the result of the last Read
}

func (k *errorKeeper) Read(p []byte) (int, error) {
	n, err := k.r.Read(p)
	if n == 0 && err == io.EOF && k.err != nil {
		return 0, k.err
	}
	k.err = err
	return n, err
}

// truncatedGzip reads a gzip file that can be truncated. It reports a premature
// end as io.EOF.
type truncatedGzip struct{ r io.Reader }

func (u *truncatedGzip) Read(p []byte) (int, error) {
	n, err := u.r.Read(p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return n, err
}
