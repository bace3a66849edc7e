//go:build linux

package pushlink

import (
	"crypto/tls"
	"encoding/base64"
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
		reply := askServer(t, phone, command(service))
		assert.Equal(t, "a&b for juliet@"+domain+"/phone", reply.text)
		askServer(t, phone, format(
			`<iq type="set" id="e"><enable xmlns="urn:xmpp:push:0" jid="%s" node="n"/></iq>`,
			service))
		phone.send("</stream:stream>")
		_ = drain(phone)

		romeo := logInClient(t, a, domain, "romeo")
		for range 2 { // the second publish waits for the reply to the first
			want := prosody.publishes.Load() + 1
			romeo.send(`<message type="chat" to="juliet@%s"><body>Hi</body></message>`, domain)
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
		_, _ = phone.Write(command(prosody.service("srv")))
		refusal := must(phone.read())
		assert.True(t, refusal.has("not-allowed"), "%s", refusal.data)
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
func logInClient(t *testing.T, a netip.Addr, domain, name string) *stream {
	var conn net.Conn
	require.Eventually(t, func() bool {
		conn, _ = net.Dial("tcp", netip.AddrPortFrom(a, 5222).String())
		return conn != nil
	}, time.Minute, 10*time.Millisecond)
	s := newStream(t.Context(), conn)
	s.endAfter(2 * time.Minute)
	restart := func() {
		s.send(`<stream:stream xmlns="jabber:client" xmlns:stream="%s" version="1.0" to="%s">`,
			nsStream, domain)
		must(s.readHeader())
		must(s.read())
	}
	restart()
	s.send(`<starttls xmlns="%s"/>`, nsTLS)
	must(s.read())
	require.NoError(t,
		s.secure(tls.Client(conn, &tls.Config{ServerName: domain, RootCAs: ca.roots})))
	restart()
	password := base64.StdEncoding.EncodeToString([]byte("\x00" + name + "\x00pw"))
	s.send(`<auth xmlns="%s" mechanism="PLAIN">%s</auth>`, nsSASL, password)
	require.Equal(t, "success", must(s.read()).Local)
	restart()
	askServer(t, s, []byte(`<iq type="set" id="b"><bind xmlns="urn:ietf:params:xml:ns:xmpp-bind">`+
		`<resource>phone</resource></bind></iq>`))
	return s
}

// askServer sends a client's IQ, and returns the result.
func askServer(t *testing.T, client *stream, iq []byte) element {
	_, _ = client.Write(iq)
	reply := must(client.read())
	require.Equal(t, "result", reply.typ, "%s", reply.data)
	require.NoError(t, checkSyntax(reply.data), "%s", reply.data)
	return reply
}
