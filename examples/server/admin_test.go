package main

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// publicInspector is the inspector of a running server with a certificate.
type publicInspector struct {
	t                   *testing.T
	url, file, password string
	stop                func()
}

func startPublic(t *testing.T, args ...string) publicInspector {
	c := issue(t, nil, "localhost")
	told, stop := started(t, append(args, "-certificate", written(t, c.cert+c.key),
		"-user", "juliet:pw", "-inspect", "127.0.0.1:0")...)
	p := publicInspector{t: t, stop: stop}
	p.url, _, _ = strings.Cut(told["inspector"], " ")
	_, p.file, _ = strings.Cut(told["login"], " in ")
	text, err := os.ReadFile(p.file)
	require.NoError(t, err)
	p.password = strings.TrimSpace(string(text))
	require.NotEmpty(t, p.password)
	for _, line := range told {
		assert.NotContains(t, line, p.password, "the output usually ends up in a log")
	}
	return p
}

// request returns the reply to a request, without its body.
func (p publicInspector) request(method, path, name, password string) *http.Response {
	r, err := http.NewRequestWithContext(p.t.Context(), method, p.url+path, nil)
	require.NoError(p.t, err)
	if name != "" {
		r.SetBasicAuth(name, password)
	}
	reply, err := http.DefaultClient.Do(r)
	require.NoError(p.t, err)
	reply.Body.Close()
	return reply
}

func TestPublicInspectorNeedsLogin(t *testing.T) {
	p := startPublic(t, "-data", t.TempDir())
	defer p.stop()
	const page = "account?jid=juliet@localhost"
	for _, wrong := range []credentials{{}, {"admin", ""}, {"admin", "pw"}, {"juliet", "pw"}} {
		for _, method := range []string{"GET", "POST"} {
			reply := p.request(method, page, wrong.name, wrong.password)
			assert.Equal(t, http.StatusUnauthorized, reply.StatusCode, wrong)
			assert.Contains(t, reply.Header.Get("WWW-Authenticate"), "Basic")
		}
	}
	assert.Equal(t, http.StatusOK, p.request("GET", "", "admin", p.password).StatusCode)
	assert.Equal(t, http.StatusOK, p.request("GET", "metrics", "", "").StatusCode)

	info, err := os.Stat(p.file)
	require.NoError(t, err)
	if runtime.GOOS != "windows" {
		assert.Zero(t, info.Mode()&0o077, "only its owner can read it")
	}
}

// A browser or a script keeps its password. An empty file, as a full disk
// leaves it, must not mean an empty password.
func TestAdminPasswordOutlastsRestart(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "admin-password"), nil, 0o600))
	first := startPublic(t, "-data", dir)
	first.stop()
	next := startPublic(t, "-data", dir)
	defer next.stop()
	assert.Equal(t, http.StatusOK, next.request("GET", "", "admin", first.password).StatusCode)
}

func TestAdminPasswordWithoutDataFolder(t *testing.T) {
	p := startPublic(t)
	assert.Equal(t, http.StatusUnauthorized, p.request("GET", "", "", "").StatusCode)
	assert.Equal(t, http.StatusOK, p.request("GET", "", "admin", p.password).StatusCode)
	p.stop()
	assert.NoDirExists(t, filepath.Dir(p.file))
}

// The certificate that a server creates for its data folder is not the
// operator's.
func TestLocalInspectorNeedsNoLogin(t *testing.T) {
	told, stop := started(t, "-data", t.TempDir(), "-inspect", "127.0.0.1:0")
	defer stop()
	url, _, _ := strings.Cut(told["inspector"], " ")
	assertOpensWithoutLogin(t, url)
}

func assertOpensWithoutLogin(t *testing.T, url string) {
	t.Helper()
	reply, err := http.Get(url)
	require.NoError(t, err)
	reply.Body.Close()
	assert.Equal(t, http.StatusOK, reply.StatusCode)
}

func TestWhichServerIsPublic(t *testing.T) {
	for args, want := range map[string]bool{
		"":                           false,
		"-c2s :5222":                 true,
		"-certificate chain":         true,
		"-demo":                      false,
		"-demo -c2s :5222":           false,
		"-demo -certificate chain":   true,
		"-c2s [::1]:5222 -data data": false,
	} {
		o, err := parse(strings.Fields(args), io.Discard)
		require.NoError(t, err)
		clients, err := net.ResolveTCPAddr("tcp", o.c2s)
		require.NoError(t, err)
		assert.Equal(t, want, o.isPublic(clients), args)
	}
}
