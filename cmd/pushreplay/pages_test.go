package main

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestPages runs the pushreplay commands in the operators' pages without
// changes. TestServe checks served pages.
func TestPages(t *testing.T) {
	recording, err := os.ReadFile(files(t, recorded(t, false))[0])
	require.NoError(t, err)
	n := 0
	for _, page := range []string{"README.md", "../../docs/runbook.md"} {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`(?m)^ *pushreplay ([^#\n]*)`).FindAllStringSubmatch(
			string(text), -1) {
			var args []string
			for _, a := range regexp.MustCompile(`"[^"]*"|\S+`).FindAllString(m[1], -1) {
				args = append(args, strings.Trim(a, `"`))
			}
			n++
			if args[0] == "-serve" {
				continue
			}
			file := filepath.Join(t.TempDir(), args[len(args)-1])
			require.NoError(t, os.WriteFile(file, recording, 0o600))
			args[len(args)-1] = file
			status, out, stderr := command(t, "", args...)
			assert.Zero(t, status, "%s: %s%s", m[0], out, stderr)
		}
	}
	assert.GreaterOrEqual(t, n, 3)
}

// TestWhyByName checks that -why finds a user without the domain, as the
// inspector does.
func TestWhyByName(t *testing.T) {
	status, out, stderr := command(t, "", "-why", "alice",
		"../../trace/testdata/prosody-0.12.3.jsonl")
	assert.Zero(t, status, stderr)
	assert.Contains(t, out, "message of alice@localhost from")
}

// TestPagesEndWithTrace checks that the pages end at the last line of the
// trace, although the replay continues until all notifications are sent.
func TestPagesEndWithTrace(t *testing.T) {
	in, err := os.Open("../../trace/testdata/prosody-0.12.3.jsonl")
	require.NoError(t, err)
	defer in.Close()
	w, err := readAll(in, options{}, io.Discard)
	require.NoError(t, err)
	var p lookupPage
	p.get(w.pages, "")
	// Later, the notifications of one of these devices get no answer.
	assert.Regexp(t, "^Nobody is waiting, but 2 devices get errors", p.Summary)
}

// The pages refuse a link to all addresses, such as http://[::]:8080/.
func TestServeWithoutHost(t *testing.T) {
	want := []string{"127.0.0.1"}
	if l, err := net.Listen("tcp", "[::1]:0"); err == nil { // this machine has IPv6
		l.Close()
		want = append(want, "::1")
	}
	for _, address := range []string{":0", "0.0.0.0:0", "[::]:0"} {
		o := options{format: "text", serve: address}
		require.NoError(t, o.prepare())
		listeners, err := listen(o.serve)
		require.NoError(t, err)
		var got []string
		for _, l := range listeners {
			got = append(got, l.Addr().(*net.TCPAddr).IP.String())
			l.Close()
		}
		assert.Equal(t, want, got, address)
	}
}
