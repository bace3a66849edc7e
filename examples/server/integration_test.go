package main

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/pushtest"
)

// TestIntegration runs the integration test of package pushtest.
func TestIntegration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pushtest.Integration(t,
			func(t testing.TB, service func(iq []byte) [][]byte) pushtest.Server {
				s, err := NewServer(Config{
					Domain: pushtest.Host, ComponentSecret: "secret",
					AckDelay: time.Second, ResumeTimeout: 10 * time.Minute,
					Policy: push.Policy{MaxResume: time.Hour},
				})
				require.NoError(t, err)
				closing(t, s)
				conn := pipe(s.ServeComponent)
				_, err = peer.ConnectComponent(conn, pushtest.Service, "secret",
					func(iq *element.Element) {
						if iq.Name.Local == "iq" && iq.Get("type") == "set" {
							for _, b := range service(iq.AppendAlone(nil)) {
								conn.Write(b)
							}
						}
					})
				require.NoError(t, err)
				return pushtest.Clients(t, pushtest.ClientConfig{
					Dial:       func() (net.Conn, error) { return pipe(s.ServeClient), nil },
					AddAccount: s.AddAccount,
					Route: func(stanza []byte) {
						e, err := element.Parse(stanza)
						require.NoError(t, err)
						s.route(e)
					},
					Expire: func(string) { time.Sleep(time.Hour + time.Minute) },
				})
			})
	})
}
