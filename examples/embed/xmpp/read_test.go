package xmpp

import (
	"io"
	"net"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The stream and the stanza each declare a prefix, which the recipient's stream
// lacks.
func TestStanzaKeepsItsNamespaces(t *testing.T) {
	near, far := net.Pipe()
	go func() {
		defer near.Close()
		io.WriteString(near, `<stream xmlns="jabber:client" xmlns:h="urn:xmpp:hints">`+
			`<message xmlns:r="urn:xmpp:receipts"><body xml:lang="en">a &lt; b</body>`+
			`<r:request><body/></r:request><h:store/><!-- c --><x xmlns=""/></message>`)
	}()
	c := NewConn(far)
	defer c.Close()
	c.await() // the start of the stream
	assert.Equal(t, `<message xmlns="jabber:client"><body xml:lang="en">a &lt; b</body>`+
		`<request xmlns="urn:xmpp:receipts"><body xmlns="jabber:client"></body></request>`+
		`<store xmlns="urn:xmpp:hints"></store><x xmlns=""></x></message>`, string(c.await().XML()))
}

// Without its prefix, each element repeats its namespace.
func TestRewrittenElementIsLimited(t *testing.T) {
	text := `<message xmlns:a="` + strings.Repeat("a", 10_000) + `">` +
		strings.Repeat(`<a:b/>`, 1000) + `</message>`
	assert.Zero(t, Parse([]byte(text)))
}

// Each attribute repeats its prefix, which the encoder makes from the namespace.
// So a single tag of 58 kB could need 120 MB.
func TestRewrittenTagIsLimited(t *testing.T) {
	text := `<message xmlns:a="` + strings.Repeat("a", 30_000) + `"><b` +
		strings.Repeat(` a:b=""`, 4000) + `/></message>`
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	assert.Zero(t, Parse([]byte(text)))
	runtime.ReadMemStats(&after)
	assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(20*maxRewritten))
}

// An element that the server has written must stay the same when it is read.
func FuzzParse(f *testing.F) {
	f.Add(`<message xmlns="jabber:client" to="a@b"><body xml:lang="en">"Hi"</body></message>`)
	f.Add(`<iq xmlns:p="urn:p" id="1"><p:query p:a="b"><![CDATA[<]]><q:x/></p:query></iq>`)
	f.Add(`<message xmlns:p="urn:p" p:to="a"><x p:b="c"/></message>`)
	f.Fuzz(func(t *testing.T, text string) {
		if e := Parse([]byte(text)); e != (Element{}) {
			assert.Equal(t, e, Parse(e.XML()))
		}
	})
}
