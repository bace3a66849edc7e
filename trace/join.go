package trace

import "io"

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
	in io.Reader // the file
	r  io.Reader // the trace in the file, or nil until the first Read
	// err is the error that occurred when in was opened. It is kept because a
	// bufio.Reader returns an error only once.
	err        error
	lastByte   byte
	isLastFile bool
}

func (p *part) Read(b []byte) (int, error) {
	if p.r == nil && p.err == nil {
		p.r, p.err = openTrace(p.in)
		p.lastByte = '\n'
	}
	if p.err != nil {
		return 0, p.err
	}
	n, err := p.r.Read(b)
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
