package pushlink

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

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

// FuzzStream reads a stream from an authenticated server. The elements must be
// the input's own bytes. The parser of stanzas must see the sender that the
// Link has checked.
func FuzzStream(f *testing.F) {
	for _, text := range []string{
		notice(evilDomain, juliet), notice(service, juliet), " \n<a b='>'><![CDATA[</a>]]></a> <b/></stream:stream>",
		`<iq type="get" id="1" from="` + evilDomain + `" to="` + home + `"/>`,
		`<iq from="` + service + `" from="` + evilDomain + `" to="` + home + `" type="result"/>`,
		strings.Replace(notice(service, juliet), " to", ` xmlns:x="" x:from="`+evilDomain+`" to`, 1),
		`<result xmlns="` + nsDialback + `" from="` + service + `" to="` + home + `">k</result>`,
		`<verify xmlns="` + nsDialback + `" from="` + service + `" to="` + home + `" id="1">k</verify>`,
		`<stream:error><conflict/><text>x</text></stream:error>`, strings.Repeat("<a>", 40),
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
		for err == nil {
			var e element
			if e, err = s.read(); err == nil {
				_, rest, found := bytes.Cut(data, e.data)
				require.True(t, found && e.data[0] == '<' && e.data[len(e.data)-1] == '>', "%q", e.data)
				data, s.busyUntil = rest, time.Time{}
				err = l.handle(in, e)
			}
		}
		require.Equal(t, []string{evilDomain}, in.domains)
		for _, sender := range senders {
			require.Equal(t, evilDomain, domainOf(sender))
		}
	})
}
