package stanzaxml

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestAppendIsLimited writes stanzas that use one long namespace many times.
func TestAppendIsLimited(t *testing.T) {
	start := `<iq xmlns:p="` + strings.Repeat("n", MaxBytes/4) + `"`
	var attrs string
	for _, name := range "abcdefghijklmnop" {
		attrs += ` p:` + string(name) + `=""`
	}
	for _, rest := range []string{`>` + strings.Repeat(`<p:a/>`, 16) + `</iq>`, attrs + `/>`} {
		e, err := ParseElement([]byte(start + rest))
		require.NoError(t, err)
		written := e.Append(nil)
		assert.Less(t, len(written), 2*MaxBytes)
		assert.False(t, Parse(written).Open(), "a Reader accepts the incomplete XML")
	}
}
