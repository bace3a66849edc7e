package main

import (
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

func TestDescribeEvent(t *testing.T) {
	s := push.SessionID{Account: "a@b", ID: "s"}
	k := push.Key{Service: "p", Node: "n"}
	st := push.Stanza{ID: "m", Kind: push.KindMessage}
	held := push.Stanza{ID: "m", Kind: push.KindMessage, Held: true, From: "c@d"}
	const next = "\n                 plain message m"
	for _, c := range []struct {
		event push.Event
		want  string
	}{
		{push.SessionClose{Session: push.SessionID{ID: "s"}}, "unknown account session s"},
		{push.SessionOpen{Session: s}, "a@b session s"},
		{push.SessionOpen{Session: s, Client: "c"}, "a@b session s client c"},
		{push.SessionRestored{Session: s, Hibernated: true}, "a@b session s hibernated"},
		{push.SessionRestored{Session: s, Bound: k, IsBound: true}, "a@b session s p/n"},
		{push.SessionPresence{Session: s}, "a@b session s here"},
		{push.SessionPresence{Session: s, Away: true}, "a@b session s away"},
		{push.AffiliationNone{Account: "a@b", Service: "p"}, "a@b p"},
		{push.Acknowledged{Session: s, IDs: []string{"1", "2"}}, "a@b session s 2 stanzas"},
		{push.Offline{Account: "a@b", Stanza: held}, "a@b plain message held back from c@d m"},
		{push.RoomMessage{Account: "a@b", Stanza: st}, "a@b 0 joined plain message m"},
		{push.HibernationStart{Session: s}, "a@b session s empty queue"},
		{
			push.AckDelayed{Session: s, Stanzas: []push.Stanza{st, st, st, st, st}},
			"a@b session s" + strings.Repeat(next, 3) + "\n                 and 2 more",
		},
	} {
		assert.Equal(t, c.want, new(textView).describeEvent(c.event))
	}
}

func TestDescribeLine(t *testing.T) {
	for _, c := range []struct {
		line trace.Line
		want string
	}{
		{trace.Line{Kind: "decision"}, "notify p/n: why  rule r"},
		{trace.Line{Kind: "decision", Match: 1}, "notify p/n: why  rule r, match 1"},
		{trace.Line{Kind: "publish", Try: 2}, "a@b p/n: plain, 1 stanza, try 2  for no event"},
		{trace.Line{Kind: "registration", Change: "added"}, "added a@b p/n: why"},
		{trace.Line{Kind: "registration", Session: "s"}, "a@b p/n session s: why"},
		{
			trace.Line{Kind: "drop", Events: []uint64{1, 2, 3, 4, 5, 6, 7}},
			"dropped a@b p/n: 1 stanza, why  of #1 #2 #3 #4 #5 and 2 more",
		},
		{trace.Line{Kind: "difference", Type: "ping", Event: 3}, "≠  #3 p/n ping differs .*: why"},
		{trace.Line{Kind: "difference", Type: "reply"}, "≠  p/n reply differs .*: why"},
		{trace.Line{Kind: "resume-timeout", Seconds: new(int64(60))}, "for 1m0s: why"},
		{trace.Line{Kind: "resume-timeout", Seconds: new(int64(0))}, "normal time: why"},
	} {
		l := &c.line
		l.User, l.Service, l.Node, l.Notify = "a@b", "p", new("n"), new(true)
		l.Text, l.Rule, l.Class, l.Count = "why", "r", "plain", new(1)
		assert.Regexp(t, c.want+"$", new(textView).describeLine(l))
	}
}

// The date is printed before the first event of each day.
func TestTextHasDates(t *testing.T) {
	_, out, _ := command(t, `{"at":1777672680000,"type":"ping","user":"a@b"}
{"at":1777672740000,"type":"ping","user":"a@b"}
{"at":1777672860000,"type":"ping","user":"a@b"}
`, "-zone", "Europe/Berlin")
	want := []string{"2026-05-01 CEST", "23:58:00", "23:59:00", "2026-05-02 CEST", "00:01:00"}
	assert.Equal(t, want, regexp.MustCompile(`\S+ CEST|\d+:\d+:\d+`).FindAllString(out, -1))
}

// A result has a time only if it is later than the line above.
func TestTextHasTimes(t *testing.T) {
	_, out, _ := command(t, `{"type":"config","policy":{"min_interval_ms":60000}}
{"at":-1500,"type":"push-enable","user":"a@b","service":"p"}
{"at":0,"type":"ping","user":"a@b"}
{"at":1000,"type":"ping","user":"a@b"}
`)
	want := []string{"-0:00:01.500", "0:00:00.000", "0:00:01.000", "0:01:00.000"}
	assert.Equal(t, want, regexp.MustCompile(`\S+:\d+\.\d+`).FindAllString(out, -1))
}

// The first try fails, and the device disables push during the second.
func TestSummaryCounts(t *testing.T) {
	_, out, _ := command(t, `{"type":"config","replies":"trace","policy":{"retry_min_ms":1000}}
{"at":0,"type":"push-enable","user":"a@b","service":"p"}
{"at":0,"type":"ping","user":"a@b"}
{"at":0,"type":"ping","user":"c@d"}
{"at":1,"type":"publish-error","user":"a@b","service":"p","error_type":"wait","condition":"busy"}
{"at":5000,"type":"push-disable","user":"a@b","service":"p"}
`, "-summary")
	assert.Contains(t, out, "4 events on 2 accounts in 5s")
	assert.Contains(t, out, "1 publish: 0 urgent, 0 important, 1 plain; sent again 1 time")
	assert.Regexp(t, `✓ .*\n +1  wake-up requested\n`, out)
	assert.Regexp(t, `✗ .*\n +1  no registration\n`, out)
	assert.Regexp(t, `⌫ .*\n +1  disabled by the client\n`, out)
	assert.Regexp(t, `← .*\n +1  transient \(busy\)\n +1  transient \(no answer\)\n`, out)
}

func TestEnvironmentSwitchesColorOff(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no /dev/zero")
	}
	terminal, err := os.Open("/dev/zero") // passes for one, as a character device
	require.NoError(t, err)
	defer terminal.Close()
	for _, c := range []struct {
		noColor, term string
		want          bool
	}{
		{"", "xterm", true},
		{"1", "xterm", false},
		{"", "dumb", false},
	} {
		t.Setenv("NO_COLOR", c.noColor)
		t.Setenv("TERM", c.term)
		assert.Equal(t, c.want, wantColor("auto", terminal), c)
	}
}
