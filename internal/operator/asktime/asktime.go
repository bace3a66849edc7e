// Package asktime finds the time in an operator's question, such as
// "juliet@example.com yesterday 14:02". The inspector's search field and
// pushreplay accept the same forms.
package asktime

import (
	"strings"
	"time"
)

// Split separates a time from the end or the beginning of a question. The time
// is in the zone of now unless the question names one, and it is zero if the
// question has none.
func Split(asked string, now time.Time) (what string, at time.Time) {
	what, at = splitTime(asked, now)
	if at.IsZero() {
		first, rest, _ := strings.Cut(asked, " ")
		what, at = splitTime(rest+" "+first, now)
	}
	if at.IsZero() {
		return asked, at
	}
	return what, at
}

// timeLayouts are the forms of times that Split accepts.
var timeLayouts = []string{
	time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04",
	"2006-01-02 15:04:05", "2006-01-02 15:04",
	"15:04:05", "15:04",
	"3:04 pm", "3:04pm", "3:04 PM", "3:04PM",
	"15:04:05Z07:00", "15:04Z07:00",
	"2006-01-02 15:04:05Z07:00", "2006-01-02 15:04Z07:00",
	"2 Jan 15:04:05", "2 Jan 15:04",
}

// splitTime separates a time from the end of a text. The time has one of the
// timeLayouts, and its date can also be written as "yesterday".
func splitTime(s string, now time.Time) (rest string, at time.Time) {
	fields := strings.Fields(s)
	if i := len(fields) - 2; i >= 0 && strings.EqualFold(fields[i], "yesterday") {
		fields[i] = now.AddDate(0, 0, -1).Format(time.DateOnly)
	}
	for i := max(len(fields)-3, 0); i < len(fields); i++ {
		if t, ok := parseTime(strings.Join(fields[i:], " "), now); ok {
			rest = strings.TrimRight(strings.Join(fields[:i], " "), ",;: ")
			return strings.TrimSuffix(rest, " at"), t
		}
	}
	return s, time.Time{}
}

// parseTime reads a time that has one of the timeLayouts, in which " UTC" can
// stand for the zone. If the text lacks the year or the whole date, it means
// the latest such time up to now.
func parseTime(text string, now time.Time) (t time.Time, ok bool) {
	text = strings.Replace(text, " UTC", "Z", 1)
	for _, layout := range timeLayouts {
		t, err := time.ParseInLocation(layout, text, now.Location())
		if err != nil {
			continue
		}
		if t.Year() != 0 {
			return t, true
		}
		year, month, day := now.In(t.Location()).Date()
		hasDate := strings.Contains(layout, "Jan")
		if hasDate {
			_, month, day = t.Date()
		}
		t = time.Date(year, month, day, t.Hour(), t.Minute(), t.Second(), 0, t.Location())
		switch {
		case !t.After(now):
			return t, true
		case hasDate:
			return t.AddDate(-1, 0, 0), true
		}
		return t.AddDate(0, 0, -1), true
	}
	return time.Time{}, false
}
