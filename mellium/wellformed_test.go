package mellium_test

import (
	"encoding/xml"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
)

// attributes returns n different attributes.
func attributes(n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, ` a%d=""`, i)
	}
	return text.String()
}

func TestReadRefusesWhatEndsTheRecipientsStream(t *testing.T) {
	for _, child := range []string{
		`<a b="" b=""/>`,
		`<a xmlns:p="x" xmlns:q="x" p:b="" q:b=""/>`,
		`<a` + attributes(100) + ` a7=""/>`,
		`<p:1 xmlns:p="x"/>`,
		`<a xmlns:p="x" p:·=""/>`,
		`<:a/>`,
		`<a xmlns:p="}" xmlns:q="%7D" p:b="" q:b=""/>`,
		`<a xmlns:p="http://www.w3.org/2000/xmlns/" p:b=""/>`,
	} {
		_, err := mellium.Read(tokens(`<message>`+child+`</message>`).TokenReader(), nil)
		assert.ErrorIs(t, err, stream.NotWellFormed, "%.60s", child)
	}
	_, err := mellium.Read(tokens(`<xml:message/>`).TokenReader(), nil)
	assert.ErrorIs(t, err, stream.NotWellFormed)
}

// The last two children are what package xml writes for decoded tokens.
func TestReadPassesOnWhatIsHarmless(t *testing.T) {
	for _, child := range []string{
		`<ä id="1" lang="" xml:lang="en" xmlns:id="y" id:id=""/>`,
		`<a` + attributes(20) + `/>`,
		`<xml:a><b><xml:c/></b></xml:a><d/>`,
		`<a xmlns="x" xmlns="x"/>`,
		`<a xmlns:_xmlns="xmlns" _xmlns:p="x" xmlns:p="x" p:b=""/>`,
	} {
		synctest.Test(t, func(t *testing.T) {
			text := `<message>` + child + `</message>`
			e, err := mellium.Read(xml.NewDecoder(strings.NewReader(text)), nil)
			require.NoError(t, err, child)
			s, far := newSession(t)
			require.NoError(t, s.Send(e.TokenReader()))
			go s.Sender().Conn().Close()
			output, _ := io.ReadAll(far)
			_, err = push.ParseStanza("", output) // unlike package xml, it is strict
			assert.NoError(t, err, "%s", output)
			assert.NotContains(t, string(output), "XML/1998")
		})
	}
}

func TestReadAcceptsAPrefixInAName(t *testing.T) {
	start := xml.StartElement{Name: xml.Name{Local: "message"}}
	start.Attr = []xml.Attr{{Name: xml.Name{Local: "xml:lang"}, Value: "en"}}
	_, err := mellium.Read(xmlstream.Wrap(nil, start), nil)
	assert.NoError(t, err)
}

// Expat or mellium would refuse each child as package xml writes it.
func TestReadChangesWhatOtherParsersRefuse(t *testing.T) {
	for child, want := range map[string]string{
		`<a xmlns="urn:a}b"><b/></a>`:   `<a xmlns="urn:a%7Db"><b></b></a>`,
		`<a xmlns="a &#10;&#9;&#13;"/>`: `<a xmlns="a%20%0A%09%0D"></a>`,
		`<a xmlns:p="}" p:b=""/>`:       `<a xmlns:_="%7D" _:b=""></a>`,
		`<p:a xmlns:p="" xmlns="}"/>`:   `<a xmlns="%7D"></a>`,
		`<xmlns xmlns="}"/>`:            `<xmlns xmlns="%7D"></xmlns>`,

		`<p:a xmlns:p="" xmlns="http://www.w3.org/2000/xmlns/"/>`:        "",
		`<p:a xmlns:p="" xmlns="http://www.w3.org/XML/1998/namespace"/>`: "",
		`<p:a xmlns:p="" xmlns="` + stream.NS + `"/>`:                    "",
		`<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>`:           "",
	} {
		const format = `<message xmlns="jabber:client" id="m">%s<body>Hi</body></message>`
		e, err := readText(fmt.Sprintf(format, child))
		require.NoError(t, err, child)
		assert.Equal(t, fmt.Sprintf(format, want), relay(t, "Send", e))
	}
}
