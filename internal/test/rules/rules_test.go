// Package rules tests the business rules with scenarios and random stories. It
// is a small package of its own, so that it builds quickly after a rule has
// changed.
package rules

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

var update = flag.Bool(
	"update", false, "write what the scenarios of testdata/rules give into them, and into examples/vectors/vectors.jsonl; read the diff before you commit it")

var newYear = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// TestRules runs the scenarios of testdata/rules. Each line is an action at a
// time. The indented lines below it are its results.
//
//	# Comment.
//	policy Delay=2s                 Calls Policy.Set for each word.
//	stanza omemo1 <message …        Defines a stanza.
//	stored n1 errors=2              Adds a registration before the start.
//	show replies                    Also prints successful replies, and
//	                                calls of the store.
//	0s   open s1 client=c           An event at a time.
//	0s   enable s1 n1 secret=x
//	10s  hibernate s1 msg1 state1
//	20s  later                      No event.
//
// Predefined stanzas have a name and any number: msg1 is a chat message, state1
// a chat state, call1 an incoming call, and room1 a message of a room. sent1 is
// from the account itself. pres1, iq1 and sm1 are other stanzas. anon is a chat
// message without an ID. Client state indication holds msg1/held back.
// msg1/told contains the host's information about its chat.
//
// A stored registration can have the fields client, errors, refusals,
// succeeded=AGO and disabled=AGO. One of Push 2.0 has the latest wishes.
//
// A registration is NODE or NODE@SERVICE. user=romeo selects another account
// than juliet. The following events exist too:
//
//	close, disable, delayed, queued, resume, archived, unarchived, offline,
//	room, groupchat, ping, revoked, removed, active s1,
//	presence s1 away|here, displayed CHAT [UPTO] [session=s1], changed [CHAT],
//	restored s1 n1 client=c hibernated=1 extended=1 superseded=1,
//	acknowledged s1 msg1, hibernate s1 inroom=yes|no
//
// These actions control the push services. "answers [SERVICE] REPLY" sets the
// reply to all later publishes. "answer n1 REPLY" answers the publish in
// flight. REPLY is ok, none (no reply in time), lost (an error at once),
// not-reached and no-way-back (see Failure), TYPE/CONDITION, veto:TEXT, or
// quiet-until:TIME, with which the host delays everything except calls. With
// all-quiet-until:TIME, and in "answer", it delays calls too. The suffix
// +13 means that the service has accepted the first and the third part.
//
// These actions control the host, and apply to all later events: "veto n1|msg1
// TEXT", "elsewhere n1 …", "wishes {…}" for the settings in requests to enable
// push, and "chat JID {…}" for the information about a chat. With "chat JID
// fails", the host cannot return it.
//
// "operator n1" enables a registration without a session. remove, reload,
// flush, abandon and prune call methods of the Account. With "unread", juliet's
// registrations are only read by load. restart replaces the account by one that
// is restored from a snapshot, as after a restart of the server.
//
// Events are numbered from 1. Publishes and drops list the numbers of their
// events.
func TestRules(t *testing.T) {
	testenv.Slow(t)
	files, err := filepath.Glob("testdata/rules/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	var all strings.Builder
	var vs bytes.Buffer
	told := 0
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got, v := play(t, string(text), nil)
			all.WriteString(got)
			v.write(&vs, file)
			told++
			if *update {
				again, _ := play(t, string(text), nil)
				require.Equal(t, got, again, "a second run had another result")
				require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
				return
			}
			compare(t, strings.Split(string(text), "\n"), strings.Split(got, "\n"))
		})
	}
	if !t.Failed() && told == len(files) {
		t.Run("every rule and reason occurs", func(t *testing.T) { occurs(t, all.String()) })
		t.Run("vectors", func(t *testing.T) { current(t, vs.Bytes()) })
	}
}

// compare reports the first different line.
func compare(t *testing.T, want, got []string) {
	for i := range max(len(want), len(got)) {
		line := func(lines []string) string {
			if i < len(lines) {
				return lines[i]
			}
			return "(the end)"
		}
		if w, g := line(want), line(got); w != g {
			t.Fatalf("line %d, after\n%s\nwant\n%s\ngot\n%s", i+1,
				strings.Join(want[max(i-4, 0):min(i, len(want))], "\n"), w, g)
		}
	}
}

// notInStories contains the rules and reasons that an Account never returns for
// an event.
var notInStories = map[string]string{
	ReasonNone.Sentence():     "the zero Reason is no answer",
	ReasonDeferred.Sentence(): "an Account decides at once; see the Engine's tests",

	ReasonTooManySessions.Sentence(): "a story of so many sessions is long; see TestSessionsThatNeverEnd",
}

// occurs checks that every reason and every rule occurs in the output of a
// scenario.
func occurs(t *testing.T, all string) {
	var missing []string
	lines := strings.Split(all, "\n")
	look := func(kind, name, pattern string) {
		re := regexp.MustCompile(pattern)
		shows := func(line string) bool {
			return strings.Contains(line, name) && re.MatchString(line) // Contains is faster
		}
		if notInStories[name] == "" && !slices.ContainsFunc(lines, shows) {
			missing = append(missing, kind+" "+name)
		}
	}
	for r := Rule(0); !strings.HasPrefix(r.String(), "rule("); r++ {
		look("rule", r.String(), `(?m)^ .* \| `+regexp.QuoteMeta(r.String())+`: `)
	}
	for r := Reason(0); !strings.HasPrefix(r.String(), "reason("); r++ {
		look("reason", r.Sentence(), `(?m)^ .*(\||:) `+regexp.QuoteMeta(r.Sentence())+`( \(.*\))?$`)
	}
	assert.Empty(t, missing, "add a scenario with each of these to testdata/rules")
}
