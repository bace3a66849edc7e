//go:build unix

package main

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	adminpb "github.com/ortuman/jackal/pkg/admin/pb"
	jackalserver "github.com/ortuman/jackal/pkg/jackal"
	"github.com/stretchr/testify/require"

	pushjackal "github.com/xmpp-push/push/hosts/jackal"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushtest"
)

// TestIntegration runs the integration test of package pushtest.
func TestIntegration(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	testenv.Slow(t)
	new(srv).resolve(t) // jackal must not look for the test's domains
	logged, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer logged.Close()
	cfg := pushjackal.Config{AckRequest: 20 * time.Millisecond}
	cfg.Push.Logger = slog.New(slog.NewTextHandler(logged, nil))
	pushtest.Integration(t, func(_ testing.TB, service func([]byte) [][]byte) pushtest.Server {
		dir := t.TempDir()
		ts, stop := startWithService(t, dir, cfg, service)
		users := ts.users()
		return pushtest.Clients(t, pushtest.ClientConfig{
			Dial: func() (net.Conn, error) { return net.Dial("tcp", ts.clients) },
			AddAccount: func(name, password string) error {
				_, err := users.CreateUser(t.Context(),
					&adminpb.CreateUserRequest{Username: name, Password: password})
				return err
			},
			Restart: func() {
				stop()
				ts, stop = startWithService(t, dir, cfg, service)
				users = ts.users()
			},
			FailOnHints: true,
		})
	})
	text, err := os.ReadFile(logged.Name())
	require.NoError(t, err)
	require.NotContains(t, string(text), "pushhost:", "a mistake or a hint was logged")
}

// startWithService starts a server with the data in dir, and connects service
// to it as a component. The server stops at the end of the test at the latest.
func startWithService(
	t *testing.T, dir string, cfg pushjackal.Config, service func([]byte) [][]byte,
) (ts *testServer, stop func()) {
	store, db, err := openStore(t.Context(), filepath.Join(dir, "push.db"))
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	cfg.Push.Store = store
	ts = startWith(t, dir, cfg, func(c *jackalserver.Config) { c.Hosts[0].Domain = pushtest.Host })
	link := ts.dial(ts.components)
	_, err = peer.ConnectComponent(link, pushtest.Service, "", func(e *element.Element) {
		for _, reply := range service(e.Append(nil)) {
			link.Write(reply)
		}
	})
	require.NoError(t, err)
	return ts, func() {
		ts.stop()
		require.NoError(t, db.Close())
	}
}
