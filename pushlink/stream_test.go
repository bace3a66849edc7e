package pushlink

import (
	"bytes"
	"context"
	"encoding/xml"
	"io"
	"net"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file tests how a stream is read, written and ended.

// playback is a connection that reads from r, and discards what is written.
type playback struct {
	net.Conn
	r io.Reader
}

func (c playback) Read(b []byte) (int, error)     { return c.r.Read(b) }
func (playback) Write(b []byte) (int, error)      { return len(b), nil }
func (playback) Close() error                     { return nil }
func (playback) SetReadDeadline(time.Time) error  { return nil }
func (playback) SetWriteDeadline(time.Time) error { return nil }

// replay returns a stream that reads a header and then text.
func replay(t testing.TB, text string) *stream {
	header := strings.Replace(plainHeader, ">", ` xmlns:db="`+nsDialback+`">`, 1)
	s := newStream(t.Context(), playback{r: strings.NewReader(header + text)})
	must(s.readHeader())
	return s
}

// TestRead reads from an authenticated stream.
func TestRead(t *testing.T) {
	const skipped = ""
	deep := nested(maxDepth)
	for text, want := range map[string]string{
		`<a b="/>" c='"'>'</a>`:                                           `<a b="/>" c='"'>'</a>`,
		`<a><![CDATA[]></a><!--]]]></a >`:                                 `<a><![CDATA[]></a><!--]]]></a >`,
		"\r\n\t <a><b/>/</a>":                                             `<a><b/>/</a>`,
		`<message>` + deep + `</message>`:                                 skipped,
		`<iq type="get">` + deep + `</iq>`:                                skipped,
		`<iq type="error"` + strings.Repeat(` b=""`, maxAttrs) + `></iq>`: skipped,
		`<iq type="result" from="f" to="t" id="1">` + deep + `</iq>`: string(
			formatError("f", "t", "1", "cancel", "undefined-condition")),
	} {
		s := replay(t, text+`<next a=""/>`)
		s.trust()
		assert.Equal(t, want, string(must(s.read()).data), "%.60s", text)
		assert.Equal(t, `<next a=""/>`, string(must(s.read()).data), "after %.60s", text)
	}
}

func TestReadFails(t *testing.T) {
	for text, want := range map[string]error{
		"</stream:stream>":               io.EOF,
		"<a><b>":                         io.EOF,
		"x":                              errNotXMPP,
		"<![CDATA[x]]>":                  errNotXMPP,
		"<a>&b;</a>":                     errNotXMPP,
		"<?xml version='1.0'?>":          errRestricted,
		"<a><?b > ?></a>":                errRestricted,
		`<!DOCTYPE a [<!ENTITY a "b">]>`: errRestricted,
	} {
		_, err := replay(t, text).read()
		assert.Equal(t, want, err, text)
	}
}

// TestSummaryIsLimited checks what an element keeps of a large content.
func TestSummaryIsLimited(t *testing.T) {
	e := must(replay(t, "<a>"+strings.Repeat("<b>0123456789</b>", 100)+"</a>").read())
	assert.Len(t, e.inner, maxInner)
	assert.Len(t, e.text, maxText)
}

// TestSkippingIsCharged checks that a stream waits even within an element.
func TestSkippingIsCharged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := replay(t, "<a>"+strings.Repeat("x", maxUnpaid)+"</a>")
		s.trust()
		start := time.Now()
		s.busyUntil = start.Add(time.Second)
		must(s.read())
		assert.InEpsilon(t, time.Second, time.Since(start), 0.02)
		assert.Len(t, s.framer.data, maxElement)
	})
}

// FuzzStream reads a stream from an authenticated server. The elements must be
// the input's own bytes. The parser of stanzas must see the sender that the
// Link has checked.
func FuzzStream(f *testing.F) {
	for _, text := range []string{
		notice(evilDomain, juliet), notice(service, juliet),
		" \n<a b='>'><![CDATA[</a>]]></a> <b/></stream:stream>",
		`<iq type="get" id="1" from="` + evilDomain + `" to="` + home + `"/>`,
		`<iq from="` + service + `" from="` + evilDomain + `" to="` + home + `" type="result"/>`,
		strings.Replace(notice(service, juliet), " to", ` xmlns:x="" x:from="`+evilDomain+`" to`, 1),
		`<result xmlns="` + nsDialback + `" from="` + service + `" to="` + home + `">k</result>`,
		`<verify xmlns="` + nsDialback + `" from="` + service + `" to="` + home + `" id="1">k</verify>`,
		`<stream:error><conflict/><text>x</text></stream:error>`,
		`<iq type="result" from="` + evilDomain + `" to="` + home + `">` + nested(40) + `</iq>`,
	} {
		f.Add([]byte(`<?xml version='1.0'?>` + "\n" + plainHeader + text))
	}
	var senders []string
	l := must(New(Config{
		Domain: home, Certificate: fixed(ca.issue(home)), Roots: ca.roots, Secret: "s",
		Notice: func(n push.AffiliationNone) { senders = append(senders, n.Service) },
		Broadcast: func(reply []byte) {
			r := stanzaxml.Parse(reply)
			r.Open()
			if from := r.Attr("from"); r.Close() == nil { // as in Receive
				senders = append(senders, addr.Spelled(from))
			}
		},
	}))
	f.Fuzz(func(t *testing.T, data []byte) {
		s := newStream(context.Background(), playback{r: iotest.HalfReader(bytes.NewReader(data))})
		defer s.end(nil)
		in := &incoming{stream: s, domains: []string{evilDomain}}
		senders = nil
		_, err := s.readHeader()
		s.trust()
		for err == nil {
			var e element
			e, err = s.read()
			if err != nil {
				break
			}
			if !s.framer.tooBig {
				_, rest, found := bytes.Cut(data, e.data)
				require.True(t, found && e.data[0] == '<' && e.data[len(e.data)-1] == '>',
					"%q", e.data)
				require.Zero(t, s.frame.Len(), "the framer and the decoder disagree on %q", e.data)
				data = rest
			}
			s.busyUntil = time.Time{}
			err = l.handle(in, e)
		}
		require.Equal(t, []string{evilDomain}, in.domains)
		for _, sender := range senders {
			require.Equal(t, evilDomain, domainOf(sender))
		}
	})
}

// FuzzFramer checks that a framer stops where package xml finds the end of an
// element, even if the framer skips that element.
func FuzzFramer(f *testing.F) {
	for _, text := range []string{
		`<a b="/>" c='"'>'</a><b/>`, `<a><![CDATA[]></a><!--]]]></a >`, `<a><?b > ?></a>`,
		`<a/ >`, `<!-- -->`, nested(maxDepth+1) + "<b/>",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bytes.NewReader(data)
		fr := framer{r: r, skips: true}
		frame, err := fr.readElement()
		require.LessOrEqual(t, len(frame), maxElement+1)

		d := xml.NewDecoder(bytes.NewReader(data))
		if _, fault := decodeElement(d); fault != nil {
			return
		}
		require.NoError(t, err)
		require.EqualValues(t, d.InputOffset(), len(data)-r.Len())
		if !fr.tooBig {
			require.Equal(t, data[:d.InputOffset()], frame)
		}
	})
}

func TestElement(t *testing.T) {
	read := func(text string) *element {
		e := must(replay(t, text).read())
		return &e
	}
	assert.False(t, read(`<error/>`).is(nsStream, "error"))
	assert.False(t, read(`<a b="`+nsDialback+`"/>`).declaresDialback)
	assert.False(t, read(`<a xmlns:db="other"/>`).declaresDialback)
	assert.False(t, read(`<message type="get"/>`).isRequest())
	assert.False(t, read(`<iq/>`).isRequest())
	assert.EqualError(t, read(`<a><error><b/><text>c</text></error></a>`).asError(),
		`it says "b c"`)
}

// TestStalledWrite uses a connection that nobody reads.
func TestStalledWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, _ := net.Pipe()
		s := newStream(t.Context(), conn)
		assert.Equal(t, ioTimeout, timed(func() { s.sendHeader(home, service, "") }))
		assert.Error(t, s.ctx.Err())
		assert.Zero(t, timed(func() { s.close(nil) }), "nothing follows a broken write")
	})
}

// TestErrorOnSameStream uses a server that writes an error to the stream on
// which the request came. ejabberd does that if stringprep refuses an address.
func TestErrorOnSameStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			_, _ = r.accepted()[0].Write(formatError(e.to, e.from, e.id, "modify", "bad-request"))
			return nil
		})
		start := time.Now()
		reply, _ := l.Forward(w.Context(), juliet+"/phone \u05d0", command(service))
		assert.Contains(w, string(reply), "bad-request")
		assert.Less(w, time.Since(start), time.Second)
	})
}

// TestEndOfStream checks RFC 6120 §4.4 and §4.9.1.1.
func TestEndOfStream(t *testing.T) {
	t.Run("Close", func(t *testing.T) {
		inWorld(t, func(w *world) {
			l, s := w.home(), w.remote(service).logIn()
			synctest.Wait()
			go func() { _ = l.Close() }()
			assert.Contains(w, remainder(s), "</stream:stream>")
		})
	})
	for condition, text := range map[string]string{
		"not-well-formed":    "<a></b>",
		"restricted-xml":     "<a><!-- -->",
		"connection-timeout": strings.Repeat("<a>", maxDepth+1),
	} {
		t.Run(condition, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.home()
				s := w.remote(service).logIn()
				writeString(s, text)
				assert.Contains(w, remainder(s), "<stream:error><"+condition)
			})
		})
	}
}
