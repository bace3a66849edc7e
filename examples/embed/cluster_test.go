package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// buildNode builds this program with the function startPush of docs/cluster.md.
func buildNode(t *testing.T) (binary string) {
	startPush := regexp.MustCompile(`(?s)func \(s \*server\) startPush\(.*?\n}\n`)
	page, err := os.ReadFile("../../docs/cluster.md")
	require.NoError(t, err)
	require.Regexp(t, startPush, string(page))
	imports := strings.NewReplacer(
		`sqlstore "github.com/xmpp-push/push/store/sql"`, `"github.com/xmpp-push/push/cluster/jetstream"`,
		`"github.com/xmpp-push/push/store/sql/sqlite"`,
		`"github.com/xmpp-push/push/cluster/jetstream/embedded"; "os"; "strings"`)

	dir := t.TempDir()
	binary = filepath.Join(dir, "node")
	build := exec.Command("go", "build", "-o", binary)
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		code, err := os.ReadFile(file)
		require.NoError(t, err)
		code = startPush.ReplaceAllLiteral(code, startPush.Find(page))
		file = filepath.Join(dir, file)
		require.NoError(t, os.WriteFile(file, []byte(imports.Replace(string(code))), 0o600))
		build.Args = append(build.Args, file)
	}
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return binary
}

// TestCluster runs three such nodes. A phone enables push on the first, and rings
// for a message on the second, also after the first has stopped.
func TestCluster(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	binary := buildNode(t)
	var routes []string
	for range 3 {
		routes = append(routes, freeport.Addr().String())
	}
	var logged double.Log
	var nodes []*exec.Cmd
	var ports []*net.TCPAddr
	for i, route := range routes {
		port := freeport.Addr()
		node := exec.Command(binary, "-dir", t.TempDir(), "-port", fmt.Sprint(port.Port))
		node.Env = []string{
			fmt.Sprint("NODE=n", i), "SECRET=secret", "CLUSTER=" + route,
			"ROUTES=" + strings.Join(routes, " "),
		}
		node.Stderr = &logged
		require.NoError(t, node.Start())
		t.Cleanup(func() {
			node.Process.Kill()
			node.Wait()
		})
		nodes = append(nodes, node)
		ports = append(ports, port)
	}
	defer func() { t.Log(logged.String()) }()
	await := func(text string, n int) {
		t.Helper()
		isLogged := func() bool { return strings.Count(logged.String(), text) >= n }
		require.Eventually(t, isLogged, 2*time.Minute, 20*time.Millisecond, text)
	}
	connect := func(node int, name string) *peer.Client {
		conn, err := net.DialTCP("tcp", nil, ports[node])
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		c, err := logIn(conn, name, "secret", fmt.Sprint("on-", node))
		require.NoError(t, err)
		return c
	}
	await("serving", len(nodes))

	phone := connect(0, "juliet")
	require.NoError(t, phone.EnablePush(t.Context(), "push.example.net", "token", ""))
	phone.Close()
	connect(1, "juliet").Close() // the nodes of the example share no accounts
	_, err := connect(1, "romeo").Chat(juliet, "Hi")
	require.NoError(t, err)
	await("ring:", 1)

	require.NoError(t, nodes[0].Process.Signal(os.Interrupt))
	require.NoError(t, nodes[0].Wait())
	_, err = connect(1, "nurse").Chat(juliet, "Hi")
	require.NoError(t, err)
	await("ring:", 2)
	assert.Equal(t, 2, strings.Count(logged.String(), "ring:"))
}
