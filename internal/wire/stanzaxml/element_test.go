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

// Expat would refuse each child if it were written as it was read.
func TestAppendSuitsOtherParsers(t *testing.T) {
	for child, want := range map[string]string{
		`<a xmlns="urn:a}b c"/>`:                `<a xmlns="urn:a%7Db%20c"/>`,
		`<a xmlns:p="}" p:b=""/>`:               `<a/>`,
		`<xml:a><b/></xml:a>`:                   "",
		`<a xmlns="` + xmlnsNS + `"/>`:          "",
		`<a xmlns:p="` + xmlnsNS + `" p:b=""/>`: `<a/>`,
		`<a xmlns:p="xml" p:b="" xml:b=""/>`:    `<a xmlns:n1="xml" n1:b="" xml:b=""/>`,
	} {
		const start, end = `<message xmlns="jabber:client">`, `<body/></message>`
		e, err := ParseElement([]byte(start + child + end))
		require.NoError(t, err, child)
		require.Equal(t, start+want+end, string(e.Append(nil)))
	}
}

// XML and Unicode do not agree on which characters are letters.
func TestNamesWithoutTheirPrefix(t *testing.T) {
	for name, isValid := range map[string]bool{"p:\u02d0": false, "p:\u3007": true, "xml:a": false} {
		_, err := ParseElement([]byte(`<` + name + ` xmlns:p="p"/>`))
		require.Equal(t, isValid, err == nil, name)
	}
}
