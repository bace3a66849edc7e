package textfile

import (
	"bufio"
	"encoding/binary"
	"io"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
)

func TestUTF8(t *testing.T) {
	for name, text := range map[string]string{
		"UTF-8":                          "aü😀\r\n",
		"UTF-8 with BOM":                 "\ufeffaü😀\r\n",
		"UTF-16, little-endian":          "a\x00\xfc\x00\x3d\xd8\x00\xde\r\x00\n\x00",
		"UTF-16, little-endian with BOM": "\xff\xfea\x00\xfc\x00\x3d\xd8\x00\xde\r\x00\n\x00",
		"UTF-16, big-endian":             "\x00a\x00\xfc\xd8\x3d\xde\x00\x00\r\x00\n",
		"UTF-16, big-endian with BOM":    "\xfe\xff\x00a\x00\xfc\xd8\x3d\xde\x00\x00\r\x00\n",
	} {
		assert.Equal(t, "aü😀\r\n", string(UTF8([]byte(text))), name)
	}
	for _, other := range []string{"", "x", "ab", "\x00\x00", "\xff\xfe\x00"} {
		assert.Equal(t, other, string(UTF8([]byte(other))))
	}
}

// FuzzNewReader cuts a text in UTF-16 after some bytes, and expects all
// characters that are complete.
func FuzzNewReader(f *testing.F) {
	for size := range uint16(11) {
		f.Add("aü😀\n", size)
	}
	f.Add("a"+strings.Repeat("😀", 5000), uint16(20001)) // exceeds the buffers
	f.Fuzz(func(t *testing.T, text string, size uint16) {
		var wide []byte
		var want strings.Builder
		for _, r := range text {
			for _, unit := range utf16.AppendRune(nil, r) {
				wide = binary.LittleEndian.AppendUint16(wide, unit)
			}
			if len(wide) <= int(size) {
				want.WriteRune(r)
			}
		}
		file := "\xff\xfe" + string(wide[:min(len(wide), int(size))])
		got, err := io.ReadAll(NewReader(bufio.NewReader(strings.NewReader(file))))
		assert.NoError(t, err)
		assert.Equal(t, want.String(), string(got))

		_, err = io.ReadAll(NewReader(bufio.NewReader(strings.NewReader(text))))
		assert.NoError(t, err, "UTF8 relies on a decoder that accepts any data")
	})
}
