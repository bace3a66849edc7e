package element

import (
	"encoding/xml"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestNamespaces checks that a stanza is parsed in the same way from every kind
// of stream, and is written with the necessary namespaces.
func TestNamespaces(t *testing.T) {
	const inner = `<message to="a@b" xml:lang="en"><body>1 &lt; 2 &amp; "3"</body><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client"><x:y xmlns:x="urn:x" xmlns:z="urn:z" x:a="1" z:a="2" b="3"/></message></forwarded></message>`
	const want = `<message to='a@b' xml:lang='en'><body>1 &lt; 2 &amp; &quot;3&quot;</body><forwarded xmlns='urn:xmpp:forward:0'><message xmlns='jabber:client'><y xmlns='urn:x' xmlns:a0='urn:x' a0:a='1' xmlns:a1='urn:z' a1:a='2' b='3'/></message></forwarded></message>`
	for _, ns := range []string{NSClient, NSComponent} {
		r := NewReader(strings.NewReader(`<?xml version="1.0"?><stream:stream xmlns="` + ns +
			`" xmlns:stream="` + NSStream + `" to="c">` + inner + ` </stream:stream>`))
		head, err := r.Header()
		require.NoError(t, err)
		require.Equal(t, "c", head.Get("to"))
		e, err := r.Next()
		require.NoError(t, err)
		if got := e.String(); got != want {
			t.Errorf("%s: got\n%s, want\n%s", ns, got, want)
		}
		if got := string(e.AppendAlone(nil)); got != strings.Replace(want, "<message",
			"<message xmlns='jabber:client'", 1) {
			t.Errorf("AppendAlone: got %s", got)
		}
		_, err = r.Next()
		assert.ErrorIs(t, err, ErrClosed, "Next after the end of the stream")
	}
}

// TestLineEnds checks that line ends in text become \n, and that character
// references to line ends and tabs in attribute values stay what they are (XML
// 1.0 §2.11, §3.3.3).
func TestLineEnds(t *testing.T) {
	const in = "<a b='1&#xD;&#xA;2&#10;3&#9;4'>1\r\n2\r3\n4\t5&#xD;&#10;6<![CDATA[\r\n]]></a>"
	const want = "<a b='1&#xD;&#xA;2&#xA;3&#x9;4'>1\n2\n3\n4\t5&#xD;\n6\n</a>"
	for _, in := range []string{in, want} {
		e, err := NewReader(&slowly{[]byte(in)}).Next()
		if assert.NoError(t, err, "%q", in) {
			assert.Equal(t, want, e.String(), "%q", in)
		}
	}
}

// TestGrowth reads elements that become much longer when they are written. They
// must be refused before they need much memory.
func TestGrowth(t *testing.T) {
	long := strings.Repeat("n", 50_000)
	small := "<a xmlns:n='" + long[:2000] + "'>"
	for what, in := range map[string]string{
		"namespace of elements":   "<a xmlns:n='" + long + "'>" + strings.Repeat("<n:b/>", 5000) + "</a>",
		"namespace of attributes": "<a xmlns:n='" + long + "'>" + strings.Repeat("<b n:c=''/>", 5000) + "</a>",
		"default namespaces":      "<a xmlns='" + long + "' xmlns:n='urn:n'>" + strings.Repeat("<n:b><c/></n:b>", 5000) + "</a>",
		"few elements":            small + strings.Repeat("<n:b/>", 100) + "</a>",
		"few attributes":          small + strings.Repeat("<b n:c=''/>", 100) + "</a>",
		"tiny elements":           "<a>" + strings.Repeat("<b/>", 50_000) + "</a>",
		"apostrophes":             "<a>" + strings.Repeat("'", 250_000) + "</a>",
	} {
		before := allocated()
		_, err := NewReader(strings.NewReader(in)).Next()
		assert.ErrorIs(t, err, ErrTooMuch, what)
		if took := allocated() - before; took > 16*maxBytes {
			t.Errorf("%s: %d bytes were allocated", what, took)
		}
	}
}

// An inherited namespace is written once, and each element has its own limit.
func TestLongNamespaceThatDoesNotGrow(t *testing.T) {
	in := "<a xmlns='" + strings.Repeat("n", 9000) + "'>" + strings.Repeat("<b/>", 50) + "</a>"
	r := NewReader(strings.NewReader(in + in))
	for range 2 {
		_, err := r.Next()
		require.NoError(t, err)
	}
}

// The payload has 50 kB, and 300 kB when it is written.
func TestGrownElementCanReturn(t *testing.T) {
	payload := New("", "body").Add(strings.Repeat(`"`, 50_000))
	for _, c := range []struct {
		space, typ string
		limit      int
		want       error
	}{
		{space: NSClient, typ: "error", limit: maxBytes},
		{space: NSComponent, typ: "groupchat", limit: maxBytes},
		{space: NSClient, typ: "chat", limit: maxBytes, want: ErrTooMuch},
		{space: NSClient, typ: "error", limit: maxBytes / 2, want: ErrTooMuch},
	} {
		header := "<s:stream xmlns:s='" + NSStream + "' xmlns='" + c.space + "'>"
		message := New("", "message", "type", c.typ).Add(payload)
		r := NewReader(strings.NewReader(header + message.String()))
		r.Limit(c.limit)
		_, err := r.Header()
		require.NoError(t, err)
		_, err = r.Next()
		assert.ErrorIs(t, err, c.want, "%+v", c)
	}
}

func allocated() int {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.TotalAlloc)
}

// TestAfterLargeElement checks that the declarations in the stream's header
// still apply after a large element, and that the stream can end.
func TestAfterLargeElement(t *testing.T) {
	r := NewReader(strings.NewReader(`<?xml version="1.0"?><stream:stream xmlns="` + NSComponent +
		`" xmlns:stream="` + NSStream + `" xmlns:x="urn:x"><a>` +
		strings.Repeat("b", 2*maxIdleBuffer) + `</a> <x:c/><stream:error/></stream:stream>`))
	_, err := r.Header()
	require.NoError(t, err)
	for _, want := range []xml.Name{
		{Local: "a"}, {Space: "urn:x", Local: "c"}, {Space: NSStream, Local: "error"},
	} {
		e, err := r.Next()
		require.NoError(t, err)
		require.Equal(t, want, e.Name)
	}
	_, err = r.Next()
	assert.Same(t, ErrClosed, err)
}

// TestHeader tests valid and invalid beginnings of streams.
func TestHeader(t *testing.T) {
	const stream = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='c'>"
	for in, want := range map[string]error{
		stream:                           nil,
		"<?xml version='1.0'?>" + stream: nil,
		"\uFEFF<?xml\n version=\"1.0\" encoding=\"utf-8\" ?>\r\n" + stream: nil,
		"<?xml version='1.0' encoding='ISO-8859-1'?>" + stream:             ErrXML,
		"<?xml-stylesheet href='a'?>" + stream:                             ErrXML,
		"<xml a='b'>" + stream:                                             ErrXML,
		"<!-- a -->" + stream:                                              ErrXML,
		"<!DOCTYPE stream>" + stream:                                       ErrXML,
		"</stream:stream>":                                                 ErrXML,
		"<>":                                                               ErrXML,
		"<stream:stream xmlns='jabber:client'>":                            ErrXML,
		"<?xml version='1.0'?>":                                            io.EOF,
	} {
		e, err := NewReader(&slowly{[]byte(in)}).Header()
		assert.ErrorIs(t, err, want, "Header of %q", in)
		if err == nil {
			assert.Equal(t, "c", e.Get("to"), "Header of %q", in)
		}
	}
}

func TestNextErrors(t *testing.T) {
	for in, want := range map[string]error{
		"<a><b></a>":             ErrXML,
		"<a b='' b=''/>":         ErrXML,
		"<x:0 xmlns:x='urn:x'/>": ErrXML,
		"<xml:a/>":               ErrXML,
		"<a xmlns='http://www.w3.org/XML/1998/namespace'/>": ErrXML,
		"<a xmlns:b='http://www.w3.org/2000/xmlns/'/>":      ErrXML,
		"<a xmlns='a}'/>":                     ErrXML,
		"<a xmlns:b='\n'/>":                   ErrXML,
		"<a>&nbsp;</a>":                       ErrXML,
		"<!DOCTYPE a><a/>":                    ErrXML,
		"<?php ?><a/>":                        ErrXML,
		"<!-- a --><a/>":                      ErrXML,
		"<a>" + strings.Repeat("x", maxBytes): ErrTooMuch,
		strings.Repeat("<a>", maxDepth+1):     ErrTooMuch,
		"<a":                                  io.EOF,
		"<a><b/>":                             io.EOF,
		"":                                    io.EOF,
	} {
		_, err := NewReader(strings.NewReader(in)).Next()
		assert.ErrorIs(t, err, want, "%.20s", in)
	}
}

// TestKept checks that an accepted element can be parsed again after it was
// written with more bytes and inside another element.
func TestKept(t *testing.T) {
	attrs := ""
	for i := range maxAttr {
		attrs += fmt.Sprintf(" a%d='>'", i)
	}
	in := strings.Repeat("<a>", maxDepth-1) + "<b" + attrs + ">" + strings.Repeat(">", 200_000) +
		"</b>" + strings.Repeat("</a>", maxDepth-1)
	e, err := NewReader(strings.NewReader(in)).Next()
	require.NoError(t, err)
	e = New("urn:x", "wrap").Add(New("urn:x", "wrap").Add(e))
	again, err := Parse(e.AppendAlone(nil))
	if assert.NoError(t, err) {
		assert.Equal(t, string(e.AppendAlone(nil)), string(again.AppendAlone(nil)))
	}
}

// TestParseOldNames reads data of commit ef830c8, which accepted and stored
// names and namespaces that clients refuse. They must be read, but not written
// any more.
func TestParseOldNames(t *testing.T) {
	const stored = `<message xmlns='jabber:client' to='a@b' to:='c'><a: xmlns:='d'>e</a:><f xmlns='}' xmlns:a0='http://www.w3.org/2000/xmlns/' a0:g='h' xmlns:a1='|' a1:g='i'/></message>`
	e, err := Parse([]byte(stored))
	require.NoError(t, err)
	if got, want := e.String(), `<message to='a@b'><a>e</a><f g='h'/></message>`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	_, err = NewReader(strings.NewReader(stored)).Next()
	assert.ErrorIs(t, err, ErrXML, "Next with names that clients refuse")
}

// TestSize checks that the size of an element is at least that of its XML. This
// can be six times the size of the received XML.
func TestSize(t *testing.T) {
	special := strings.Repeat("<>&'\"\r", 1000)
	for what, e := range map[string]*Element{
		"text": New("", "a").Add(special), "attribute": New("", "a", "b", special),
		"namespace": New(special, "a"), "prefix": New("", "a"),
	} {
		if what == "prefix" {
			e.Attr = []xml.Attr{{Name: xml.Name{Space: special, Local: "b"}}}
		}
		if size, xml := e.Size(), len(e.AppendAlone(nil)); size < xml || size > xml+300 {
			t.Errorf("%s: Size() = %d for %d bytes of XML", what, size, xml)
		}
	}
}

// TestMemory checks that the memory of an element is not much more than its
// size, whatever its names and values were part of. Queues have limits in
// bytes.
func TestMemory(t *testing.T) {
	testenv.Slow(t)
	const large, many = 100_000, 20
	for what, in := range map[string]string{
		"blanks":        "<a " + strings.Repeat(" ", large) + "/>",
		"unused prefix": "<a xmlns:b='" + strings.Repeat("c", large) + "' d='e'/>",
		"equals signs":  "<a>" + strings.Repeat("<e f='' g='"+strings.Repeat("=", 64)+"'/>", 100) + "</a>",
		"references":    "<a b='" + strings.Repeat("&#x0000000000000041;", large/20) + "'>" + strings.Repeat("&#x0000000000000041;", large/20) + "</a>",
	} {
		before := testenv.Heap()
		size := 0
		kept := make([]*Element, many)
		for i := range kept {
			e, err := NewReader(strings.NewReader(in)).Next()
			require.NoError(t, err)
			kept[i] = e
			size += e.Size()
		}
		if took := testenv.Heap() - before; took > 3*size+large {
			t.Errorf("%s: %d bytes in memory, but Size() reports %d", what, took, size)
		}
		runtime.KeepAlive(kept)
	}
}

// TestWhiteSpaceKeepalive sends only white space for a long time.
func TestWhiteSpaceKeepalive(t *testing.T) {
	r := NewReader(strings.NewReader(strings.Repeat(" \n", maxBytes) + "<a/>"))
	e, err := r.Next()
	if assert.NoError(t, err) {
		assert.True(t, e.Is("", "a"), "got %v", e)
	}
}

// TestIdleMemory checks that an idle connection uses little memory, even if it
// has received large elements.
func TestIdleMemory(t *testing.T) {
	testenv.Slow(t)
	const large, many = 100_000, 20
	before := testenv.Heap()
	readers := make([]*Reader, many)
	for i := range readers {
		readers[i] = NewReader(io.MultiReader( // the MultiReader releases readers at their end
			strings.NewReader("<a xmlns:b='" + strings.Repeat("c", large) + "'>" +
				strings.Repeat("d", large) + "</a>")))
		_, err := readers[i].Next()
		require.NoError(t, err)
		_, err = readers[i].Next()
		require.Same(t, io.EOF, err)
	}
	if took := testenv.Heap() - before; took > 2*many*maxIdleBuffer {
		t.Errorf("%d bytes for each idle reader", took/many)
	}
	runtime.KeepAlive(readers)
}

// slowly is a connection that returns data in small pieces.
type slowly struct{ b []byte }

func (s *slowly) Read(p []byte) (int, error) {
	if len(s.b) == 0 {
		return 0, io.EOF
	}
	n := copy(p, s.b[:min(len(s.b), 1+len(s.b)%7)])
	s.b = s.b[n:]
	return n, nil
}

// FuzzReader checks that elements are equal after they are written and read
// again, and that their XML is not longer than Size and stanzaxml.Growth allow.
func FuzzReader(f *testing.F) {
	for _, s := range []string{
		"<message to='a'><body>x</body></message>", "<a xmlns='urn:a'><b xmlns=''/><c xmlns='jabber:client' d:e='&#xD;&#x9;' xmlns:d='urn:d'/></a>",
		"<a xml:lang='en'/>", "<a>]]&gt;</a>", "<x:a xmlns:x='urn:x'/>", "<a",
		" <a b = '>'\tc=\"'/\"\r\n>\r\n&#x1F319;&amp;<![CDATA[<&>]]]>]]></a >",
		"<é ü='&#13;\r'>\xff</é>", "<a b='\r\n\t&#10;'>\t</a>", "<a>&#0;</a>", "<a>]]></a>",
		"<a/ >", "<a b='<'/>", "<a><b></a></b>", `<a xmlnsx='\'/>`,
		`<p:a xmlns="` + strings.Repeat("'", 100) + `">` + strings.Repeat("<b/>", 99) + "</p:a>",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := NewReader(&slowly{b}).Next()
		if err != nil {
			return
		}
		once := e.AppendAlone(nil)
		if len(once) > e.Size() {
			t.Errorf("Size() = %d for %s", e.Size(), once)
		}
		if len(once) > 30*len(b)+16<<10 {
			t.Errorf("%d bytes became %d", len(b), len(once))
		}
		again, err := Parse(once)
		require.NoError(t, err, "%s", once)
		if twice := again.AppendAlone(nil); string(twice) != string(once) {
			t.Errorf("%s became %s", once, twice)
		}
	})
}

// TestEndlessAttributes checks that a Reader refuses a tag with too many
// attributes before it has ended, and accepts a text that looks similar.
func TestEndlessAttributes(t *testing.T) {
	attributes := strings.Repeat(" a=''", 10_000)
	for xml, want := range map[string]error{
		"<a" + attributes: ErrTooMuch, "<a>text<b" + attributes: ErrTooMuch,
		"<a>" + attributes + "<b/>" + attributes + "</a>": nil,
	} {
		_, err := NewReader(strings.NewReader(xml)).Next()
		assert.ErrorIs(t, err, want, "%.20s", xml)
	}
}

// numbered repeats a format n times, with the numbers from 0.
func numbered(format string, n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

// xmpp.js returns the payload of an unknown request as it has received it.
func TestWrittenTagCanReturn(t *testing.T) {
	for _, attrs := range []string{
		numbered(" p:a%d=''", maxAttr),
		" id='" + strings.Repeat("&#61;", maxValues+1) + "'",
	} {
		text := "<iq xmlns:p='urn:p'><x" + attrs + "/></iq>"
		for range 2 {
			e, err := NewReader(strings.NewReader(text)).Next()
			require.NoError(t, err, "%.50s", text)
			text = e.String()
		}
	}
}

func TestDeclarationsBeforeLogin(t *testing.T) {
	many := numbered(" xmlns:p%d='p'", maxAttr+1)
	r := NewReader(strings.NewReader("<s:stream xmlns:s='" + NSStream + "'" + many + ">"))
	_, err := r.Header()
	assert.ErrorIs(t, err, ErrTooMuch, "Header")
	r = NewReader(strings.NewReader("<auth" + many + "/>"))
	r.Limit(16 << 10)
	_, err = r.Next()
	assert.ErrorIs(t, err, ErrTooMuch, "Next")
}

func TestStreamErrorInsideStanza(t *testing.T) {
	const in = "<message><error xmlns='" + NSStream + "'><a/></error><body/></message>"
	e, err := NewReader(strings.NewReader(in)).Next()
	if assert.NoError(t, err) {
		assert.Equal(t, "<message><body/></message>", e.String())
	}
}

// FuzzSkip checks that Skip finds the end of an element, wherever the limit has
// interrupted it.
func FuzzSkip(f *testing.F) {
	const tricky = `<a b="/>" c='"'>'><b/><![CDATA[]></a><!--]]]><c d='/'></c ></a>`
	for limit := range uint8(len(tricky)) {
		f.Add(tricky, limit)
	}
	f.Fuzz(func(t *testing.T, text string, limit uint8) {
		whole := NewReader(strings.NewReader(text))
		if _, err := whole.Next(); err != nil || whole.skipSpace() != io.EOF {
			return // text is not one element
		}
		if text[0] != '<' || text[1] == '!' {
			return
		}
		r := NewReader(strings.NewReader(text + "<next/>"))
		r.Limit(int(limit) + 1)
		r.Next()
		if _, isRefused := r.Refused(); isRefused {
			require.NoError(t, r.Skip())
		}
		r.Limit(maxBytes)
		e, err := r.Next()
		if assert.NoError(t, err) {
			assert.True(t, e.Is("", "next"), "got %v", e)
		}
	})
}
