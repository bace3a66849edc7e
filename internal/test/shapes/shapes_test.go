package shapes

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"log/slog"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside/redact"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
	"github.com/xmpp-push/push/webpush"
)

func TestCostIsLinear(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	for name, r := range readers {
		t.Run(name, r.CheckLinear)
	}
}

// TestWorkIsLinear checks the costs that allocations do not show. One large
// stanza must take about as long as a hundred that are a hundredth of its size.
func TestWorkIsLinear(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // its work would count too
	shapes := []Shape{
		inChat(manyAttributes), inChat(overlappingFallbacks), inChat(similarNamespaces),
		inNotice(manyDelays),
	}
	for _, name := range []string{"ReadStanza", "Envelope"} {
		for _, s := range shapes {
			small := leastTime(t, readers[name].callFor(t, s, 10_000))
			large := leastTime(t, readers[name].callFor(t, s, 1_000_000))
			assert.Less(t, large, 6*100*small+50*time.Millisecond, "%s of %s", name, s)
		}
	}
}

// leastTime returns the processor time of the fastest of three calls. It does
// not include the time for which a busy machine lets the test wait.
func leastTime(t *testing.T, call func()) time.Duration {
	var times []time.Duration
	for range 3 {
		runtime.GC()
		began := testenv.ProcessorTime(t)
		call()
		times = append(times, testenv.ProcessorTime(t)-began)
	}
	return slices.Min(times)
}

// BenchmarkShapes measures stanzas of 256 kB. With -cpu 1, the most expensive
// one takes 310 ms to parse, because it has hundreds of addresses with unusual
// letters. Another one takes 100 ms to shorten for Push 2.0.
func BenchmarkShapes(b *testing.B) {
	for name, r := range readers {
		b.Run(name, r.Benchmark)
	}
}

// The readers ignore errors, because a refusal must be cheap too.
var readers = map[string]Reader{
	"ParseStanzaFor": ofText(func(account string, data []byte) {
		st, _ := push.ParseStanzaFor(account, data)
		self := push.Self{Account: account, Nicks: [2]string{Letter + "b"}}
		_ = st.Mentions(&self) || st.RepliesTo(&self)
	}),
	"ParseDisplayed": ofText(func(account string, data []byte) {
		_, _ = push.ParseDisplayed(push.SessionID{Account: account}, data)
	}),
	"ParseAffiliation": ofText(func(_ string, data []byte) { _, _ = push.ParseAffiliation(data) }),
	// This method passes all other requests to push.ParseRequest.
	"ParseRequest": ofText(func(account string, data []byte) {
		_, _ = new(webpush.Publisher).ParseRequest(push.SessionID{Account: account}, data)
	}),
	"ArchiveID": ofText(func(account string, data []byte) { push.ArchiveID(account, data) }),
	"AddStanzaID": ofText(func(account string, data []byte) {
		pushhost.AddStanzaID(data, account, "a1")
	}),
	"Envelope": ofText(func(account string, data []byte) {
		c := push.Carried{Stanza: push.Stanza{XML: string(data)}, Archive: "a1"}
		_, _ = c.Envelope(account, 1000)
	}),
	"element.Reader": ofText(func(_ string, data []byte) {
		_, _ = element.NewReader(bytes.NewReader(data)).Next()
	}),
	"Forward": forward,
	"ReadStanza": ofTokens(func(_ string, e pushhost.Tokens) {
		_, _ = push.ReadStanza("", e.TokenReader())
	}),
	"ReadReply": ofTokens(func(_ string, e pushhost.Tokens) {
		_, _, _ = push.ReadReply(e.TokenReader())
	}),
	"mellium.Read": ofTokens(func(_ string, e pushhost.Tokens) {
		_, _ = mellium.Read(e.TokenReader(), nil)
	}),
	"mellium.AddStanzaID": ofTokens(func(account string, e pushhost.Tokens) {
		mellium.AddStanzaID(e, jid.MustParse(account), "a1")
	}),
	"Message": ofHost(func(h *pushhost.Host, s *pushhost.Session, e pushhost.Element) {
		h.Message(s.ID().Account, "", e)
	}),
	"ToClient": ofHost(func(_ *pushhost.Host, s *pushhost.Session, e pushhost.Element) {
		s.ToClient(e)
	}),
	"FromClient": ofHost(func(_ *pushhost.Host, s *pushhost.Session, e pushhost.Element) {
		s.FromClient(e)
	}),
}

// forward runs the code with which a Link rewrites requests and replies. The
// Link sends nothing, because the account is not on its domain.
func forward(tb testing.TB, account string, data []byte) func() {
	link, err := pushlink.New(pushlink.Config{
		Domain:      "example.org",
		Certificate: func() (*tls.Certificate, error) { return new(double.Certificate()), nil },
	})
	require.NoError(tb, err)
	tb.Cleanup(func() { link.Close() })
	return func() { _, _ = link.Forward(tb.Context(), account, data) }
}

func ofText(read func(account string, data []byte)) Reader {
	return func(_ testing.TB, account string, data []byte) func() {
		return func() { read(account, data) }
	}
}

func ofTokens(read func(account string, e pushhost.Tokens)) Reader {
	return func(tb testing.TB, account string, data []byte) func() {
		e := tokensOf(tb, data)
		return func() { read(account, e) }
	}
}

func ofHost(pass func(*pushhost.Host, *pushhost.Session, pushhost.Element)) Reader {
	return func(tb testing.TB, account string, data []byte) func() {
		e := tokensOf(tb, data)
		return func() {
			host, phone := logIn(tb, account, nil)
			pass(host, phone, e)
			require.NoError(tb, host.Close(tb.Context()))
		}
	}
}

func tokensOf(tb testing.TB, data pushhost.XML) pushhost.Tokens {
	tokens, err := xmlstream.ReadAll(data.TokenReader())
	require.NoError(tb, err)
	return tokens
}

// logIn returns a new Host, and a resumable session that has enabled push.
func logIn(tb testing.TB, account string, o *push.Observer) (*pushhost.Host, *pushhost.Session) {
	accept := func(context.Context, *push.Notification) error { return nil }
	host, _, err := pushhost.New(push.Config{
		Host: "example.com", Store: push.NewMemoryStore(), Publisher: push.PublisherFunc(accept),
		Observer: o, Logger: slog.New(slog.DiscardHandler),
	}, push.New)
	require.NoError(tb, err)
	phone := host.Open(pushhost.Client{JID: account + "/r"})
	answer := phone.FromClient(pushhost.XML(`<iq type="set" id="1">` +
		`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
	require.Nil(tb, answer.Refusal)
	phone.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="1"/>`))
	return host, phone
}

// TestEventsStaySmall lengthens one text of a stanza at a time. The Engine's
// queues, a cluster's log and recordings contain the resulting events.
func TestEventsStaySmall(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	short := strings.NewReplacer("~", "", "^", "", "$", "", "{", "", "}", "")
	for _, s := range Shapes() {
		for i, r := range s {
			if r != '~' && r != '^' {
				continue
			}
			before := short.Replace(string(s[:i]))
			after := short.Replace(string(s[i:]))
			stanza := pushhost.XML(before + strings.Repeat("x", 40_000) + after)
			synctest.Test(t, func(t *testing.T) {
				assert.Less(t, largestEvent(t, stanza), 10_000, "%s…%s", before, after)
			})
		}
	}
}

func TestLongClientStaysSmall(t *testing.T) {
	opened := make(chan push.SessionOpen, 2)
	decided := func(_ uint64, _ time.Time, ev push.Event, _ *push.Decision, _ time.Duration) {
		if ev, ok := ev.(push.SessionOpen); ok {
			opened <- ev
		}
	}
	host, _ := logIn(t, "juliet@example.com", &push.Observer{Decided: decided})
	long := strings.Repeat("x", 40_000)
	host.Open(pushhost.Client{JID: "juliet@example.com/" + long, ID: long})
	require.NoError(t, host.Close(t.Context()))
	require.Len(t, opened, 2)
	<-opened
	ev := <-opened
	assert.Less(t, len(ev.JID)+len(ev.Client), 10_000)
}

// largestEvent passes a stanza to a Host in each way. It returns the size of
// the largest event, or of the session's state if that is larger. Stanza.XML
// does not count, because each place that keeps it has a limit of its own.
func largestEvent(t *testing.T, stanza pushhost.XML) int {
	const account = "juliet@example.com"
	var mu sync.Mutex
	largest := 0
	decided := func(_ uint64, _ time.Time, ev push.Event, _ *push.Decision, _ time.Duration) {
		data, err := json.Marshal(redact.Stanzas(ev, func(st *push.Stanza) {
			st.XML = ""
			if st.Details != nil {
				st.Body += st.Details.Hidden // JSON omits that field
			}
		}))
		assert.NoError(t, err)
		mu.Lock()
		defer mu.Unlock()
		largest = max(largest, len(data))
	}
	host, phone := logIn(t, account, &push.Observer{Decided: decided})
	phone.FromClient(stanza)
	host.Message(account, "", stanza)
	phone.ToClient(stanza)
	phone.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="1"/>`))
	phone.ToClient(stanza)
	phone.Disconnected()
	state := phone.State()
	phone.Close()
	host.Offline(account, stanza)
	synctest.Wait()
	require.NoError(t, host.Close(t.Context()))
	return max(largest, len(state))
}

func TestForgedIDIsRemovedInEachSpelling(t *testing.T) {
	spellings := []string{"ա@é.example", "Ա@É.example.", "ա@xn--9ca.example"}
	for _, user := range spellings {
		for _, by := range spellings {
			data := pushhost.XML(`<message><stanza-id xmlns="urn:xmpp:sid:0" by="` + by +
				`" id="forged"/></message>`)
			require.Equal(t, "forged", push.ArchiveID(user, data))
			assert.NotContains(t, string(pushhost.AddStanzaID(data, user, "")), "forged")
			assert.Len(t, mellium.AddStanzaID(tokensOf(t, data), jid.MustParse(user), ""), 2)
			c := push.Carried{Stanza: push.Stanza{XML: string(data)}, Archive: "a1"}
			envelope, err := c.Envelope(user, 2000)
			require.NoError(t, err)
			assert.NotContains(t, string(envelope), `"forged"`)
		}
	}
}
