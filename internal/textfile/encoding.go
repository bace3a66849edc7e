package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// byteOrderMark is the mark in UTF-8.
const byteOrderMark = "\ufeff"

// NewReader returns the text of r in UTF-8, without a byte-order mark at its
// beginning. It converts UTF-16, which Windows PowerShell and Notepad write. It
// recognises UTF-16 by the mark, or by a zero byte in the first character.
// Other data stays as it is.
func NewReader(r *bufio.Reader) io.Reader {
	head, _ := r.Peek(len(byteOrderMark))
	switch {
	case len(head) < 2:
	case head[0] == 0xff && head[1] == 0xfe, head[0] != 0 && head[1] == 0:
		return fromUTF16(r, unicode.LittleEndian)
	case head[0] == 0xfe && head[1] == 0xff, head[0] == 0 && head[1] != 0:
		return fromUTF16(r, unicode.BigEndian)
	case string(head) == byteOrderMark:
		_, _ = r.Discard(len(byteOrderMark))
	}
	return r
}

// UTF8 is like NewReader, for a complete file. A file with an odd number of
// bytes does not count as UTF-16.
func UTF8(text []byte) []byte {
	if len(text)%2 != 0 {
		return bytes.TrimPrefix(text, []byte(byteOrderMark))
	}
	r := NewReader(bufio.NewReader(bytes.NewReader(text)))
	converted, _ := io.ReadAll(r) // neither the source nor the decoder can fail
	return converted
}

func fromUTF16(r io.Reader, order unicode.Endianness) io.Reader {
	decoder := unicode.UTF16(order, unicode.UseBOM).NewDecoder()
	return transform.NewReader(r, wholeCharacters{Transformer: decoder})
}

// wholeCharacters is a decoder that omits an incomplete character at the end of
// a truncated file. The usual replacement, U+FFFD, would spoil the last line.
type wholeCharacters struct{ transform.Transformer }

func (w wholeCharacters) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	nDst, nSrc, err = w.Transformer.Transform(dst, src, false)
	if atEOF && errors.Is(err, transform.ErrShortSrc) {
		return nDst, len(src), nil
	}
	return nDst, nSrc, err
}
