package textfile

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUTF8(t *testing.T) {
	for name, text := range map[string]string{
		"UTF-8":                          "aü😀\r\n",
		"UTF-8 with BOM":                 "\ufeffaü😀\r\n",
		"UTF-16, little-endian with BOM": "\xff\xfea\x00\xfc\x00\x3d\xd8\x00\xde\r\x00\n\x00",
		"UTF-16, big-endian with BOM":    "\xfe\xff\x00a\x00\xfc\xd8\x3d\xde\x00\x00\r\x00\n",
	} {
		assert.Equal(t, "aü😀\r\n", string(UTF8([]byte(text))), name)
	}
	for _, other := range []string{"", "x", "ab", "\x00\x00"} {
		assert.Equal(t, other, string(UTF8([]byte(other))))
	}
}
