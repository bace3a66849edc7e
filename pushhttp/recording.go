package pushhttp

import "time"

// This file limits the pages of the command pushreplay to the time that their
// recording covers. An operator may have passed only some of its files.

// recording has the times of the first and the last event. Both are zero if
// there is no event. A nil *recording stands for a running server.
type recording struct{ first, last time.Time }

// lacks reports whether t is before the first event or after the last. The
// minute of the first event counts as inside, because people type no seconds.
// So does the second after the last event, at which the link for a ticket ends.
func (r *recording) lacks(t time.Time) bool {
	hasTimes := r != nil && !r.last.IsZero() && !t.IsZero()
	return hasTimes && (t.Before(r.first.Truncate(time.Minute)) || t.Sub(r.last) > time.Second)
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
// lacks.
func (r *recording) unkept() sentence {
	return phrase("*These pages show nothing from before* " + withDate(r.first) + ", *or after* " +
		withDate(r.last) + ". For other times, give pushreplay more files of the recording.")
}

// withDate formats a time with its date, which the pages leave out for today.
func withDate(t time.Time) string { return t.UTC().Format("15:04:05 UTC on 2006-01-02") }
