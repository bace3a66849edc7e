package pushhttp

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushlink"
)

// selfSigned returns a function that returns a certificate for example.com.
func selfSigned(t *testing.T) func() (*tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{
		DNSNames: []string{"example.com"},
		NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	return func() (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
	}
}

// TestDiagnosisOfLink checks that the pages show why a Link has not reached a
// push service, in the words of the Link.
func TestDiagnosisOfLink(t *testing.T) {
	noDNS := func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("the test has no network")
	}
	link, err := pushlink.New(pushlink.Config{
		Domain:      "example.com",
		Certificate: selfSigned(t),
		Resolver:    &net.Resolver{PreferGo: true, Dial: noDNS},
	})
	require.NoError(t, err)
	defer link.Close()
	s := startWith(t, push.Config{Publisher: link})
	defer s.stop()
	for _, ev := range []push.Event{
		push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone},
		push.Offline{Account: juliet, Stanza: chat("m1", juliet)},
	} {
		_, err := s.Handle(t.Context(), ev)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool {
		return s.latestFailure(juliet, phone).error != ""
	}, time.Minute, 10*time.Millisecond)
	for _, path := range faultPages {
		assert.Contains(t, s.says(path), "has not been reached", path)
		assert.Contains(t, s.says(path), "DNS", path)
	}
}
