package main

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// This file reads the column "enabled" of an import.

var (
	// number matches the digits before and after a decimal separator.
	number = regexp.MustCompile(`^(\d+)(?:[.,](\d+))?$`)
	// dateTime matches a date, a time of day, and a time zone. PostgreSQL
	// writes zones such as +01, and Go adds the name of the zone.
	dateTime = regexp.MustCompile("" +
		`^(\d+[-./]\d+[-./]\d+|\d+[- ][A-Z]+[- ]\d+|[A-Z]+ \d+, \d+)` +
		`(?:[T ]+(\d+:\d+(?::\d+(?:[.,]\d+)?)?(?: [AP]M)?))?` +
		` ?(?:Z|UTC|GMT|([-+]\d\d(?::?\d\d)?)(?: [A-Z]+)?)?$`)

	dateLayouts = []string{
		"2006-1-2", "2006/1/2", "2006.1.2", "2.1.2006", "1/2/2006", "2/1/2006",
		"2-Jan-2006", "2 Jan 2006", "2 January 2006", "Jan 2, 2006", "January 2, 2006",
	}
	clockLayouts = []string{"15:04:05", "15:04", "3:04:05 PM", "3:04 PM"}
	zoneLayouts  = []string{"-07:00", "-0700", "-07"}

	errNotTime = errors.New("enabled is not a time such as 1767225600 or 2026-01-01 00:00:00")
)

// parseEnabled returns the time of an enable, or the zero time if text is
// empty.
func parseEnabled(text string) (time.Time, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return time.Time{}, nil
	}
	t, err := parseTime(text)
	if err != nil {
		return time.Time{}, err
	}
	if t.Year() < 2000 {
		return time.Time{}, errors.New("enabled is before the year 2000")
	}
	if time.Until(t) > 24*time.Hour {
		return time.Time{}, errors.New("enabled is in the future")
	}
	return t.UTC(), nil
}

// parseTime reads a time as databases and spreadsheets write it. A time without
// a zone is in UTC.
func parseTime(text string) (time.Time, error) {
	if match := number.FindStringSubmatch(text); match != nil {
		return parseNumber(match[1], match[2])
	}
	match := dateTime.FindStringSubmatch(strings.ToUpper(text))
	if match == nil {
		return time.Time{}, errNotTime
	}
	date, err := parseAny(dateLayouts, match[1])
	if err != nil {
		return time.Time{}, err
	}
	clock, err := parseAny(clockLayouts, match[2])
	if err != nil {
		return time.Time{}, err
	}
	zone, err := parseAny(zoneLayouts, match[3])
	if err != nil {
		return time.Time{}, err
	}
	_, offset := zone.Zone()
	return time.Date(date.Year(), date.Month(), date.Day(), clock.Hour(), clock.Minute(),
		clock.Second(), clock.Nanosecond(), time.FixedZone("", offset)), nil
}

// parseNumber reads a time that is a number. Spreadsheets count days, and
// databases count seconds or smaller units. For the times of this century, the
// size of the number shows its unit.
func parseNumber(digits, fraction string) (time.Time, error) {
	n, err := strconv.ParseInt(digits, 10, 64)
	switch {
	case err != nil:
		return time.Time{}, errNotTime
	case n < 1e5:
		part, err := strconv.ParseFloat("0."+fraction, 64)
		midnight := time.Date(1899, 12, 30+int(n), 0, 0, 0, 0, time.UTC)
		return midnight.Add(time.Duration(part * float64(24*time.Hour))).Round(time.Second), err
	case n < 1e11:
		return time.Unix(n, 0), nil
	case n < 1e14:
		return time.UnixMilli(n), nil
	case n < 1e17:
		return time.UnixMicro(n), nil
	}
	return time.Unix(0, n), nil
}

// parseAny reads a part of a time that has one of the layouts, or is empty.
func parseAny(layouts []string, text string) (time.Time, error) {
	var result time.Time
	found := text == ""
	for _, layout := range layouts {
		t, err := time.Parse(layout, text)
		if err != nil {
			continue
		}
		if found && !t.Equal(result) {
			return time.Time{}, errors.New("enabled does not show whether the day or the month " +
				"comes first; format the column as 2026-01-31")
		}
		result = t
		found = true
	}
	if !found {
		return time.Time{}, errNotTime
	}
	return result, nil
}
