//go:build linux

package pushlink

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"context"

	xmpppeer "github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestMelliumExample runs the command in examples/mellium with a push service
// behind a real Prosody. An app registers, enables push, and is notified. The
// test is in this package because it needs the lab of peers_test.go.
func TestMelliumExample(t *testing.T) {
	testenv.Slow(t)
	if !isolate(t, "-test.v", "-test.timeout=10m", "-test.run", "^TestMelliumExample$") {
		return
	}
	program := filepath.Join(t.TempDir(), "mellium")
	out, err := exec.Command("go", "build", "-o", program, "../examples/mellium").CombinedOutput()
	require.NoError(t, err, "%s", out)

	const componentDomain = "chat.example.com"
	l := newLab(t)
	prosody := l.prosody(t, "prosody",
		fmt.Sprintf("Component %q\ncomponent_secret = \"secret\"", componentDomain))
	prosody.start(t)
	service := prosody.service("plain")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	// start runs the example until the end of the test, and returns its log.
	start := func(t *testing.T, domain string, a netip.Addr, flags ...string) *journal {
		pem := prosody.writeFile(domain+".pem", keyPairPEM(ca.issue(domain)))
		cmd := exec.Command(program, "-domain", domain, "-cert", pem, "-key", pem,
			"-listen", netip.AddrPortFrom(a, 5222).String())
		cmd.Args = append(append(cmd.Args, flags...), "juliet:pw", "romeo:pw")
		cmd.Env = append(os.Environ(), "SSL_CERT_FILE="+filepath.Join(prosody.dir, "ca.pem"))
		log := new(journal)
		cmd.Stderr = log
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			assert.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
			assert.NoError(t, cmd.Wait())
			t.Log(log)
		})
		return log
	}
	ring := func(t *testing.T, domain string, a netip.Addr) {
		phone := logInClient(t, a, domain, "juliet")
		reply := must(phone.Ask(ctx, string(command(service))))
		assert.Equal(t, "a&b for juliet@"+domain+"/phone", reply.Find("note").Text())
		require.NoError(t, phone.EnablePush(ctx, service, "n", ""))
		phone.Close()

		romeo := logInClient(t, a, domain, "romeo")
		for range 2 { // the second publish waits for the reply to the first
			want := prosody.publishes.Load() + 1
			must(romeo.Chat("juliet@"+domain, "Hi"))
			require.Eventually(t, func() bool { return prosody.publishes.Load() == want },
				25*time.Second, 10*time.Millisecond)
		}
	}

	t.Run("s2s", func(t *testing.T) {
		a := l.newAddress()
		l.addAddress(home, a)
		log := start(t, home, a, "-s2s", netip.AddrPortFrom(a, 5269).String(),
			"-s2s-network", "127.0.0.0/8", "-s2s-check", service, "-allow", service)
		logs := func(text string) func() bool {
			return func() bool { return strings.Contains(log.String(), text) }
		}
		require.Eventually(t, logs("check passed"), time.Minute, 10*time.Millisecond)
		ring(t, home, a)

		phone := logInClient(t, a, home, "juliet")
		refusal := must(phone.Ask(ctx, string(command(prosody.service("srv")))))
		assert.NotNil(t, refusal.Find("not-allowed"), "%s", refusal)
		assert.Eventually(t, logs("unable to register"), time.Minute, 10*time.Millisecond)
	})
	t.Run("via", func(t *testing.T) {
		a := l.newAddress()
		start(t, componentDomain, a,
			"-via", netip.AddrPortFrom(prosody.address, 5347).String(), "-secret", "secret")
		ring(t, componentDomain, a)
	})
}

// logInClient logs in to the server at a, as soon as that listens.
func logInClient(t *testing.T, a netip.Addr, domain, name string) *xmpppeer.Client {
	var conn net.Conn
	require.Eventually(t, func() bool {
		conn, _ = net.Dial("tcp", netip.AddrPortFrom(a, 5222).String())
		return conn != nil
	}, time.Minute, 10*time.Millisecond)
	client, err := xmpppeer.Connect(conn, xmpppeer.Login{
		Domain: domain, User: name, Password: "pw", Resource: "phone",
		TLS: &tls.Config{ServerName: domain, RootCAs: ca.roots},
	})
	require.NoError(t, err)
	t.Cleanup(client.Drop)
	return client
}
