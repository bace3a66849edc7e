package pushhttp

import "time"

// This file limits the pages of the command pushreplay to the time that their
// recording covers. An operator may have passed only some of its files.

// recording has the times of the first and the last event. Both are zero if
// there is no event. A nil *recording stands for a running server.
type recording struct{ First, Last time.Time }

// lacks reports whether t is before the first event or after the last. The
// minute of the first event counts as inside, because people type no seconds.
// So does the second after the last event, at which the link for a ticket ends.
func (r *recording) lacks(t time.Time) bool {
	hasTimes := r != nil && !r.Last.IsZero() && !t.IsZero()
	return hasTimes && (t.Before(r.First.Truncate(time.Minute)) || t.Sub(r.Last) > time.Second)
}

// clamp returns t, or the time of the first event if that is later. A file can
// begin long after the start of its server.
func (r *recording) clamp(t time.Time) time.Time {
	if r != nil && t.Before(r.First) {
		return r.First
	}
	return t
}

// unkept returns the answer to a question about a time that the recording
// lacks.
func (r *recording) unkept() sentence {
	return phrase("*These pages show nothing from before* " + withDate(r.First) + ", *or after* " +
		withDate(r.Last) + ". For other times, give pushreplay more files of the recording.")
}

// withDate formats a time with its date, which the pages leave out for today.
func withDate(t time.Time) string { return t.UTC().Format("15:04:05 UTC on 2006-01-02") }
