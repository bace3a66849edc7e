package mellium_test

import (
	"bytes"
	"encoding/xml"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
)

func tokens(text string) pushhost.Tokens {
	all, _ := xmlstream.ReadAll(xml.NewDecoder(strings.NewReader(text)))
	return all
}

func attr(start xml.StartElement, name string) string {
	for _, a := range start.Attr {
		if a.Name.Local == name {
			return a.Value
		}
	}
	return ""
}

// outline returns the names, texts, and attributes by and id of an element.
func outline(e pushhost.Tokens) string {
	var b strings.Builder
	for _, t := range e {
		switch t := t.(type) {
		case xml.StartElement:
			b.WriteString("<" + t.Name.Space + " " + t.Name.Local + " " + attr(t, "by") + " " +
				attr(t, "id") + ">")
		case xml.CharData:
			b.Write(t)
		case xml.EndElement:
			b.WriteString("</>")
		}
	}
	return b.String()
}

// FuzzAddStanzaID compares AddStanzaID with its twin for text.
func FuzzAddStanzaID(f *testing.F) {
	const sid = `<stanza-id xmlns="urn:xmpp:sid:0" id="forged" `
	for _, message := range []string{
		`<message/>`,
		`<message><body>Hi</body>` + sid + `by="room@example.net"/></message>`,
		`<message>` + sid + `by="Juliet@Example.com"><a><b/></a>x</stanza-id>y<body>Hi</body></message>`,
		`<message>` + sid + `by="juliet@example.com"/>` + sid + `by="juliet@example.com"/></message>`,
		`<message><forwarded>` + sid + `by="juliet@example.com"/></forwarded></message>`,
		`<message><stanza-id xmlns="urn:example" by="juliet@example.com"/></message>`,
	} {
		f.Add(message)
	}
	f.Fuzz(func(t *testing.T, message string) {
		if !strings.HasPrefix(message, "<") ||
			bytes.Equal(pushhost.AddStanzaID([]byte(message), "a@b", "1"), []byte(message)) {
			return // not one element
		}
		if slices.ContainsFunc(tokens(message), func(t xml.Token) bool {
			return t == xml.Token(xml.EndElement{Name: xml.Name{Local: "stanza-id"}})
		}) {
			return // see TestAddStanzaIDWithEmptyPrefix
		}
		for _, id := range []string{"", "a&1"} {
			e := tokens(message)
			got := mellium.AddStanzaID(e, jid.MustParse("juliet@example.com/phone"), id)
			want := pushhost.AddStanzaID([]byte(message), "juliet@example.com", id)
			require.Equal(t, outline(tokens(string(want))), outline(got))
			require.Equal(t, tokens(message), e)
		}
	})
}

// TestAddStanzaIDWithEmptyPrefix tests an element that only becomes a
// <stanza-id/> when it is encoded.
func TestAddStanzaIDWithEmptyPrefix(t *testing.T) {
	e := tokens(`<message><p:stanza-id xmlns:p="" xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="x"/></message>`)
	require.Len(t, e, 4)
	require.Len(t, mellium.AddStanzaID(e, jid.MustParse("juliet@example.com"), ""), 2)
}

func TestRead(t *testing.T) {
	e := tokens(`<a><b>text</b></a><next/>`)
	start := e[0].(xml.StartElement)
	got, err := mellium.Read(e[1:].TokenReader(), &start)
	require.NoError(t, err)
	require.Equal(t, outline(e[:5]), outline(got))
	_, err = mellium.Read(e[1:4].TokenReader(), &start)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}
