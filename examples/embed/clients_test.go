//go:build linux

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestClients runs the program with the libraries of real apps. xmpp.js, which
// Fluux uses, sends stanzas before it enables stream management.
func TestClients(t *testing.T) {
	t.Run("xmpp.js", func(t *testing.T) {
		const folder = "../server/testdata/xmppjs"
		if _, err := os.Stat(folder + "/node_modules/@xmpp/client"); err != nil {
			testenv.Missing(t, "no xmpp.js; run npm ci --prefix examples/server/testdata/xmppjs")
		}
		checkClient(t, "node", folder+"/client.mjs", "tcp")
	})
	t.Run("slixmpp", func(t *testing.T) {
		testenv.Long(t)
		if exec.Command(python, "-c", "import slixmpp").Run() != nil {
			testenv.Missing(t, "no slixmpp; on Debian: apt-get install python3-slixmpp")
		}
		checkClient(t, python, "-u", "testdata/app.py")
	})
}

func checkClient(t *testing.T, command ...string) {
	server := run(t, t.TempDir())
	port, connections := relay(t, server.address)
	command = append(command, port, "secret", domain)
	romeo, err := server.logIn("romeo", "secret")
	require.NoError(t, err)
	write := func(text string) {
		_, err := romeo.Chat(juliet, text)
		require.NoError(t, err)
	}

	phone := startApp(t, command)
	phone.expect("online SASL")
	phone.do("enable", "enabled")
	write("while open")
	phone.expect("got while open")
	phone.settle()
	server.await("ring:", 0)

	(<-connections).Close()
	phone.expect("lost")
	write("while cut off")
	server.await("ring:", 1)
	phone.do("resume", "resumed", "got while cut off")
	phone.settle()

	phone.do("close", "lost", "closed")
	write("while logged out")
	server.await("ring:", 2)
	phone = startApp(t, command)
	phone.expect("online SASL", "got while logged out")
	phone.do("archive",
		"archived while open", "archived while cut off", "archived while logged out", "end")
	phone.settle()

	// The stop sends the alerts that still wait, and returns what Strict found.
	require.NoError(t, server.end(syscall.SIGTERM))
	server.await("ring:", 2)
	assert.NotRegexp(t, "WARN|ERROR", server.log.String())
	assert.NotRegexp(t, `ring:.*n1|secret|while`, server.log.String(), "token, password or text")
}

// relay passes the connections at a new port on to a server. The channel
// receives the client's side of each.
func relay(t *testing.T, server string) (port string, connections <-chan net.Conn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	accepted := make(chan net.Conn, 10)
	pass := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", server)
			if !assert.NoError(t, err) {
				return
			}
			accepted <- near
			go pass(near, far)
			go pass(far, near)
		}
	}()
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port), accepted
}

// An app is a client that reads commands, and writes a line for each event.
type app struct {
	t        *testing.T
	commands io.Writer
	screen   *bufio.Scanner
}

func startApp(t *testing.T, command []string) app {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stderr = t.Output()
	commands, err := cmd.StdinPipe()
	require.NoError(t, err)
	screen, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		cancel()
		cmd.Wait()
	})
	return app{t, commands, bufio.NewScanner(screen)}
}

// expect reads the given lines, in any order, and fails at any other.
func (a app) expect(lines ...string) {
	a.t.Helper()
	for len(lines) > 0 {
		require.True(a.t, a.screen.Scan(), "missing: %q", lines)
		line := strings.TrimSpace(a.screen.Text())
		require.Contains(a.t, lines, line)
		lines = slices.DeleteFunc(lines, func(l string) bool { return l == line })
	}
}

func (a app) do(command string, lines ...string) {
	a.t.Helper()
	fmt.Fprintln(a.commands, command)
	a.expect(lines...)
}

// settle waits until the server has the app's acknowledgements. The app gets
// each <r/> before the first reply, so its <a/> precedes the second request.
func (a app) settle() {
	a.t.Helper()
	a.do("enable", "enabled")
	a.do("enable", "enabled")
}
