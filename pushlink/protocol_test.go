package pushlink

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file checks rules of RFC 6120 and XEP-0220, and habits of other servers.

// TestDialbackInHeader uses a server that offers dialback only by declaring its
// namespace in the header, as MongooseIM does (XEP-0220 §2.4.1).
func TestDialbackInHeader(t *testing.T) {
	inWorld(t, func(w *world) {
		l, listener := w.home(), w.listen(w.addHost(service), 5269)
		r := &remote{Link: w.newLink(service), w: w}
		go func() {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			in := &incoming{stream: newStream(r.ctx, conn)}
			if err = r.acceptTLS(in); err == nil {
				_, err = in.readHeader()
			}
			in.sendHeader(service, "", "s1") // declares the prefix db
			in.send(`<stream:features from="%s"/>`, service)
			for err == nil {
				var e element
				if e, err = in.read(); e.is(nsDialback, "result") {
					in.send(`<db:result from="%s" to="%s" type="%s"/>`, e.to, e.from, r.callBack(e))
				} else if e.Local == "iq" {
					r.write(string(result(e)[0]))
				}
			}
		}()
		assert.NoError(w, publish(l, service))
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

// TestDialbackForOtherDomain checks XEP-0220 §2.2.1: a server that offers
// <errors/> answers a key for a domain that it does not serve with an error.
func TestDialbackForOtherDomain(t *testing.T) {
	inWorld(t, func(w *world) {
		w.home()
		s := must(w.remote(service).connectHome())
		defer s.endAfter(time.Minute)()
		s.send(`<db:result from="%s" to="%s">key</db:result>`, service, home)
		require.Equal(w, "valid", must(s.read()).typ)
		s.send(`<db:result from="%s" to="rooms.%s">key</db:result>`, service, home)
		e, err := s.read()
		assert.Equal(w, "error", e.typ, "%v", err)
		assert.True(w, e.is(nsDialback, "result") && e.has("item-not-found"))

		s.send(`<db:verify from="%s" to="rooms.%s" id="1">key</db:verify>`, service, home)
		e = must(s.read())
		assert.True(w, e.is(nsDialback, "verify") && e.has("item-not-found"))
		assert.Equal(w, "1", e.id)
	})
}
