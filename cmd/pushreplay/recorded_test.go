package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// This file checks that -why tells what the server has recorded, even if the
// replay lacks some state or decides otherwise.

// A recordedLine is a line about Juliet, at a time after 14:00 UTC.
type recordedLine struct {
	at     time.Duration
	fields string
}

// julietsRecording returns a recording with the given lines.
func julietsRecording(lines ...recordedLine) string {
	start := time.Date(2026, 5, 1, 14, 0, 0, 0, time.UTC)
	text := fmt.Sprintf(`{"type":"config","host":"example.com","replies":"recorded",`+
		`"started":%d,"prunes":true,"policy":{}}`+"\n", start.UnixMilli())
	for _, l := range lines {
		const format = `{"at":%d,"user":"juliet@example.com",%s}` + "\n"
		text += fmt.Sprintf(format, start.Add(l.at).UnixMilli(), l.fields)
	}
	return text
}

// These are parts of a recordedLine.
const (
	phoneKey    = `"service":"push.example.net","node":"n"`
	hasPhone    = `"type":"account","registrations":[{` + phoneKey + `,"client":"/phone","enabled":1}]`
	phoneOnline = `"session":"s1","resource":"phone",` + phoneKey
	wasAccepted = `"type":"publish-result",` + phoneKey + `,"outcome":"accepted"`
)

// messageEvent returns the fields of an event whose message has the ID "m" and
// the event's number.
func messageEvent(typ string, number int, verdict string) string {
	const format = `"type":%q,"number":%d,"stanza":{"id":"m%[2]d","archived":true,"xml":` +
		`"<message from='romeo@example.net/a' to='juliet@example.com' type='chat'>` +
		`<body>x</body></message>"},"decided":[{%[3]s}]`
	return fmt.Sprintf(format, typ, number, verdict)
}

func skipping(rule, reason string) string {
	return fmt.Sprintf(phoneKey+`,"class":"important","rule":%q,"reason":%q`, rule, reason)
}

func notifying(rule, reason string, number int) string {
	return skipping(rule, reason) + fmt.Sprintf(`,"notify":true,"stanzas":["m%d"],"count":1`, number)
}

// archivedAlone returns the fields of a message for a phone without a session.
func archivedAlone(number int) string {
	return messageEvent("archive-added", number, notifying("archived", "no-session", number))
}

func published(number, try int) string {
	const format = `"type":"publish",` + phoneKey + `,"class":"important","count":1,` +
		`"events":[%d],"try":%d`
	return fmt.Sprintf(format, number, try)
}

// Another version has notified a connected phone, which this one would not do.
func TestWhyShowsRecordedAlert(t *testing.T) {
	recording := julietsRecording(
		recordedLine{0, hasPhone + `,"sessions":[{` + phoneOnline + `}]`},
		recordedLine{time.Second, `"type":"push-enable","session":"s1",` + phoneKey + `,"decided":[]`},
		recordedLine{3 * time.Second, archivedAlone(1)},
		recordedLine{3 * time.Second, published(1, 1)},
		recordedLine{4 * time.Second, wasAccepted})
	_, out, stderr := command(t, recording, "-why", "m1")
	assert.Contains(t, out, "alert accepted")
	assert.Contains(t, stderr, "different decision")
	status, _, _ := command(t, recording, "-trouble")
	assert.Equal(t, 1, status, "the difference must still be reported")
	_, out, _ = command(t, recording, "-policy", "MinInterval=30s", "-why", "m1")
	assert.Contains(t, out, "on its connection", "another policy is replayed")
}

// The recording lacks the phone's session.
func TestWhyShowsRecordedSilence(t *testing.T) {
	recording := julietsRecording(
		recordedLine{0, hasPhone},
		recordedLine{time.Second, messageEvent("archive-added", 1, skipping("archived", "session-active"))})
	_, out, _ := command(t, recording, "-why", "m1")
	assert.Contains(t, out, "on its connection")
	_, out, _ = command(t, recording, "-why", "juliet")
	assert.NotContains(t, out, "waiting")
}

func TestWhyShowsFailureOfStore(t *testing.T) {
	recording := julietsRecording(
		recordedLine{time.Second, messageEvent("archive-added", 1, `"reason":"store-failed"`)})
	_, out, _ := command(t, recording, "-why", "m1")
	assert.Contains(t, out, "could not be decided")
	status, _, _ := command(t, recording, "-trouble")
	assert.Zero(t, status)
}

func TestWhySurvivesDamagedVerdict(t *testing.T) {
	for _, verdict := range []string{
		notifying("archived", "session-active", 1),
		notifying("archived", "reason-of-later-version", 1),
		skipping("archived", "too-old"),
		skipping("archived", "no-session"),
		`"notify":true,"reason":"no-session"`,
	} {
		recording := julietsRecording(
			recordedLine{0, hasPhone},
			recordedLine{time.Second, messageEvent("archive-added", 1, verdict)})
		status, out, stderr := command(t, recording, "-why", "m1")
		assert.Zero(t, status, "%s: %s", verdict, stderr)
		assert.Contains(t, out, "message of juliet", verdict)
	}
}

func TestWhyGivesCauseOfDelay(t *testing.T) {
	recording := julietsRecording(
		recordedLine{0, hasPhone},
		recordedLine{time.Second, archivedAlone(1)},
		recordedLine{time.Second, published(1, 1)},
		recordedLine{9 * time.Second, `"type":"publish-error",` + phoneKey +
			`,"error_type":"cancel","condition":"remote-server-not-found","outcome":"transient"`},
		recordedLine{14 * time.Second, published(1, 2)},
		recordedLine{15 * time.Second, wasAccepted})
	for _, question := range []string{"juliet 14:00", "m1"} {
		_, out, _ := command(t, recording, "-why", question)
		assert.Contains(t, out, "remote-server-not-found", question)
	}
}

// A node decides the second message while the first publish waits for the log.
func TestBurstAtNodeIsNoDifference(t *testing.T) {
	recording := julietsRecording(
		recordedLine{0, hasPhone},
		recordedLine{1000 * time.Millisecond, archivedAlone(1)},
		recordedLine{1002 * time.Millisecond, archivedAlone(2)},
		recordedLine{1005 * time.Millisecond, published(1, 1)},
		recordedLine{1100 * time.Millisecond, wasAccepted},
		recordedLine{2005 * time.Millisecond, published(2, 1)},
		recordedLine{2100 * time.Millisecond, wasAccepted})
	status, out, _ := command(t, recording, "-trouble")
	assert.Zero(t, status, out)
	_, out, _ = command(t, recording, "-why", "m2")
	assert.Contains(t, out, "14:00:02")
}

// Another version has left a message out that had waited for seconds.
func TestOmittedMessageIsDifference(t *testing.T) {
	recording := julietsRecording(
		recordedLine{0, hasPhone},
		recordedLine{time.Second, archivedAlone(1)},
		recordedLine{2 * time.Second, archivedAlone(2)},
		recordedLine{9 * time.Second, published(1, 1)},
		recordedLine{10 * time.Second, wasAccepted})
	status, out, _ := command(t, recording, "-trouble")
	assert.Equal(t, 1, status, out)
}

// A publish is taken for an earlier one only if it lacks the latest events.
func TestPromptPublishOfOtherClassIsDifference(t *testing.T) {
	const publish = `"type":"publish",` + phoneKey + `,"class":"plain","count":1,"events":`
	for _, events := range []string{"[]", "[1]", "[1,2]"} {
		recording := julietsRecording(
			recordedLine{0, hasPhone},
			recordedLine{time.Second, archivedAlone(1)},
			recordedLine{time.Second, publish + events})
		status, _, _ := command(t, recording, "-trouble")
		assert.Equal(t, 1, status, events)
	}
}

// The sender's copy of a local message has the same ID as the recipient's.
func TestWhyFindsMessageOfSender(t *testing.T) {
	const line = `{"at":1000,"type":"archive-added","user":"%s@example.com","stanza":{"id":%[1]q,` +
		`"xml":"<message from='nurse@example.com/a' to='juliet@example.com' type='chat' id='abc'>` +
		`<body>x</body></message>"}}` + "\n"
	recording := julietsRecording() + fmt.Sprintf(line, "juliet") + fmt.Sprintf(line, "nurse")
	for _, user := range []string{"juliet@example.com", "nurse@example.com"} {
		status, out, stderr := command(t, recording, "-why", "abc", "-user", user)
		assert.Zero(t, status, stderr)
		assert.Contains(t, out, "message of juliet", user)
	}
}

// If each archive counts by itself, two messages can have the same archive ID.
func TestWhyKeepsUserWithSharedArchiveID(t *testing.T) {
	const line = `{"at":1000,"type":"archive-added","user":"%s@example.com","stanza":{"id":"5",` +
		`"xml":"<message from='%s@example.com/a' to='%[1]s@example.com' type='chat' id='by-%[2]s'>` +
		`<body>x</body></message>"}}` + "\n"
	recording := julietsRecording() +
		fmt.Sprintf(line, "juliet", "nurse") + fmt.Sprintf(line, "nurse", "romeo")
	_, out, _ := command(t, recording, "-why", "by-romeo", "-user", "nurse@example.com")
	assert.Contains(t, out, "message of nurse")
}

// A sleeping phone is notified of m2. Then its session ends, and the server
// reports m1 again, which is older than the recording.
func TestRepeatOfOlderMessageIsNoDifference(t *testing.T) {
	queued := messageEvent("stanza-queued", 2, notifying("queued", "queued", 2))
	repeated := messageEvent("offline", 1, skipping("once", "already-notified"))
	recording := julietsRecording(
		recordedLine{0, hasPhone + `,"sessions":[{` + phoneOnline + `,"hibernated":true}]`},
		recordedLine{time.Second, `"session":"s1",` + queued},
		recordedLine{time.Second, published(2, 1)},
		recordedLine{2 * time.Second, wasAccepted},
		recordedLine{time.Minute, `"type":"session-close","session":"s1","decided":[]`},
		recordedLine{time.Minute, repeated})
	status, out, stderr := command(t, recording, "-trouble")
	assert.Zero(t, status, out)
	assert.Contains(t, stderr, "only the waits")
	_, _, stderr = command(t, recording, "-policy", "MinInterval=30s", "-why", "m1")
	assert.Contains(t, stderr, "what is shown for such an account can be wrong")
}

// The replay has seen m1 itself, so it must agree whether that has notified.
func TestRepeatOfRecordedMessageIsCompared(t *testing.T) {
	left := messageEvent("archive-added", 1, skipping("archived", "session-active"))
	repeated := messageEvent("offline", 1, skipping("once", "already-notified"))
	recording := julietsRecording(
		recordedLine{0, hasPhone + `,"sessions":[{` + phoneOnline + `}]`},
		recordedLine{time.Second, left},
		recordedLine{2 * time.Second, `"type":"session-close","session":"s1","decided":[]`},
		recordedLine{3 * time.Second, archivedAlone(2)},
		recordedLine{3 * time.Second, published(2, 1)},
		recordedLine{4 * time.Second, wasAccepted},
		recordedLine{time.Minute, repeated})
	status, out, _ := command(t, recording, "-trouble")
	assert.Equal(t, 1, status, out)
}
