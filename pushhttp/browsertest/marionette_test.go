package browsertest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/daemon"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// firefox is a running Firefox. The test drives it with Marionette, which can
// also reach the browser's own windows (Firefox Source Docs, "Marionette",
// "Protocol").
type firefox struct {
	t       *testing.T
	conn    net.Conn
	replies *bufio.Reader
}

// firefoxProgram returns the path of Firefox, or skips the test.
func firefoxProgram(t *testing.T) string {
	path, err := exec.LookPath("firefox-esr")
	if err != nil {
		testenv.Missing(t, "no Firefox; on Debian: apt-get install firefox-esr")
	}
	return path
}

// startFirefox starts Firefox with a new profile, whose push service is at the
// WebSocket address pushService.
//
// The test fails if Firefox tries to contact another machine. The profile turns
// off DNS, and has a proxy for all addresses but loopback, which only reports
// the attempt. If a connection avoids the proxy, Firefox aborts instead of
// making it (nsSocketTransport2.cpp, InitiateSocket).
func startFirefox(t *testing.T, program, pushService string) *firefox {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("Firefox has tried to contact another machine: %s %s", r.Method, r.RequestURI)
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(proxy.Close)

	profile := t.TempDir()
	preferences, err := os.ReadFile(filepath.Join("testdata", "firefox.js"))
	require.NoError(t, err)
	_, proxyPort, err := net.SplitHostPort(proxy.Listener.Addr().String())
	require.NoError(t, err)
	filled := strings.NewReplacer("PROXY_PORT", proxyPort, "PUSH_SERVICE", pushService).
		Replace(string(preferences))
	require.NoError(t, os.WriteFile(filepath.Join(profile, "user.js"), []byte(filled), 0o600))

	cmd := exec.Command(program, "--headless", "--no-remote", "--profile", profile,
		"--marionette", "--remote-allow-system-access")
	cmd.Env = []string{
		"HOME=" + profile, "TMPDIR=" + profile, "PATH=" + os.Getenv("PATH"),
		"MOZ_DISABLE_NONLOCAL_CONNECTIONS=1", "MOZ_CRASHREPORTER_DISABLE=1",
		"DBUS_SESSION_BUS_ADDRESS=disabled:", "DBUS_SYSTEM_BUS_ADDRESS=disabled:",
	}
	process, err := daemon.Start(cmd, profile)
	require.NoError(t, err)
	t.Cleanup(func() {
		process.Stop()
		if t.Failed() {
			t.Log("Firefox's output:\n", process.Log())
		}
	})

	f := &firefox{t: t}
	require.NoError(t, process.WaitUntil(func() bool {
		port, err := os.ReadFile(filepath.Join(profile, "MarionetteActivePort"))
		if err != nil {
			return false
		}
		f.conn, err = net.Dial("tcp", "127.0.0.1:"+strings.TrimSpace(string(port)))
		return err == nil
	}))
	t.Cleanup(func() { _ = f.conn.Close() })
	f.replies = bufio.NewReader(f.conn)
	f.read() // the greeting
	f.call("WebDriver:NewSession", object{"timeouts": object{"script": patience.Milliseconds()}})
	return f
}

// read returns the next packet, which has its length and a colon before it.
func (f *firefox) read() []byte {
	f.t.Helper()
	// The first command waits for the end of the start, which can take minutes
	// on a busy machine. Firefox itself limits a script to patience.
	require.NoError(f.t, f.conn.SetReadDeadline(time.Now().Add(3*patience)))
	var length int
	_, err := fmt.Fscanf(f.replies, "%d:", &length)
	require.NoError(f.t, err)
	packet := make([]byte, length)
	_, err = io.ReadFull(f.replies, packet)
	require.NoError(f.t, err)
	return packet
}

// call sends a command, and returns its result.
func (f *firefox) call(command string, parameters object) json.RawMessage {
	f.t.Helper()
	packet, err := json.Marshal([]any{0, 1, command, parameters})
	require.NoError(f.t, err)
	_, err = fmt.Fprintf(f.conn, "%d:%s", len(packet), packet)
	require.NoError(f.t, err)
	var reply [4]json.RawMessage // the type, the ID, an error and the result
	require.NoError(f.t, json.Unmarshal(f.read(), &reply))
	require.Equal(f.t, "null", string(reply[2]), "%s has failed", command)
	return reply[3]
}

// These are the contexts in which a script can run.
const (
	inPage    = "content"
	inBrowser = "chrome"
)

// script runs the body of a JavaScript function, and returns its result. If
// that is a promise, script waits for it.
func script[T any](f *firefox, context, body string, arguments ...any) T {
	f.t.Helper()
	f.call("Marionette:SetContext", object{"value": context})
	reply := f.call("WebDriver:ExecuteScript",
		object{"script": body, "args": append([]any{}, arguments...)})
	var result struct{ Value T }
	require.NoError(f.t, json.Unmarshal(reply, &result))
	return result.Value
}

// goTo loads a page in the first tab.
func (f *firefox) goTo(url string) {
	f.t.Helper()
	f.call("Marionette:SetContext", object{"value": inPage})
	f.call("WebDriver:Navigate", object{"url": url})
}
