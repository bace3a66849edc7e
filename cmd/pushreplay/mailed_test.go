package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestWhySearch checks that -why accepts the same searches as the pages, and
// reports if there is no result.
func TestWhySearch(t *testing.T) {
	fs := files(t, recorded(t, false))
	why := func(what string, more ...string) (int, string, string) {
		return command(t, "", append(append(more, "-why", what), fs...)...)
	}
	for what, wants := range map[string][]string{
		"juliet@example.com 00:03":        {"message of juliet@example.com from romeo@example.net", "alert accepted: The push service accepted the notification for phone"},
		"xmpp:Juliet@EXAMPLE.com/balcony": {"No device has notifications switched on", "failed: The push service says that phone is gone"},
		"romeo@example.net":               {"message of juliet@example.com", "no device"}, // a sender: their newest message
		"push.example.net":                {"push.example.net", "cancel/item-not-found"},
		"c2s-1":                           {"fell asleep"},
		"n1":                              {"gone"},
		"00:03":                           {"juliet@example.com"},
	} {
		status, out, stderr := why(what)
		assert.Zero(t, status, "%s: %s", what, stderr)
		for _, want := range wants {
			assert.Contains(t, out, want, what)
		}
		assert.NotContains(t, out, "hush")
	}
	_, out, _ := why("juliet@example.com 02:03", "-zone", "Africa/Cairo")
	assert.Contains(t, out, "02:03:00 EET")
	status, _, stderr := why("julet@example.com")
	assert.Equal(t, 1, status)
	assert.Contains(t, stderr, "perhaps juliet@example.com")
	status, out, stderr = why("juliet@example.com 23:00") // of the previous day
	assert.Zero(t, status, stderr)
	assert.Contains(t, out, "These pages show nothing from before 00:00:00 UTC")
}

// TestIncompleteRecording checks that pushreplay reports missing lines, and
// does not claim that missing Decisions are equal.
func TestIncompleteRecording(t *testing.T) {
	fs := files(t, recorded(t, false))
	slices.Sort(fs)
	data, err := os.ReadFile(fs[0])
	require.NoError(t, err)
	lines := strings.SplitAfter(string(data), "\n")
	require.Greater(t, len(lines), 4)
	gap := filepath.Join(t.TempDir(), "gap.jsonl")
	require.NoError(t,
		os.WriteFile(gap, []byte(strings.Join(slices.Delete(lines, 1, 2), "")), 0o600))
	_, out, stderr := command(t, "", gap)
	assert.Contains(t, stderr, "1 line is missing in the middle of the recording")
	assert.NotContains(t, out, "Everything is decided and sent as it was recorded")
	_, _, stderr = command(t, "")
	assert.Contains(t, stderr, "there is nothing in it")
}
