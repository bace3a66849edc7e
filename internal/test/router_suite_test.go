package test

import (
	"bytes"
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushtest"
)

func TestRouterSuite(t *testing.T) {
	pushtest.Publisher(t, openRouter)
	t.Run("Push 2.0", func(t *testing.T) { runPush2Suite(t, openRouter) })
}

// runPush2Suite runs the suite of Push 2.0 in virtual time. In real time, an
// error can arrive so late that the Publisher has already reported success.
func runPush2Suite(t *testing.T, open func(testing.TB, func([]byte) [][]byte) push.Publisher) {
	synctest.Test(t, func(t *testing.T) {
		// A bubble allows no subtests. The suite starts them only for a
		// *testing.T.
		pushtest.Push2Publisher(struct{ testing.TB }{t}, open)
		pass(time.Minute) // until the Publisher's goroutines have ended
	})
}

func openRouter(t testing.TB, service func([]byte) [][]byte) push.Publisher {
	r := &push.Router{Host: pushtest.Host}
	// A single goroutine handles received stanzas, as for a stream.
	in := make(chan []byte, 1024)
	read := make(chan struct{})
	go func() {
		defer close(read)
		for stanza := range in {
			if _, err := r.HandleReply(stanza); err != nil {
				t.Errorf("%q: %v", stanza, err)
			}
		}
	}()
	t.Cleanup(func() { close(in); <-read })
	r.Send = func(_ context.Context, to string, iq []byte) error {
		if to != pushtest.Service {
			t.Errorf("sent to %s", to)
		}
		for _, stanza := range service(iq) {
			in <- stanza
		}
		return nil
	}
	return r
}

// TestMelliumPublisherSuite uses its own far end, because mellium's would reply
// with service-unavailable when there must be no reply.
func TestMelliumPublisherSuite(t *testing.T) {
	pushtest.Publisher(t, openMellium)
	t.Run("Push 2.0", func(t *testing.T) { runPush2Suite(t, openMellium) })
}

func openMellium(t testing.TB, service func([]byte) [][]byte) push.Publisher {
	a, b := net.Pipe()
	session, err := xmpp.NewSession(context.Background(), jid.MustParse(pushtest.Service),
		jid.MustParse(pushtest.Host), a, 0, func(_ context.Context, in, out *stream.Info,
			_ *xmpp.Session, _ any) (xmpp.SessionState, io.ReadWriter, any, error) {
			in.XMLNS, out.XMLNS = stanza.NSServer, stanza.NSServer
			return xmpp.Ready | xmpp.Authn | xmpp.Secure, nil, nil, nil
		})
	require.NoError(t, err)
	var wg sync.WaitGroup
	replies := make(chan []byte, 1024)
	wg.Go(func() { _ = session.Serve(nil) })
	wg.Go(func() {
		defer close(replies)
		for d := xml.NewDecoder(b); ; {
			tok, err := d.Token()
			if err != nil {
				return
			}
			var iq bytes.Buffer
			e := xml.NewEncoder(&iq)
			if _, err := xmlstream.Copy(e, xmlstream.MultiReader(xmlstream.Token(tok),
				xmlstream.InnerElement(d))); err != nil {
				return
			}
			e.Flush()
			for _, reply := range service(iq.Bytes()) {
				replies <- reply
			}
		}
	})
	wg.Go(func() {
		for reply := range replies {
			name, rest, _ := bytes.Cut(reply, []byte(" "))
			fmt.Fprintf(b, "%s xmlns='%s' %s", name, stanza.NSServer, rest)
		}
	})
	t.Cleanup(func() {
		a.Close()
		b.Close()
		wg.Wait()
	})
	return mellium.Publisher{Session: session}
}
