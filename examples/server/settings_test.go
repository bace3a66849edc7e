package main

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/peer"
)

// This file tests the flag -policy-file.

var settingsFiles = map[string]push.Policy{
	"":                                     {},
	"\ufeffgrace=3m\r\nmax-errors=7\r\n":   {Grace: 3 * time.Minute, MaxErrors: 7},
	"# caf\xe9\rgrace=1m\r\rgrace=3m":      {Grace: 3 * time.Minute},
	"\tstand-in\t= It's new  # or old\n":   {StandIn: "It's new"},
	"stand-in=News\u00a0# from a page":     {StandIn: "News"},
	"stand-in=News \u200b# from a page":    {StandIn: "News"},
	`stand-in = "New in #go" # a "room"`:   {StandIn: "New in #go"},
	"stand-in='a=b'":                       {StandIn: "a=b"},
	"contact=https://example.com/#contact": {Contact: "https://example.com/#contact"},
}

func TestSettingsFile(t *testing.T) {
	for text, want := range settingsFiles {
		got, err := parseSettings([]byte(text), push.Policy{})
		require.NoError(t, err, text)
		assert.Equal(t, maps.Collect(want.Settings()), maps.Collect(got.Settings()), text)
	}
	for text, want := range map[string]string{
		"# mine\r\n\r\ngrace=3": "line 3: push: Policy.Grace must be a duration",
		"grace 3m":              "NAME=VALUE",
		`stand-in="New`:         `no " closes them`,
		`stand-in="New" text`:   `"text" follows them`,
		`stand-in="New"; # x`:   `";" follows them`,
		"stand-in=caf\xe9":      "save the file as UTF-8",
		"wake-before=9d":        "not shorter",
	} {
		_, err := parseSettings([]byte(text), push.Policy{})
		assert.ErrorContains(t, err, want, text)
	}
}

// A list that replaces an earlier one is valid, but gets a warning.
func TestRepeatedList(t *testing.T) {
	const warning = " replaces the earlier list; to keep both, write one list with commas\n"
	for settings, want := range map[string]string{
		"AllowedServices=a.example allowed.services=b.example": "AllowedServices" + warning,
		"Services=a.example:loud services=b.example:loud":      "Services" + warning,
		"Services.a.example.Loud=yes Services=b.example:loud":  "Services" + warning,
		"Services=a.example:loud Services.b.example.Loud=yes":  "",
		"Services=a.example:loud AllowedServices=b.example":    "",
		"Grace=1m Grace=2m": "",
	} {
		first, second, _ := strings.Cut(settings, " ")
		file := filepath.Join(t.TempDir(), "push.conf")
		require.NoError(t, os.WriteFile(file, []byte(first+"\n#"+first+"\n\t"+second), 0o600))
		for prefix, args := range map[string][]string{
			"server: -policy: ":                           {"-policy", first, "-policy", second},
			"server: -policy-file " + file + ": line 3: ": {"-policy-file", file, "-policy", first},
		} {
			var stderr strings.Builder
			_, err := parse(args, &stderr)
			require.NoError(t, err, args)
			assert.Equal(t, want, strings.TrimPrefix(stderr.String(), prefix), args)
		}
	}
}

// FuzzSettingsFile checks that no file changes the policy of the flags, from
// which the next reload begins.
func FuzzSettingsFile(f *testing.F) {
	for text := range settingsFiles {
		f.Add([]byte(text))
	}
	f.Add([]byte("services.a.example.interval=5s"))
	f.Fuzz(func(t *testing.T, text []byte) {
		var flags push.Policy
		require.NoError(t, flags.Set("services=a.example:20s"))
		before := maps.Collect(flags.Settings())
		_, _ = parseSettings(text, flags)
		assert.Equal(t, before, maps.Collect(flags.Settings()))
	})
}

// startWithSettings starts a server whose file has the given text. The function
// reload replaces that text, sends SIGHUP, and waits for a pattern in the log.
func startWithSettings(
	t *testing.T, text string, args ...string,
) (p *process, reload func(text, pattern string)) {
	dir := t.TempDir()
	file := filepath.Join(dir, "push.conf")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	var log output
	cmd := exec.Command(os.Args[0])
	cmd.Stderr = &log
	p = startCommand(t, cmd, dir, append(args, "-policy-file", file)...)
	return p, func(text, pattern string) {
		t.Helper()
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		require.NoError(t, cmd.Process.Signal(syscall.SIGHUP))
		log.waitFor(t, "("+pattern+")")
	}
}

func TestHangup(t *testing.T) {
	t.Parallel()
	p, reload := startWithSettings(t, "max-errors=7\ninclude-body=yes",
		"-policy", "max-errors=5", "-user", "juliet:pw")
	defer p.end(syscall.SIGTERM)
	phone, err := peer.Connect(p.dial(), peer.Login{
		Domain: "localhost", User: "juliet", Password: "pw", Resource: "phone", Resumable: true,
	})
	require.NoError(t, err)
	defer phone.Close()

	reload("max-errors=9\ngrace=3", `old settings stay.*push.conf.*line 2.*with a unit`)
	reload("max-errors=9\nmax-resume=1d", `old settings stay.*MaxResume needs a restart`)
	// The wrong files have changed nothing. Without its line, a setting returns
	// to its default, or to the value of its flag.
	reload("max-errors=7", `settings changed.*" IncludeBody=no\n`)
	reload("", `settings changed.*" MaxErrors=5\s`)
	reload("services=a.example:5s\nservices=b.example:5s", `line 2: Services replaces`)
	assert.NoError(t, phone.Settle(t.Context()), "the client must stay connected")
}

func TestHangupInCluster(t *testing.T) {
	t.Parallel()
	p, reload := startWithSettings(t, "", "-node", "a")
	defer p.end(syscall.SIGTERM)
	reload("grace=3m", `old settings stay.*cluster needs a restart`)
}
