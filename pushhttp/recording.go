package pushhttp

import "time"

// This file limits the pages of the command pushreplay to the time that their
// recording covers. An operator may have passed only some of its files.

// recordedEngine is the Engine of pushreplay. Unlike Handler.isReplay, which
// guesses, this interface never matches a running server.
type recordedEngine interface {
	Recorded() (first, last time.Time)
}

// recording has the times of the first and the last event. Both are zero if
// there is no event. A nil *recording stands for a running server.
type recording struct{ first, last time.Time }

// lacks reports whether t is outside the recording. The link for a ticket ends
// a second after the last event, and counts as inside.
func (r *recording) lacks(t time.Time) bool {
	return r != nil && !t.IsZero() && (t.Before(r.first) || t.Sub(r.last) > time.Second)
}

// clamp returns t, or the time of the first event if that is later. A file can
// begin long after the start of its server.
func (r *recording) clamp(t time.Time) time.Time {
	if r != nil && t.Before(r.first) {
		return r.first
	}
	return t
}

// note returns the sentences with which each page begins.
func (r *recording) note() string {
	if r.last.IsZero() {
		return "This is a recording without events."
	}
	return "This is a recording from " + withDate(r.first) + " to " + withDate(r.last) +
		". These pages know only that time, and the users who had events in it. " +
		"“Now” means the end of the recording."
}

// unkept returns the answer to a question about a time that the recording
// lacks. It returns nil for an empty recording, of which note says enough.
func (r *recording) unkept() sentence {
	if r.last.IsZero() {
		return nil
	}
	return phrase("*These pages show nothing from before* " + withDate(r.first) +
		", *or after* " + withDate(r.last) + ". " +
		"For other times, give pushreplay more files of the recording.")
}

// withDate formats a time with its date, which the pages leave out for today.
func withDate(t time.Time) string { return t.UTC().Format("15:04:05 UTC on 2006-01-02") }
