package mellium

import (
	"bytes"
	"context"
	"encoding/xml"
	"io"

	"mellium.im/xmpp"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push/pushhost"
)

// This file contains what a Session does differently over WebSocket.

// closeWebSocket is the name of the element that ends a stream over WebSocket
// (RFC 7395 §3.6).
var closeWebSocket = xml.Name{Space: "urn:ietf:params:xml:ns:xmpp-framing", Local: "close"}

// isWebSocket reports whether the stream uses the framing of RFC 7395.
func (s *Session) isWebSocket() bool { return s.Stream.In().Name.Space == closeWebSocket.Space }

// writeFrames writes each element as one WebSocket message (RFC 7395 §3.3.3).
//
// Each write to the connection becomes a message, and the stream's encoder
// writes whenever its buffer of 4,096 bytes is full. So writeFrames encodes an
// element in memory first.
func (s *Session) writeFrames(batch []pushhost.Tokens) error {
	var frame bytes.Buffer
	memory, err := s.streamInMemory(&frame)
	if err != nil {
		return err
	}
	w := s.Stream.TokenWriter() // keeps other writers out
	defer w.Close()
	if err := w.Flush(); err != nil { // fails if the stream is closed
		return err
	}
	for _, e := range batch {
		if err := writeElements(memory, e); err != nil {
			return err
		}
		if _, err := frame.WriteTo(s.Stream.Conn()); err != nil {
			return err
		}
	}
	return nil
}

// streamInMemory returns a stream that writes to b. Unlike an xml.Encoder, it
// adds a missing namespace or ID to a stanza, as s.Stream does (mellium's
// session.go, stanzaEncoder).
func (s *Session) streamInMemory(b *bytes.Buffer) (*xmpp.Session, error) {
	ready := func(_ context.Context, in, out *stream.Info, _ *xmpp.Session,
		_ any) (xmpp.SessionState, io.ReadWriter, any, error) {
		*in = s.Stream.In()
		*out = s.Stream.Out()
		return xmpp.Ready, nil, nil, nil
	}
	return xmpp.ReceiveSession(context.Background(), b, 0, ready)
}
