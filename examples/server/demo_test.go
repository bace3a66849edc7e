package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// demoOutput plays the story in virtual time, and returns what it prints.
func demoOutput(t *testing.T, brief bool) string {
	var out strings.Builder
	synctest.Test(t, func(t *testing.T) {
		timeline := newTimeline(&out)
		timeline.brief = brief
		assert.NoError(t, runScript(t.Context(), timeline, nil, pipes, 1))
		time.Sleep(time.Minute) // until the connections have ended
	})
	return out.String()
}

// TestDemoStory checks that the story is short and has no words of XMPP, that
// the README quotes it, and that the trace only adds to it.
func TestDemoStory(t *testing.T) {
	story, trace := demoOutput(t, true), demoOutput(t, false)
	lines := strings.Split(strings.TrimSuffix(story, "\n"), "\n")
	assert.LessOrEqual(t, len(lines), 50)
	last := len(lines) - 1
	for _, line := range lines {
		assert.LessOrEqual(t, len(line), 80, line)
		assert.NotRegexp(t, `(?i)stanza|session|publish|hibernat|regist|archive|XEP|@`, line)
	}
	assert.Regexp(t, `^Everything went as expected`, lines[last])

	traced := regexp.MustCompile(`(?m)^( +\d+\.\d\d  |second  ).*\n`)
	assert.Contains(t, traced.ReplaceAllString(trace, ""), strings.Join(lines[:last], "\n"))
	assert.Regexp(t, `PUBLISH +phone +to push\.localhost: urgent`, trace)

	readme, err := os.ReadFile("../../README.md")
	if os.IsNotExist(err) {
		t.Skip("the module is not in its repository")
	}
	require.NoError(t, err)
	text := strings.ReplaceAll(string(readme), "\r\n", "\n")
	quote := regexp.MustCompile("(?s)```\n(What happens .*?)```").FindStringSubmatch(text)
	require.NotNil(t, quote, "the README does not quote the demo")
	for part := range strings.SplitSeq(quote[1], "…\n") {
		assert.Contains(t, story, part)
	}
}
