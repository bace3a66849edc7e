package main

import (
	"fmt"
	"html"
	"io"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file checks that a replay claims nothing about the times before its
// first event and after its last.

// laterFile is one file of a rotated recording. The server was started two
// hours before the file begins. Juliet gets messages at 14:00 and 16:00.
var laterFile = func() string {
	ms := func(hour int) int64 { return time.Date(2026, 5, 1, hour, 0, 0, 0, time.UTC).UnixMilli() }
	const offline = `{"at":%d,"type":"offline","user":"juliet@example.com","stanza":` +
		`{"id":%q,"xml":"<message from='romeo@example.net'><body>x</body></message>"}}` + "\n"
	return fmt.Sprintf(`{"type":"config","host":"example.com","started":%d}
{"at":%d,"type":"push-enable","user":"juliet@example.com","service":"push.example.net","node":"n1"}
`, ms(12), ms(14)) + fmt.Sprintf(offline, ms(14), "m1") + fmt.Sprintf(offline, ms(16), "m2")
}()

const (
	wasQuiet = "No message, call or wake-up was seen"
	outside  = "These pages show nothing from before 14:00:00 UTC on 2026-05-01, " +
		"or after 16:00:00 UTC on 2026-05-01."
)

func TestWhyDeniesOnlyWhatItKnows(t *testing.T) {
	for at, want := range map[string]struct{ isQuiet, isOutside bool }{
		"11:00": {isOutside: true}, // before the server's start
		"13:00": {isOutside: true},
		"14:01": {},
		"15:00": {isQuiet: true},
		"17:00": {isOutside: true},
	} {
		status, out, _ := command(t, laterFile, "-why", "juliet 2026-05-01 "+at)
		assert.Zero(t, status, at)
		assert.True(t, strings.HasPrefix(out, "Notifications are on for 1 device."), out)
		assert.Equal(t, want.isQuiet, strings.Contains(out, wasQuiet), "%s: %s", at, out)
		assert.Equal(t, want.isOutside, strings.Contains(out, outside), "%s: %s", at, out)
	}
}

func TestWhyInTheFirstMinute(t *testing.T) {
	beginsLater := strings.ReplaceAll(laterFile, "1777644000000", "1777644030000") // 14:00:30
	_, out, _ := command(t, beginsLater, "-why", "juliet 14:00")
	assert.Contains(t, out, "14:00:30 UTC  message of juliet")
	assert.NotContains(t, out, "nothing from before")

	beginsQuietly := strings.ReplaceAll(beginsLater, `"offline","user":"juliet`, `"offline","user":"a`)
	_, out, _ = command(t, beginsQuietly, "-why", "juliet 14:00")
	assert.Contains(t, out, "nothing from before")
	assert.NotContains(t, out, wasQuiet)
}

// The message may have come a minute later, in the next file.
func TestWhyNearTheEnd(t *testing.T) {
	endsQuietly := strings.ReplaceAll(laterFile, `"offline","user":"juliet`, `"offline","user":"anna`)
	_, out, _ := command(t, endsQuietly, "-why", "juliet 16:00")
	assert.Contains(t, out, outside)
}

// A user with a phone, or a message, can be in another file.
func TestWhyFindsNothing(t *testing.T) {
	for _, what := range []string{"anna@example.com", "m0"} {
		status, _, stderr := command(t, laterFile, "-why", what)
		assert.Equal(t, 1, status)
		assert.Contains(t, stderr, outside)
		assert.NotContains(t, stderr, "no device")
	}
}

func TestWhySaysWhatTheTimeMeans(t *testing.T) {
	// A machine's own zone is called Local, whatever its rules are.
	defer func(zone *time.Location) { time.Local = zone }(time.Local)
	time.Local = time.FixedZone("Local", 2*60*60)
	for _, c := range []struct{ what, zone, means, finds string }{
		{"juliet 14:00", "UTC", "2026-05-01 14:00:00 UTC", "message of juliet"},
		{"juliet 17:00", "UTC", "2026-04-30 17:00:00 UTC", outside},
		{"juliet 16:00", "Local", "2026-05-01 16:00:00 Local", "16:00:00 Local  message"},
		{"romeo@example.net 14:00", "UTC", "2026-05-01 14:00:00 UTC", "message of juliet"},
		{"juliet 14:00 UTC", "Local", "2026-05-01 16:00:00 Local", "16:00:00 Local  message"},
		{" 23:00 juliet", "Asia/Tokyo", "2026-05-01 23:00:00 JST", "23:00:00 JST  message"},
		{"14:00", "UTC", "2026-05-01 14:00:00 UTC", "juliet@example.com"},
		{"anna 14:00", "UTC", "2026-05-01 14:00:00 UTC", ""},
	} {
		_, out, stderr := command(t, laterFile, "-zone", c.zone, "-why", c.what)
		assert.Contains(t, stderr, "the time means "+c.means, c.what)
		assert.Contains(t, out, c.finds, c.what)
	}
	_, _, stderr := command(t, laterFile, "-why", "juliet")
	assert.Empty(t, stderr)
}

// served returns a page of -serve, as HTML and as text.
func served(t *testing.T, trace, path string) (page, text string) {
	t.Helper()
	w, err := readAll(strings.NewReader(trace), options{}, io.Discard)
	require.NoError(t, err)
	r := httptest.NewRequest("GET", "http://localhost/"+path, nil)
	r.RemoteAddr = "127.0.0.1:1"
	reply := httptest.NewRecorder()
	w.pages.ServeHTTP(reply, r)
	page = reply.Body.String()
	return page, html.UnescapeString(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(page, ""))
}

func TestServedPagesBeginWithTheFile(t *testing.T) {
	const juliet = "account?jid=juliet@example.com"
	for path, wants := range map[string][]string{
		"":                              {"All is well since 14:00", "last 2 h", "numbers of the recording"},
		juliet:                          {"the last 2 h", "had no connection"},
		"service?name=push.example.net": {`Answers in the last 2 h"`, "last hour of the recording"},
		"devices":                       {"No device is disabled in this recording"},
		"waiting":                       {"Nobody is waiting in this recording"},
		"accounts?at=2026-05-01T13:00":  {outside},
		juliet + "&to=2026-05-01T17:00": {outside},
	} {
		page, text := served(t, laterFile, path)
		assert.NotContains(t, page, "data-live", path)
		assert.Contains(t, text, "recording from 14:00:00 UTC on 2026-05-01 to 16:00:00", path)
		for _, want := range wants {
			assert.Contains(t, page+text, want, path)
		}
	}
	_, text := served(t, laterFile, juliet+"&at=2026-05-01T17:00")
	assert.NotContains(t, text, "had no connection")
}

func TestLinkForTicketIsInside(t *testing.T) {
	page, _ := served(t, laterFile, "account?jid=juliet@example.com")
	link := regexp.MustCompile(`id="ticket" href="(.*?)"`).FindStringSubmatch(page)
	require.NotNil(t, link)
	_, text := served(t, laterFile, html.UnescapeString(link[1]))
	assert.NotContains(t, text, outside)
}

func TestEmptyRecordingHasNoSpan(t *testing.T) {
	for _, what := range []string{"12:00", "juliet"} {
		_, out, stderr := command(t, "", "-why", what)
		assert.NotRegexp(t, "0001-|0000-|was started", out+stderr, what)
	}
	page, text := served(t, "", "")
	assert.Contains(t, text, "a recording without events")
	assert.NotContains(t, text, "well since")
	assert.NotContains(t, page, "data-live")
}

// The server's clock was set back before a restart.
func TestSpanEnclosesAllEvents(t *testing.T) {
	at := time.Date(2026, 5, 1, 13, 0, 0, 0, time.UTC).UnixMilli()
	restarted := fmt.Sprintf(`{"type":"config","host":"example.com","started":%d}
{"at":%[1]d,"type":"ping","user":"anna@example.com"}
`, at)
	_, out, stderr := command(t, laterFile+restarted, "-why", "juliet 2026-05-01 14:00")
	assert.Contains(t, out, "14:00:00 UTC  message of juliet")
	assert.NotContains(t, out, "nothing from")
	assert.Contains(t, stderr, "from 2026-05-01 13:00:00 UTC to 2026-05-01 16:00:00 UTC")
}

// People type no seconds, so the time can be just before the server's start.
func TestWhyInFirstMinuteAsksForNoRecording(t *testing.T) {
	const stanza = `{"id":"m1","xml":"<message from='romeo@example.net'><body>x</body></message>"}`
	started := time.Date(2026, 5, 1, 14, 0, 30, 0, time.UTC).UnixMilli()
	file := fmt.Sprintf(`{"type":"config","host":"example.com","started":%d}
{"at":%[1]d,"type":"push-enable","user":"juliet@example.com","service":"p.example.net","node":"n1"}
{"at":%[1]d,"type":"offline","user":"juliet@example.com","stanza":%[2]s}
`, started, stanza)
	_, out, _ := command(t, file, "-why", "juliet 14:00 UTC")
	assert.Contains(t, out, "message of juliet")
	assert.NotContains(t, out, "pushreplay")
}
