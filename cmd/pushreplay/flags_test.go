package main

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestFlags tests values of each flag. Some are valid, and others are refused
// or have no effect. The output must explain that.
func TestFlags(t *testing.T) {
	values := map[string]struct {
		works            []string
		refused, ignored map[string]string
	}{
		"format":  {[]string{"text", "json"}, map[string]string{"xml": "text or json", "": "text or json"}, nil},
		"color":   {[]string{"auto", "always", "never"}, nil, map[string]string{"yes": "auto, always or never"}},
		"user":    {[]string{"", "Juliet@Example.com", "juliet@example.com/phone"}, map[string]string{"a b@c": "not a JID"}, nil},
		"device":  {[]string{"", "n1", "push.example.net", "push.example.net/n1"}, nil, nil},
		"trouble": {[]string{"true"}, map[string]string{"x": "invalid"}, nil},
		"summary": {[]string{"true"}, map[string]string{"x": "invalid"}, nil},
		"since":   {[]string{"1s", "0", "00:00", "1970-01-01T00:00:00Z"}, map[string]string{"yesterday": "neither a duration", "25:00": "neither"}, nil},
		"until":   {[]string{"1s", "-1s", "1000", "00:01"}, map[string]string{"": "neither a duration"}, nil},
		"zone":    {[]string{"Local", "Europe/Berlin"}, map[string]string{"Mars": "no such time zone"}, nil},
		"why":     {[]string{"", "m1", "juliet@example.com"}, map[string]string{"m9": "This server knows nothing about"}, nil},
		"serve":   {nil, map[string]string{"nonsense": "address", "127.0.0.1:99999": "port"}, nil}, // see TestServe
		"policy":  {[]string{"MinInterval=-1s", "max-resume=3d", "delay=off", "Expire=0", "expire_ms=0", "SkipPlain=T", "StandIn=a_ms=b", "Services=push.example.net:20s"}, map[string]string{"Expire=-1s": "Policy.Expire", "x": "NAME=VALUE", "MinInterval=30": "with a unit", "SkipPlain=perhaps": "yes or no", "Grase=1m": "nearest is Grace", "Grace=t": `not "t"`}, nil},
	}
	_, _, usage := command(t, "", "-h")
	for _, m := range regexp.MustCompile(`(?m)^  -(\S+)`).FindAllStringSubmatch(usage, -1) {
		assert.Contains(t, values, m[1])
	}
	for name, v := range values {
		for _, value := range v.works {
			status, out, stderr := command(t, story, "-"+name+"="+value)
			assert.Zero(t, status, "-%s=%s", name, value)
			assert.Empty(t, stderr, "-%s=%s", name, value)
			assert.NotEmpty(t, out, "-%s=%s", name, value)
		}
		for value, want := range v.refused {
			status, _, stderr := command(t, story, "-"+name+"="+value)
			assert.NotZero(t, status, "-%s=%s", name, value)
			assert.Contains(t, stderr, want)
		}
		for value, want := range v.ignored {
			status, _, stderr := command(t, story, "-"+name+"="+value)
			assert.Zero(t, status, "-%s=%s", name, value)
			assert.Contains(t, stderr, want)
		}
	}
	_, out, _ := command(t, story, "-user", "Juliet@Example.com/phone")
	assert.Contains(t, out, "#3 ack-delayed juliet@example.com")
}

// TestFlagsWithoutEffect tests combinations of flags in which one has no
// effect. pushreplay must ignore that flag as before, and report it.
func TestFlagsWithoutEffect(t *testing.T) {
	for _, c := range []struct {
		args   []string
		says   string
		status int
	}{
		{[]string{"-format", "json", "-summary"}, "-summary has no effect with -format json", 0},
		{[]string{"-why", "m1", "-since", "1s"}, "-since has no effect with -why", 0},
		{[]string{"-policy", "SkipPlain=true", "-trouble"}, "-trouble has no effect with -policy", 0},
		{[]string{"recording.jsonl", "-summary"}, "no such file", 2},
		{[]string{"--", "-summary"}, "write flags before the names of files", 2},
		{[]string{"-since", "10s", "-until", "5s"}, "-until is not after -since", 0},
		{[]string{"-why", "m1", "-user", "romeo@example.com"}, "nothing is known of m1 romeo@example.com", 1},
		{[]string{"-why", "m1", "-user", "juliet@example.com", "-policy", "SkipPlain=true", "-zone", "Local"}, "", 0},
	} {
		status, _, stderr := command(t, story, c.args...)
		assert.Equal(t, c.status, status, c.args)
		if c.says == "" {
			assert.Empty(t, stderr, c.args)
		}
		assert.Contains(t, stderr, c.says, c.args)
	}
}

// TestControlCharacters checks that the ID in a read marker, which a client
// chooses, cannot control the terminal.
func TestControlCharacters(t *testing.T) {
	_, out, _ := command(t, `{"at":1,"type":"displayed","user":"a@example.com","chat":"b@example.com","up_to":"\u001b[2J"}`)
	assert.Contains(t, out, "up to \uFFFD[2J")
}
