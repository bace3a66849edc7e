package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/freeport"
)

// TestNodesDemo runs the demo with several servers. It uses a phone at one
// server, messages at others, a component at a third one, a session that moves,
// and a server that is killed.
func TestNodesDemo(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	self := buildServer(t)
	cmd := exec.Command(self, "-demo", "-nodes", "3")
	cmd.Env = append(os.Environ(), "NO_COLOR=1")
	start := time.Now()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	assert.Equal(t, 2, strings.Count(string(out), "the phone rings"), "%s", out)
	assert.Regexp(t, `server1 +is killed\n.*romeo +writes "Call me but love"\n.*the phone rings`,
		string(out))
	assert.NotContains(t, string(out), "level=", "the demo's output must not contain log lines")
	t.Logf("%v", time.Since(start))
}

// TestNodesDemoWithInspector adds the flags -inspect and -v. After the story,
// each server that is still alive must serve its pages.
func TestNodesDemoWithInspector(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	addr := freeport.Addr().String()
	var out output
	cmd := exec.Command(buildServer(t), "-demo", "-nodes", "3", "-v", "-inspect", addr)
	cmd.Stdout = &out
	cmd.Stderr = &out
	require.NoError(t, cmd.Start())
	defer func() {
		cmd.Process.Signal(os.Interrupt)
		assert.NoError(t, cmd.Wait())
	}()

	second := out.waitFor(t, `inspector +(\S+) +of server2`)
	third := out.waitFor(t, `inspector +(\S+) +of server3`)
	assert.Equal(t, "http://"+addr+"/", second)
	for _, inspector := range []string{second, third} {
		reply, err := http.Get(inspector + "account?jid=juliet@localhost")
		require.NoError(t, err)
		page, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		require.NoError(t, err)
		assert.Contains(t, string(page), "push.localhost")
	}
	assert.Regexp(t, `(?m)^server\d: .*level=DEBUG.*juliet@localhost`, out.String())
}

// buildServer builds the server once, without the race detector. With it,
// several processes would be too slow.
func buildServer(t *testing.T) string {
	self, err := built()
	require.NoError(t, err)
	return self
}

var built = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "server") // TestMain removes the folder
	if err != nil {
		return "", err
	}
	buildDir = dir
	self := filepath.Join(dir, "server")
	if out, err := exec.Command("go", "build", "-o", self, ".").CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return self, nil
})

var buildDir string

// TestSlixmppResumesOnOtherNode uses a real client. After it has lost its
// connection, it resumes its session at another server, and push must remain
// enabled.
func TestSlixmppResumesOnOtherNode(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	command := python("slixmpp", "python3-slixmpp", "slixmpp_life.py")(t)
	c := &demoCluster{program: buildServer(t)}
	t.Cleanup(c.stop)
	require.NoError(t, c.start(t.Context(), 3))
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	port := func(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }
	args := append(command[1:],
		port(first.clients), port(third.components), "demo", "demo", port(second.clients))
	runProgram(t, command[0], args...)
}
