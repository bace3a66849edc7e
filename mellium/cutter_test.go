package mellium

import (
	"bytes"
	"encoding/xml"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// leadingElements returns the elements at the beginning of text, as package xml
// finds them. It stops at anything that XMPP does not allow.
func leadingElements(text []byte) (elements []string) {
	d := xml.NewDecoder(bytes.NewReader(text))
	depth := 0
	var begin int64
	for {
		offset := d.InputOffset()
		t, _ := d.Token()
		switch t := t.(type) {
		case xml.StartElement:
			if t.Name.Local == "stream" {
				return elements
			}
			if depth == 0 {
				begin = offset
			}
			depth++
		case xml.EndElement:
			depth--
			if depth == 0 {
				elements = append(elements, string(text[begin:d.InputOffset()]))
			}
		case xml.CharData:
			if depth == 0 && text[offset] == '<' { // a CDATA section
				return elements
			}
		default:
			return elements
		}
	}
}

// FuzzCutter passes a text to a cutter in pieces of the given size.
func FuzzCutter(f *testing.F) {
	for _, text := range []string{
		`<a/> <b></b>text<c d='/>' e="'>">/></c>`,
		`<a><![CDATA[</a>'" ]]]><b/></a><c/>`,
		`<a><b c="&lt;/a>"/><a></a ></a ><stream:error/></stream:stream>`,
		`<a><!-- ' --></a><?b?><![CDATA[]]><!`,
		`</a><a></stream:stream><`,
	} {
		for size := range byte(8) {
			f.Add([]byte(text), size)
		}
	}
	f.Fuzz(func(t *testing.T, input []byte, size byte) {
		var c cutter
		var got []string
		for rest := range slices.Chunk(input, int(size)+1) {
			for len(rest) > 0 {
				text, after, err := c.cut(rest)
				require.NoError(t, err)
				if text != nil {
					got = append(got, string(text))
				}
				rest = after
			}
		}
		want := leadingElements(input)
		require.GreaterOrEqual(t, len(got), len(want))
		for i, text := range got {
			if i < len(want) {
				require.Equal(t, want[i], text)
			}
			if strings.HasSuffix(text, streamEnd) {
				continue
			}
			e, err := decodeElement([]byte(text))
			require.Equal(t, len(leadingElements([]byte(text))) == 1, err == nil && isAllowed(e), text)
		}
	})
}

// isAllowed reports whether e is an element that leadingElements returns.
func isAllowed(e []xml.Token) bool {
	return !slices.ContainsFunc(e, func(t xml.Token) bool {
		start, ok := t.(xml.StartElement)
		return ok && start.Name.Local == "stream"
	})
}
