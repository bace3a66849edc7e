package stanzaxml

import (
	"encoding/xml"
	"strings"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// readers returns an open Reader for the bytes of a stanza, and one for its
// tokens.
func readers(text string) []*Reader {
	all := []*Reader{Parse([]byte(text)), New(xml.NewDecoder(strings.NewReader(text)))}
	for _, r := range all {
		r.Open()
	}
	return all
}

func TestChildren(t *testing.T) {
	const text = ` <a xmlns="n" xmlns:p="o">
		<b id="skipped"><b id="deep"/></b>
		<p:b id="other"/>
		<b id="left" p:id="prefixed"><c/><c><b id="deep"/></c></b>
		<b id="text">x<c>y</c>&amp;<![CDATA[z]]></b>
		<b id="last"/></a>`
	for _, r := range readers(text) {
		var got []string
		for range r.Named("n", "b") {
			got = append(got, r.Attr("id"))
			switch r.Attr("id") {
			case "left":
				for range r.Children {
					break
				}
			case "text":
				s, hasChildren := r.Text(100)
				assert.True(t, hasChildren)
				got = append(got, s)
			}
		}
		assert.Equal(t, []string{"skipped", "left", "text", "x&z", "last"}, got)
		assert.NoError(t, r.Close())
	}
}

func TestFirstError(t *testing.T) {
	for text, want := range map[string]string{
		`<a><b/><!-- c --><b/></a>`:         "comments",
		`<a><b/><b id="1" id="2"/><b/></a>`: "duplicate attribute",
		`<a><b/>`:                           "unexpected",
	} {
		for _, r := range readers(text) {
			children := 0
			for range r.Children {
				children++
			}
			assert.Equal(t, 1, children, text)
			err := r.Close()
			assert.ErrorIs(t, err, ErrStanza, text)
			assert.ErrorContains(t, err, want, text)
		}
	}
}

func TestTrailingData(t *testing.T) {
	both := readers(`<a><b/></a><a/>`)
	assert.ErrorIs(t, both[0].Close(), ErrStanza)
	assert.NoError(t, both[1].Close(), "tokens can continue with the next stanza")
}

// TestResultsAreCopies checks that a stored node or secret does not keep a
// large request in memory.
func TestResultsAreCopies(t *testing.T) {
	r := Parse([]byte(`<a id="node">secret</a>`))
	require.True(t, r.Open())
	id := r.Attr("id")
	text, _ := r.Text(100)
	for _, s := range []string{id, text} {
		assert.NotSame(t, unsafe.StringData(r.src[strings.Index(r.src, s):]),
			unsafe.StringData(s), s)
	}
}
