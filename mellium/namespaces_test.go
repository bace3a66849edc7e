package mellium_test

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the size and the meaning of a stanza that is written again.

// repeated returns a message whose payload declares a namespace, and has n
// equal children.
func repeated(declaration, space, child string, n int) string {
	return `<message xmlns="jabber:client" id="m"><x ` + declaration + `='` + space + `'>` +
		strings.Repeat(child, n) + `</x></message>`
}

func readText(text string) (pushhost.Tokens, error) {
	return mellium.Read(pushhost.XML(text).TokenReader(), nil)
}

// relay returns what a client receives if the server writes e with "Send",
// "Sender" or "Stream". The last stands for the server's other streams.
func relay(t *testing.T, way string, e pushhost.Tokens) string {
	var output bytes.Buffer
	synctest.Test(t, func(t *testing.T) {
		s, far := newSession(t)
		go io.Copy(&output, far)
		switch way {
		case "Send":
			require.NoError(t, s.Send(e.TokenReader()))
		case "Sender":
			require.NoError(t, s.Sender().Send(t.Context(), e.TokenReader()))
		case "Stream":
			require.NoError(t, s.Stream.Send(t.Context(), e.TokenReader()))
		}
		require.NoError(t, s.Sender().Conn().Close())
		synctest.Wait()
	})
	return output.String()
}

// meaning returns the expanded names, the values and the texts of an element.
func meaning(e pushhost.Tokens) string {
	var b strings.Builder
	for _, token := range e {
		switch t := token.(type) {
		case xml.StartElement:
			fmt.Fprintf(&b, "<%q", t.Name)
			for _, a := range t.Attr {
				if a.Name.Space != "xmlns" && a.Name.Local != "xmlns" {
					fmt.Fprintf(&b, " %q", a)
				}
			}
			b.WriteString(">")
		case xml.EndElement:
			b.WriteString("</>")
		case xml.CharData:
			xml.Escape(&b, t)
		}
	}
	return b.String()
}

// FuzzGrowth checks that a stanza that Read accepts arrives with a limited size
// and with its meaning, and that the recipient can return it.
func FuzzGrowth(f *testing.F) {
	for _, length := range []uint16{1, 33, 100, 130, 3800} {
		for _, child := range []string{
			`<a/>`, `<p:a/>`, `<a p:b="" q:b="" r:b=""/>`, `<p:a><a/>"</p:a>`,
			`<a xmlns=""><p:a><a/></p:a></a>`,
		} {
			f.Add("n", length, child, uint16(300))
		}
	}
	f.Add(`"`, uint16(100), `<a/>`, uint16(300))
	f.Add(" ", uint16(15), `<a q:b="" r:b=""/>`, uint16(270))
	f.Add("n", uint16(115), `<a/>`, uint16(4000))
	f.Add("n", uint16(99), `<a p:b="" q:b="" r:b=""/>`, uint16(300))
	f.Add("n", uint16(5000), `<p:a xmlns=""><a/><a/><a/></p:a>`, uint16(1))
	f.Fuzz(func(t *testing.T, part string, length uint16, child string, n uint16) {
		if len(part)*int(length)+len(child)*int(n) > 32<<10 {
			t.Skip()
		}
		space := strings.Repeat(part, int(length))
		prefixes := fmt.Sprintf("xmlns:p='p%s' xmlns:q='q%[1]s' xmlns:r='r%[1]s'", space)
		in := repeated(prefixes+" xmlns", space, child, int(n))
		e, err := readText(in)
		if err != nil {
			return
		}
		// Package xml cannot tell an empty namespace from an inherited one.
		ambiguous := false
		for _, token := range e {
			switch token := token.(type) {
			case xml.StartElement:
				ambiguous = ambiguous || token.Name.Space == ""
			case xml.Comment, xml.Directive, xml.ProcInst:
				t.Skip("the streams of mellium refuse this token")
			}
		}
		want := meaning(e)
		if ambiguous {
			want = meaning(tokens(relay(t, "Stream", e)))
		}
		for _, way := range []string{"Send", "Sender", "Stream"} {
			out := relay(t, way, e)
			require.LessOrEqual(t, len(out), 30*len(in)+16<<10, way)
			returned, err := readText(out)
			require.NoError(t, err, way)
			require.Equal(t, want, meaning(returned), way)
		}
	})
}

func TestLargeStanzasKeepTheirMeaning(t *testing.T) {
	testenv.Slow(t)
	const n = 2000
	for name, in := range map[string]string{
		"roster": repeated("xmlns", "jabber:iq:roster",
			`<item jid="nurse@example.com"><group>Verona</group></item>`, n),
		"archive": repeated("xmlns", "urn:xmpp:forward:0",
			`<forwarded><message xmlns="jabber:client"><body>Hi</body></message></forwarded>`, n),
		"SVG": repeated(`xmlns="http://www.w3.org/2000/svg" xmlns:s`,
			"http://sodipodi.sourceforge.net/DTD/sodipodi-0.dtd", `<g><path s:type="arc"/></g>`, n),
		"Atom": repeated("xmlns:a", "http://www.w3.org/2005/Atom",
			`<a:entry><a:title xml:lang="en">News</a:title></a:entry>`, n),
	} {
		e, err := readText(in)
		require.NoError(t, err, name)
		out := relay(t, "Sender", e)
		require.True(t, meaning(tokens(in)) == meaning(tokens(out)), name)
	}
}

func TestSendDeclaresAnInheritedNamespaceOnce(t *testing.T) {
	in := tokens(repeated(`xmlns:p="b" xmlns`, "a", `<y><p:y><y/></p:y></y>`, 1))
	const want = `<message xmlns="jabber:client" id="m">` +
		`<x xmlns="a"><y><y xmlns="b"><y xmlns="a"></y></y></y></x></message>`
	require.Equal(t, want, relay(t, "Send", in))
}

// The stanza is close to both the limit for namespaces and that for texts.
func TestLargestStanzaFitsThroughSender(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	space := strings.Repeat("n", 100)
	const child = `<a/>""""""""`
	e, err := readText(repeated("xmlns", space, child, 83_000))
	require.NoError(t, err)
	require.True(t, strings.HasSuffix(relay(t, "Sender", e), "</message>"))

	_, err = readText(repeated("xmlns", space, child, 84_000))
	require.ErrorIs(t, err, stream.PolicyViolation)
}

// The message has 60 kB, and more than 1 MiB when its recipient returns it.
func TestReturningAGrownStanzaKeepsTheStream(t *testing.T) {
	e, err := readText(repeated("xmlns:p", strings.Repeat("n", 100), "<p:a/>", 10_000))
	require.NoError(t, err)
	returned := strings.Replace(relay(t, "Send", e), `id="m"`, `id="m" type="error"`, 1)
	synctest.Test(t, func(t *testing.T) {
		s, far := newSession(t)
		s.Received = func(e pushhost.Tokens) { s.Send(e.TokenReader()) }
		output, err := exchange(s, far, nil, returned+`<presence id="next"/>`)
		require.NoError(t, err)
		require.Equal(t, []string{"m", "next"}, ids(output))
		require.Contains(t, output, "undefined-condition")
	})
}
