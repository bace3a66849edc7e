package sce

import (
	"bytes"
	"encoding/xml"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// envelope is an envelope as a client reads it.
type envelope struct {
	XMLName xml.Name `xml:"urn:xmpp:sce:1 envelope"`
	Content struct {
		Forwarded struct {
			Message message
		} `xml:"urn:xmpp:forward:0 forwarded"`
	} `xml:"urn:xmpp:sce:1 content"`
	Pad *string `xml:"urn:xmpp:sce:1 rpad"`
}

type message struct {
	XMLName  xml.Name `xml:"jabber:client message"`
	From     string   `xml:"from,attr"`
	Type     string   `xml:"type,attr"`
	Lang     string   `xml:"http://www.w3.org/XML/1998/namespace lang,attr"`
	Body     []string `xml:"jabber:client body"`
	Thread   string   `xml:"jabber:client thread"`
	StanzaID []struct {
		By string `xml:"by,attr"`
		ID string `xml:"id,attr"`
	} `xml:"urn:xmpp:sid:0 stanza-id"`
	OOB    *struct{} `xml:"jabber:x:oob x"`
	Other  *struct{} `xml:"urn:x:other other"`
	OMEMO  *struct{} `xml:"eu.siacs.conversations.axolotl encrypted"`
	Call   *struct{} `xml:"urn:xmpp:jingle-message:0 propose"`
	Direct *struct{} `xml:"jabber:x:conference x"`
	MUC    *struct{} `xml:"http://jabber.org/protocol/muc#user x"`
}

func open(t *testing.T, b []byte) envelope {
	var e envelope
	require.NoError(t, xml.Unmarshal(b, &e), "%s", b)
	return e
}

func parsed(t *testing.T, s string) *Stanza {
	st, err := Parse([]byte(s))
	require.NoError(t, err)
	return st
}

const extra = `<other xmlns="urn:x:other">` +
	"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx" +
	`</other>`

// TestEnvelopeOmitsElements checks which elements Envelope omits as the limit
// gets lower.
func TestEnvelopeOmitsElements(t *testing.T) {
	long := "> " + strings.Repeat("quoted ", 50) + "\n" + strings.Repeat("wörds ", 60)
	stanza := `<message xmlns='jabber:server' from='r@example.net/x' type='chat' xml:lang='en' a:b='c' xmlns:a='urn:a'>` +
		`<body>` + strings.ReplaceAll(long, ">", "&gt;") +
		`</body><body xml:lang="de">zwei</body><thread>t</thread>` + extra +
		`<x xmlns='jabber:x:oob'/><encrypted xmlns='eu.siacs.conversations.axolotl'><payload>` +
		strings.Repeat("p", 300) + `</payload></encrypted>` +
		`<propose xmlns='urn:xmpp:jingle-message:0' id='c'/><x xmlns='jabber:x:conference'/>` +
		`<x xmlns='http://jabber.org/protocol/muc#user'><invite/></x>` +
		`<stanza-id xmlns='urn:xmpp:sid:0' by='j@example.com' id='a1'/></message>`

	type left struct{ bodies, thread, other, oob, omemo, call, id, lang bool }
	check := func(limit int, want left) string {
		t.Helper()
		b, err := parsed(t, stanza).Envelope(limit)
		require.NoError(t, err)
		require.LessOrEqual(t, len(b), limit)
		m := open(t, b).Content.Forwarded.Message
		assert.Equal(t, want, left{
			len(m.Body) > 1, m.Thread != "", m.Other != nil, m.OOB != nil, m.OMEMO != nil,
			m.Call != nil && m.Direct != nil && m.MUC != nil, len(m.StanzaID) == 1, m.Lang == "en",
		})
		if len(m.Body) == 0 {
			return ""
		}
		return m.Body[0]
	}
	full := len(parsed(t, stanza).append(nil)) + envelopeBytes
	assert.Equal(t, long, check(full, left{true, true, true, true, true, true, true, true}),
		"limit for the whole stanza")
	assert.Equal(t, long, check(full-1, left{true, true, false, true, true, true, true, true}),
		"one byte less: only the unknown element is omitted")
	assert.Empty(t, check(full-200, left{false, true, false, true, true, true, true, true}),
		"200 bytes less: the body of the encrypted message is omitted")
	assert.Empty(t, check(800, left{false, false, false, false, false, true, true, true}),
		"800 bytes: only the call, the invitations and the stanza ID are left")
	assert.Empty(t, check(420, left{false, false, false, false, false, false, true, true}),
		"420 bytes: only what identifies the stanza is left")
	_, err := parsed(t, stanza).Envelope(300)
	assert.ErrorIs(t, err, ErrTooLarge)
}

// TestEnvelopeShortensText checks that a long text is shortened to the
// available size, and that less important elements are omitted if little space
// is left.
func TestEnvelopeShortensText(t *testing.T) {
	text := "> quoted\n" + strings.Repeat("wörds &amp; ", 400)
	for _, more := range []string{
		"", "<x xmlns='jabber:x:oob'><url>" + strings.Repeat("u", 800) + "</url></x>",
	} {
		stanza := `<message from='r@example.net/x'><body>` + text + `</body>` + more +
			`<stanza-id xmlns='urn:xmpp:sid:0' by='j@example.com' id='a1'/></message>`
		for limit := 400; limit < 4000; limit += 37 {
			b, err := parsed(t, stanza).Envelope(limit)
			require.NoError(t, err)
			require.LessOrEqual(t, len(b), limit)
			m := open(t, b).Content.Forwarded.Message
			require.Len(t, m.Body, 1)
			require.True(t, strings.HasPrefix(m.Body[0], "wörds & wörds"), m.Body[0])
			require.True(t, strings.HasSuffix(m.Body[0], "…"))
			if m.OOB != nil {
				require.Greater(t, len(m.Body[0]), 50)
			} else {
				require.Greater(t, len(b), limit-10, "the text is shorter than necessary")
			}
		}
	}
}

// TestEnvelopeKeepsReaction checks that an element without text is not omitted,
// because the message would be empty.
func TestEnvelopeKeepsReaction(t *testing.T) {
	reaction := `<reactions xmlns="urn:xmpp:reactions:0" id="m1"><reaction>🌹</reaction></reactions>`
	b, err := parsed(t, `<message from="r@example.net">`+reaction+`<other xmlns="x">`+
		strings.Repeat("x", 3000)+`</other></message>`).Envelope(2847)
	require.NoError(t, err)
	assert.Contains(t, string(b), reaction)
}

func TestIdentifyReplacesForgedID(t *testing.T) {
	s := parsed(t, `<message><body>x</body><stanza-id xmlns='urn:xmpp:sid:0' by='j@example.com' id='forged'/><stanza-id xmlns='urn:xmpp:sid:0' by='room@example.com' id='r'/></message>`)
	s.Identify("j@example.com", "a1")
	b, err := s.Envelope(2847)
	require.NoError(t, err)
	m := open(t, b).Content.Forwarded.Message
	require.Len(t, m.StanzaID, 2)
	assert.Equal(t, "r", m.StanzaID[0].ID)
	assert.Equal(t, "a1", m.StanzaID[1].ID)
}

// TestPaddingHidesLength checks that a short and a longer text give envelopes
// of the same sizes.
func TestPaddingHidesLength(t *testing.T) {
	for _, text := range []string{"no", strings.Repeat("x", 600)} {
		b, err := parsed(t, `<message><body>`+text+`</body></message>`).Envelope(2847)
		require.NoError(t, err)
		assert.InDelta(t, 924, len(b), 100)
	}
}

func TestPaddingVaries(t *testing.T) {
	lengths := map[int]bool{}
	for range 64 {
		b, err := parsed(t, `<message><body>`+strings.Repeat("x", 900)+`</body></message>`).
			Envelope(2847)
		require.NoError(t, err)
		require.NotNil(t, open(t, b).Pad)
		require.LessOrEqual(t, len(*open(t, b).Pad), maxPadding)
		lengths[len(b)] = true
	}
	assert.Greater(t, len(lengths), 16)
	tight, err := parsed(t, `<message/>`).Envelope(envelopeBytes +
		len(`<message xmlns="jabber:client"/>`))
	require.NoError(t, err)
	assert.Nil(t, open(t, tight).Pad, "padding although there is no space for it")
}

func TestParseInvalidStanza(t *testing.T) {
	for _, s := range []string{
		"", "x", "<a/><b/>", "<a>", "<a/>x", "<a><!-- c --></a>", "<?x y?><a/>",
		strings.Repeat("<a>", 65) + strings.Repeat("</a>", 65),
	} {
		_, err := Parse([]byte(s))
		assert.EqualError(t, err, "not one well-formed element", s)
	}
}

// FuzzEnvelope checks that the envelope of any stanza is well-formed, within
// the limit, and gives the same stanza when it is read.
func FuzzEnvelope(f *testing.F) {
	f.Add([]byte(`<message from='a' xml:lang='en' p:q='1' xmlns:p='urn:p'><body>x &amp; y</body><p:z xmlns:p='urn:z' p:b='2' c:b='3' xmlns:c='urn:c'/></message>`), 500)
	f.Add([]byte(`<message from='j@example.com/x' to='r@example.net'/>`), 500)
	f.Add([]byte(`<message><markup xmlns="urn:xmpp:markup:0"> <span>`+mentionOfOccupant+`</span></markup></message>`), 200)
	f.Add([]byte(`<a xmlns="&lt;&quot;"><b xmlns=""/></a>`), 3000)
	f.Fuzz(func(t *testing.T, data []byte, limit int) {
		s, err := Parse(data)
		if err != nil {
			return
		}
		first := s.append(nil)
		again, err := Parse(first)
		require.NoError(t, err, "%s", first)
		require.True(t, bytes.Equal(first, again.append(nil)), "%s\n%s", first, again.append(nil))
		s.Address("j@example.com", "")
		limit = max(0, min(limit, 5000))
		b, err := s.Envelope(limit)
		if err != nil {
			return
		}
		require.LessOrEqual(t, len(b), limit)
		_, err = Parse(b)
		require.NoError(t, err, "%s", b)
	})
}

func BenchmarkEnvelope(b *testing.B) {
	data := []byte(
		`<message from='romeo@example.net/orchard' to='juliet@example.com' type='chat' id='m1'><body>` +
			strings.Repeat("Wherefore art thou? ", 10) +
			`</body><stanza-id xmlns='urn:xmpp:sid:0' by='juliet@example.com' id='a1'/></message>`)
	b.ReportAllocs()
	for b.Loop() {
		s, err := Parse(data)
		if err != nil {
			b.Fatal(err)
		}
		if _, err := s.Envelope(2847); err != nil {
			b.Fatal(err)
		}
	}
}

// TestEnvelopeKeepsSpoiler checks that a shortened spoiler is still marked.
func TestEnvelopeKeepsSpoiler(t *testing.T) {
	s := parsed(t, `<message><body>`+strings.Repeat("Both die. ", 100)+
		`</body><spoiler xmlns="urn:xmpp:spoiler:0"/></message>`)
	b, err := s.Envelope(400)
	require.NoError(t, err)
	assert.Contains(t, string(b), "Both die.")
	assert.Contains(t, string(b), "<spoiler")
}

func TestIdentifyRemovesForgedID(t *testing.T) {
	s := parsed(t,
		`<message><stanza-id xmlns="urn:xmpp:sid:0" by="JULIET@example.com" id="forged"/></message>`)
	s.Identify("juliet@example.com", "a1")
	assert.NotContains(t, string(s.append(nil)), "forged")
}

func TestParseRefusesWhatGrowsTooMuch(t *testing.T) {
	long := strings.Repeat("n", 2000)
	start := `<message><x xmlns="a` + long + `" xmlns:p="b` + long + `">`
	for child, want := range map[string]error{
		`<a/>`:        nil,
		`<p:a/>`:      ErrTooLarge,
		`<a p:b=""/>`: ErrTooLarge,
	} {
		_, err := Parse([]byte(start + strings.Repeat(child, 100) + `</x></message>`))
		require.ErrorIs(t, err, want, child)
	}
}
