package pushlink

import (
	"bytes"
	"io"
)

// This file finds the end of each element in the bytes of a stream.
//
// Package xml cannot do that job, because it keeps a whole token in memory and
// cannot continue after an error. A framer can skip an element of any size.

// These constants limit an element that the Link reads.
const (
	maxElement = 64 << 10 // bytes
	maxDepth   = 32       // levels of elements
	maxAttrs   = 1024     // attributes of the element and of its descendants
)

// A framer reads one child of the stream at a time. It does not check that the
// XML is well-formed.
type framer struct {
	r io.ByteReader
	// skips is set if an element beyond the limits is skipped. Otherwise such
	// an element is an error.
	skips bool

	data   []byte // the element, or only its beginning if tooBig is set
	tooBig bool   // the element exceeds a limit
	attrs  int
	err    error
}

// readTag reads a single tag, such as the header of a stream. The result is
// valid until the next read.
func (f *framer) readTag() ([]byte, error) {
	f.reset()
	f.nextTag()
	if f.tooBig {
		return nil, errTooBig
	}
	return f.data, f.err
}

// readElement reads an element, or the tag that closes the stream. The result
// is valid until the next read.
//
// If the element is skipped, readElement sets f.tooBig and returns the element
// without its content. If even the start tag is too big, it returns no data.
func (f *framer) readElement() ([]byte, error) {
	f.reset()
	depth := f.nextTag()
	startTag := f.data
	startFits := !f.tooBig
	for depth > 0 && f.err == nil {
		depth += f.nextTag()
		if depth > maxDepth {
			f.exceed()
		}
	}
	switch {
	case f.err != nil:
		return nil, f.err
	case !f.tooBig:
		return f.data, nil
	case !startFits:
		return nil, nil
	}
	return append(startTag[:len(startTag)-1], "/>"...), nil
}

func (f *framer) reset() {
	f.data = f.data[:0]
	f.tooBig = false
	f.attrs = 0
}

// exceed records that the element is beyond a limit.
func (f *framer) exceed() {
	f.tooBig = true
	if !f.skips {
		f.fail(errTooBig)
	}
}

// fail records err, unless there is an earlier error.
func (f *framer) fail(err error) {
	if f.err == nil {
		f.err = err
	}
}

// nextTag reads any text and the tag that follows it. It returns by how much
// the tag changes the depth.
func (f *framer) nextTag() int {
	f.readThrough("<")
	switch f.readByte() {
	case '/':
		f.readThrough(">")
		return -1
	case '?':
		f.readThrough("?>")
		return 0
	case '!':
		if f.readByte() != '[' { // a comment or a document type
			f.fail(errRestricted)
		}
		f.readThrough("]]>")
		return 0
	}
	return f.finishStartTag()
}

// finishStartTag reads the rest of a start tag. It returns 0 if the tag also
// ends its element, and otherwise 1.
func (f *framer) finishStartTag() int {
	var previous byte
	for f.err == nil {
		b := f.readByte()
		switch {
		case b == '"' || b == '\'':
			f.attrs++
			f.readThrough(string(b))
		case b == '>' && previous == '/':
			return 0
		case b == '>':
			return 1
		}
		previous = b
	}
	return 0
}

// readThrough reads up to and including end, which has at most three bytes.
func (f *framer) readThrough(end string) {
	var last [3]byte
	for f.err == nil && !bytes.HasSuffix(last[:], []byte(end)) {
		last = [3]byte{last[1], last[2], f.readByte()}
	}
}

// readByte reads a byte, and keeps it while the element is within the limits.
func (f *framer) readByte() byte {
	if len(f.data) == maxElement || f.attrs > maxAttrs {
		f.exceed()
	}
	if f.err != nil {
		return 0
	}
	var b byte
	b, f.err = f.r.ReadByte()
	if !f.tooBig {
		f.data = append(f.data, b)
	}
	return b
}
