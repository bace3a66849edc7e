package textfile

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"unicode"
	"unicode/utf8"
)

// IsTerminal reports whether w is a terminal, and not a file, a pipe or the
// null device.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	// On Windows, os.SameFile cannot tell the console from the null device.
	if runtime.GOOS == "windows" {
		return true
	}
	null, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, null)
}

// A JSONWriter passes the output of a json.Encoder to W. It escapes the control
// characters that package json does not escape, such as U+009B, which begins a
// command for a terminal.
type JSONWriter struct{ W io.Writer }

// Write implements io.Writer. text must not end within a character.
func (w JSONWriter) Write(text []byte) (int, error) {
	// Each line of a recording passes here, so look first for the bytes with
	// which these characters begin.
	begins := func(b byte) bool { return b == 0x7f || b == 0xc2 || b == 0xd8 || b == 0xe2 }
	if !slices.ContainsFunc(text, begins) {
		return w.W.Write(text)
	}
	escaped := make([]byte, 0, len(text))
	for _, r := range string(text) {
		if r > '~' && unicode.In(r, unicode.Cc, unicode.Bidi_Control) {
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		} else {
			escaped = utf8.AppendRune(escaped, r)
		}
	}
	if _, err := w.W.Write(escaped); err != nil {
		return 0, err
	}
	return len(text), nil
}
