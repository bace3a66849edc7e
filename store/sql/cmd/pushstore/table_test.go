package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const logLine = "2020-07-10 23:08:25,120 info\tThe account has logged in, and has 2 sessions\n"

// shortestTime returns the shortest time of several calls of f, so that a stall
// of the machine does not count.
func shortestTime(f func()) time.Duration {
	shortest := time.Hour
	for range 10 {
		began := time.Now()
		f()
		shortest = min(shortest, time.Since(began))
	}
	return shortest
}

// A log is refused in much less time than headerLine would need for it.
func TestLogIsRefusedQuickly(t *testing.T) {
	log := strings.Repeat(logLine, 200)
	matching := shortestTime(func() {
		for line := range strings.Lines(log) {
			headerLine.MatchString(line)
		}
	})
	refusing := shortestTime(func() {
		_, err := newTable(strings.NewReader(log)).readHeader()
		require.ErrorIs(t, err, errNoHeader)
	})
	require.LessOrEqual(t, refusing, matching/2)
}

// prosodyctl can print any number of warnings before the header.
func TestHeaderAfterLongLog(t *testing.T) {
	file := strings.Repeat(logLine, 20_000) + `service; "Account" ;node`
	header, err := newTable(strings.NewReader(file)).readHeader()
	require.NoError(t, err)
	require.Len(t, header, 3)
}
