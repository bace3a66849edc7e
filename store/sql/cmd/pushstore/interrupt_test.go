package main

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A stalledWriter interrupts the command, and blocks until the test ends.
type stalledWriter struct {
	t         *testing.T
	interrupt func()
}

func (w stalledWriter) Write([]byte) (int, error) {
	w.interrupt()
	<-w.t.Context().Done()
	return 0, io.ErrClosedPipe
}

// TestInterruptStalledRestore checks that a command which hangs still ends,
// removes its copy of the secrets, and keeps the file that undoes it.
func TestInterruptStalledRestore(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second")
	}
	addDevice(t, use(t, "push.db"), juliet, "n1", 0)
	must(t, "backup", "saved.db")
	temp := t.TempDir()
	t.Setenv("TMPDIR", temp)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()

	var stderr strings.Builder
	err := run(ctx, []string{"restore", "saved.db"}, stalledWriter{t, interrupt}, &stderr)
	require.ErrorIs(t, err, errAbandoned)
	left, err := os.ReadDir(temp)
	require.NoError(t, err)
	assert.Empty(t, left)
	_, undo, _ := strings.Cut(strings.TrimSpace(stderr.String()), "to undo this, restore ")
	assert.FileExists(t, undo)
}

func TestInterruptAfterSuccess(t *testing.T) {
	use(t, "push.db")
	c := &cli{stdout: io.Discard, stderr: io.Discard}
	require.NoError(t, c.run(t.Context(), []string{"backup", "saved.db"}))
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		closeSlowly := func() error {
			interrupt()
			<-t.Context().Done()
			return nil
		}
		assert.NoError(t, c.supervisor.run(ctx, closeSlowly))
	})
}

func TestInterruptCopy(t *testing.T) {
	use(t, "push.db")
	must(t, "backup", "saved.db")
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	assert.ErrorIs(t, new(cli).copyDatabase(ctx, "copy.db", "saved.db"), context.Canceled)
}

func TestInterruptWithinLine(t *testing.T) {
	cut := strings.NewReader(sample + "nurse@exa")
	file := io.MultiReader(cut, iotest.ErrReader(context.Canceled))
	_, err := makePlan(entries(file))
	assert.EqualError(t, err, "context canceled", "the line is not wrong")
}

// An interruptingWriter interrupts the command at its first output.
type interruptingWriter func()

func (interrupt interruptingWriter) Write(p []byte) (int, error) {
	interrupt()
	return len(p), nil
}

// TestInterruptSaysWhatHappened calls cli.run, so that a slow machine cannot
// make the supervisor abandon a command.
func TestInterruptSaysWhatHappened(t *testing.T) {
	use(t, "push.db")
	must(t, "backup", "saved.db")
	write(t, "push.csv", sample)
	ctx, interrupt := context.WithCancel(t.Context())
	c := &cli{stdout: interruptingWriter(interrupt), stderr: io.Discard}
	err := c.run(ctx, []string{"import", "-write", "push.csv"})
	assert.ErrorContains(t, err, "all of its work or none")
	assert.Empty(t, must(t, "list"))

	for args, want := range map[string]string{
		"list":             "interrupted; nothing was changed",
		"backup saved.db":  "interrupted; nothing was changed",
		"purge -disabled":  "only a part of its work",
		"restore saved.db": "only a part of its work",
		"reseal":           "only a part of its work",
	} {
		assert.ErrorContains(t, c.run(ctx, strings.Fields(args)), want, args)
	}
}

// A change that is complete despite an interrupt counts as a success.
func TestInterruptAfterChange(t *testing.T) {
	s := use(t, "push.db")
	for _, args := range [][]string{
		{"purge", "-account", juliet},
		{"delete", juliet, "push.example.net"},
	} {
		addDevice(t, s, juliet, "n1", 0)
		ctx, interrupt := context.WithCancel(t.Context())
		c := &cli{stdout: interruptingWriter(interrupt), stderr: io.Discard}
		assert.NoError(t, c.run(ctx, args))
		assert.Empty(t, must(t, "list"))
	}
}

func TestInterruptStalledAfterChange(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second")
	}
	s := use(t, "push.db")
	addDevice(t, s, juliet, "n1", 0)
	ctx, interrupt := context.WithCancel(t.Context())
	stdout := stalledWriter{t: t, interrupt: interrupt}
	err := run(ctx, []string{"delete", juliet, "push.example.net"}, stdout, io.Discard)
	require.ErrorIs(t, err, errAbandoned)
	assert.Empty(t, must(t, "list"))
}
