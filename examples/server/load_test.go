package main

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestLoadStream runs a short stream with delayed replies. A phone's next
// publish waits for the reply to its last one, which limits their number.
func TestLoadStream(t *testing.T) {
	testenv.Long(t)
	t.Setenv("SERVER_TEST_RUN", "1") // the measured server is this program
	const phones, server = 20, "ours, in memory"
	var out, errs strings.Builder
	began := time.Now()
	code := run(t.Context(), []string{
		"-load", "-load-only", server, "-load-clients", strconv.Itoa(phones),
		"-load-stream", "1s", "-load-trip", "500ms",
	}, &out, &errs)
	require.Zero(t, code, errs.String())
	most := phones * (1 + int(time.Since(began)/(500*time.Millisecond)))

	_, row, _ := strings.Cut(out.String(), server)
	columns := strings.Fields(row)
	require.Greater(t, len(columns), 2, out.String())
	assert.Equal(t, "stream", columns[0])
	assert.Equal(t, columns[1], columns[2], "each message has one publish")
	messages, err := strconv.Atoi(columns[1])
	require.NoError(t, err)
	assert.Greater(t, messages, phones)
	assert.LessOrEqual(t, messages, most)
}
