package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestTryPolicy checks the flag -policy.
func TestTryPolicy(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		e, rec := recordedEngine(t, dir)
		id := push.SessionID{Account: "juliet@example.com", ID: "c2s-1"}
		raise := func(ev push.Event) {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
		}
		raise(push.SessionOpen{Session: id, JID: id.Account + "/phone"})
		raise(push.PushEnable{Session: id, Service: "push.example.net", Node: "n1"})
		raise(push.HibernationStart{Session: id})
		for i := range 60 { // a message and a typing notification every ten seconds
			raise(push.StanzaQueued{
				Session: id, Stanza: push.Stanza{
					ID: fmt.Sprint("t", i), From: "romeo@example.net", To: id.Account,
					Class: push.ClassPlain, NoContent: true,
				},
			})
			time.Sleep(5 * time.Second)
			raise(push.StanzaQueued{
				Session: id, Stanza: push.Stanza{
					ID: fmt.Sprint("m", i), From: "romeo@example.net", To: id.Account,
					Class: push.ClassImportant,
				},
			})
			time.Sleep(5 * time.Second)
		}
		raise(push.SessionPresence{Session: id, DoNotDisturb: true})
		raise(push.StanzaQueued{Session: id, Stanza: push.Stanza{
			ID: "late", From: "romeo@example.net", To: id.Account, Class: push.ClassImportant,
		}})
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
	fs, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	run := func(args ...string) string {
		status, out, stderr := command(t, "", append(args, fs...)...)
		require.Zero(t, status, stderr)
		t.Log(out)
		return out
	}
	out := run("-policy", "MinInterval=1m")
	assert.Contains(t, out, "With MinInterval 1m instead of 1s\n")
	assert.Regexp(t, `notifications of messages +1\d  instead of 60`, out)
	assert.Contains(t, out, "Each event notifies the same devices. The totals differ")
	assert.Contains(t, run("-policy", "MinInterval=1s"), "\n0 notifications are decided otherwise")

	out = run("-policy", "IgnoreDoNotDisturb=yes")
	assert.Regexp(t, `notifications of messages +61  instead of 60`, out)
	assert.Contains(t, out, "\n1 notification is decided otherwise")
	assert.Contains(t, out, "push.example.net/n1 no longer delayed: ")

	out = run("-policy", "wake_for_all=true", "-policy", "min_interval_ms=1000")
	assert.Regexp(t, `silent wake-ups +60  instead of 0`, out)
	assert.Contains(t, out, "60 notifications are decided otherwise")
	assert.Contains(t, out, "juliet@example.com  push.example.net/n1 now notified: ")
	assert.Contains(t, out, "and 40 more")

	out = run("-policy", "SkipPlain=true", "-why", "t7")
	assert.Contains(t, out, "This server sends no notifications for background messages")
}

// TestPolicyChangesDevices compares policies of which only one lets a device
// enable push.
func TestPolicyChangesDevices(t *testing.T) {
	_, out, _ := command(t, story, "-policy", "AllowedServices=push.example.org")
	assert.Contains(t, out, "push.example.net/n1 no longer notified: no registration")

	const policy = `"config","policy":{"allowed_services":"push.example.org"}`
	barred := strings.Replace(story, `"config"`, policy, 1)
	_, out, _ = command(t, barred, "-policy", "AllowedServices=all")
	assert.Contains(t, out, "push.example.net/n1 now notified: ")
}

func TestPolicyChangesOnlyDelays(t *testing.T) {
	const messages = `{"at":1,"type":"push-enable","user":"a@b","service":"p"}
{"at":1000,"type":"offline","user":"a@b","stanza":{"xml":"<message><body>x</body></message>"}}
{"at":3000,"type":"offline","user":"a@b","stanza":{"xml":"<message><body>y</body></message>"}}
`
	_, out, _ := command(t, messages, "-policy", "MinInterval=5s")
	assert.Regexp(t, `messages +2  instead of 2\n`, out)
	assert.Contains(t, out, "The totals differ")
}

// The second message still waits when the trace ends.
func TestPolicyCountsLastNotification(t *testing.T) {
	const messages = `{"at":1,"type":"push-enable","user":"a@b","service":"p"}
{"at":1000,"type":"offline","user":"a@b","stanza":{"xml":"<message><body>x</body></message>"}}
{"at":1500,"type":"offline","user":"a@b","stanza":{"xml":"<message><body>y</body></message>"}}
`
	_, out, _ := command(t, messages, "-policy", "MaxErrors=7")
	assert.Regexp(t, `messages +2  instead of 2\n`, out)
}

// recordedEngine returns an Engine whose events are recorded in dir.
func recordedEngine(t *testing.T, dir string) (*push.Engine, *trace.Recorder) {
	rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
	require.NoError(t, err)
	e, err := push.New(push.Config{
		Host: "example.com", Store: push.NewMemoryStore(), Observer: rec.Observer(),
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	require.NoError(t, err)
	return e, rec
}

// recordMessage returns a recording in which Juliet enables push and gets one
// message of the given type.
func recordMessage(t *testing.T, typ push.MessageType) string {
	const juliet = "juliet@example.com"
	dir := t.TempDir()
	e, rec := recordedEngine(t, dir)
	for _, ev := range []push.Event{
		push.PushEnable{
			Session: push.SessionID{Account: juliet},
			Service: "push.example.net", Node: "n",
		},
		push.ArchiveAdded{Account: juliet, Stanza: push.Stanza{
			ID: "m1", From: "garden@example.net/nurse", Kind: push.KindMessage, Type: typ,
			Class: push.ClassImportant,
		}},
	} {
		require.NoError(t, e.HandleTo(t.Context(), ev, nil))
	}
	require.NoError(t, e.Close(t.Context()))
	require.NoError(t, rec.Close())
	names, err := filepath.Glob(filepath.Join(dir, "push-*"))
	require.NoError(t, err)
	data, err := os.ReadFile(names[0])
	require.NoError(t, err)
	return string(data)
}

// A recording has no texts, so -policy cannot look for other mentions.
func TestTryPolicyWarnsOfMentions(t *testing.T) {
	room := recordMessage(t, push.MessageGroupchat)
	chat := recordMessage(t, push.MessageChat)
	for setting, warning := range map[string]string{
		"NoTextMentions=yes":        "rooms can be wrong",
		"SkipEncryptedMentions=yes": "rooms can be wrong",
		"ChatInterval=5m":           "rooms can be wrong",
		"MinInterval=47s":           "^$",
	} {
		_, _, stderr := command(t, room, "-policy", setting)
		assert.Regexp(t, warning, stderr, setting)
		_, _, stderr = command(t, chat, "-policy", setting)
		assert.Empty(t, stderr, setting)
	}
}

func TestTryPolicyDoesNotBlameVersion(t *testing.T) {
	_, _, stderr := command(t, recordMessage(t, push.MessageChat),
		"-policy", "AllowedServices=push.example.org", "-why", "juliet@example.com")
	assert.Contains(t, stderr, "with -policy, the decisions differ")
	assert.NotContains(t, stderr, "this version")
}

func TestTryPolicyForOneUser(t *testing.T) {
	for user, want := range map[string]string{
		"juliet@example.com": `(?s)messages +0  instead of 1\n.*\n1 notification is decided`,
		"romeo@example.com":  `(?s)messages +0  instead of 0\n.*\n0 notifications are decided`,
	} {
		_, out, _ := command(t, story, "-policy", "AllowedServices=other.example", "-user", user)
		assert.Regexp(t, want, out)
	}
}
