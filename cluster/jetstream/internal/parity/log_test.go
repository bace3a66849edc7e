package parity_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the records of the log.

// wantRecord describes a record. The keys are sorted.
type wantRecord struct {
	level slog.Level
	text  string
	keys  string
}

const (
	decisionKeys = "account class event node notify number reason rule service stanzas"
	publishKeys  = "account class error node service stanzas took try"
	changeKeys   = "account detail node reason service"
	failureKeys  = "account error"
)

var records = []wantRecord{
	{slog.LevelDebug, "push: decision", decisionKeys},
	{slog.LevelDebug, "push: publish accepted", publishKeys},
	{slog.LevelInfo, "push: publish transient", publishKeys},
	{slog.LevelInfo, "push: publish fatal", publishKeys},
	{slog.LevelInfo, "push: registration added", changeKeys},
	{slog.LevelWarn, "push: registration disabled", changeKeys},
	{slog.LevelInfo, "push: notification dropped", "account class node reason service stanzas"},
	{slog.LevelWarn, "push: a duration seems to lack its unit", failureKeys},
	{slog.LevelWarn, "push: UnreadCounter failed", failureKeys},
	{slog.LevelWarn, "push: SubscriptionCounter failed", failureKeys},
	{slog.LevelWarn, "push: Vetoer.VetoStanza failed", failureKeys},
	{slog.LevelWarn, "push: Vetoer.VetoPublish failed", failureKeys},
	{slog.LevelWarn, "push: UnreadCounter failed (summary)", "last_error times"},
	{slog.LevelError, "push: the host's code panicked", "hook panic stack"},
	{
		slog.LevelWarn,
		"push: an event seems to be wrong; later ones of this kind are not logged",
		"account detail",
	},
}

// deviceProblem is the record that only appears after hours.
var deviceProblem = wantRecord{
	slog.LevelWarn,
	"push: the push service accepts other devices, but not this one",
	"account node service text",
}

// assertLogged waits for a record, and checks its level and its keys.
func (w *world) assertLogged(want wantRecord) {
	w.Helper()
	r := w.logged(want.text)
	keys := strings.Join(slices.Sorted(maps.Keys(r.attrs)), " ")
	assert.Equal(w, want, wantRecord{r.level, want.text, keys})
}

// The methods of push.hostCode whose names begin with "log" write the records
// that an Engine and a cluster share.
func TestEachRecordIsTested(t *testing.T) {
	files, err := filepath.Glob("../../../../*.go")
	require.NoError(t, err)
	method := regexp.MustCompile(`(?ms)^func \(\w+ \*hostCode\) log.*?^}`)
	text := regexp.MustCompile(`"(push: [^";]+)`)
	var texts [][]string
	for _, name := range files {
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, body := range method.FindAllString(string(source), -1) {
			texts = append(texts, text.FindAllStringSubmatch(body, -1)...)
		}
	}
	require.NotEmpty(t, texts)
	tested := append(records, deviceProblem)
	for _, m := range texts {
		isTested := slices.ContainsFunc(tested, func(r wantRecord) bool {
			return strings.HasPrefix(r.text, m[1])
		})
		assert.True(t, isTested, "add %q to TestRecords", m[1])
	}
}

func TestRecords(t *testing.T) {
	both(t, func(w *world) {
		w.service.Reply = func(_ context.Context, n *push.Notification) error {
			switch {
			case n.Account == nurse:
				return errGone
			case n.Try < 3:
				return errLater
			}
			return nil
		}
		policy := quickRetries
		policy.Grace = 180
		failing := counter(func() (int, error) { return 0, errors.New("no database") })
		w.start(push.Config{
			Policy: policy, Unread: failing, Subscriptions: failing,
			Veto: faultyHooks(w.faults()["panics"]),
		})
		w.enable(juliet, nurse)
		misaddressed := message(nurse, "m0")
		misaddressed.Account = juliet
		w.raise(misaddressed, message(juliet, "m1"), message(nurse, "m1"))
		w.until("all is sent", func() bool { return len(w.sent()) == 4 && w.Waiting() == nil })
		w.logged("push: the host's code panicked")
		w.stop()
		for _, want := range records {
			w.assertLogged(want)
		}
		assert.Equal(w, errLater.Condition, w.logged("transient").attrs["error"])
	})
}

func TestHangsAreLogged(t *testing.T) {
	bothForHours(t, func(w *world) {
		hang := faultyHooks(w.faults()["hangs"])
		replied, reply := w.gate()
		defer reply()
		w.service.Reply = func(context.Context, *push.Notification) error {
			<-replied
			return nil
		}
		w.start(push.Config{
			Policy:      push.Policy{ReplyTimeout: time.Second},
			HookTimeout: 50 * time.Millisecond, Veto: hang, Resumption: hang,
			Unread: counter(hang.count), Subscriptions: counter(hang.count),
			Observer: &push.Observer{Decided: hang.decided},
		})
		w.logIn()
		w.raise(push.HibernationStart{Session: phoneSession},
			push.StanzaQueued{Session: phoneSession, Stanza: message(juliet, "m1").Stanza})
		for _, text := range []string{
			"Publisher.Publish hangs", "Resumption.ResumeTimeout hangs", "Observer hangs",
			"Vetoer.VetoStanza failed", "Vetoer.VetoPublish failed", "UnreadCounter failed",
			"SubscriptionCounter failed",
		} {
			w.assertLogged(wantRecord{slog.LevelWarn, "push: " + text, failureKeys})
		}
	})
}

func TestDeviceProblem(t *testing.T) {
	bothForHours(t, func(w *world) {
		w.service.Reply = func(_ context.Context, n *push.Notification) error {
			if n.Account == juliet {
				return errLater
			}
			return nil
		}
		w.start(push.Config{})
		others := users(8)
		w.enable(append(others, juliet)...)
		w.raise(message(juliet, "m1"))
		w.logged("push: publish transient")
		failures := func() int { return w.inspect(juliet).Registrations[0].Tries }
		for _, a := range others {
			before := failures()
			w.pass(time.Hour)
			w.raise(message(a, "m1"))
			w.awaitSentTo(a)
			// Otherwise all hours can pass during one try of a cluster.
			w.until("her phone has failed again", func() bool { return failures() > before })
		}
		w.assertLogged(deviceProblem)
	})
}

// faultyHandler is a slog.Handler whose method Handle calls a function.
type faultyHandler struct {
	recorder
	fault func()
}

func (h faultyHandler) Handle(context.Context, slog.Record) error {
	h.fault()
	return nil
}

func TestFaultyLogger(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"panics", "hangs"} {
		t.Run(name, func(t *testing.T) {
			bothForHours(t, func(w *world) {
				logger := slog.New(faultyHandler{fault: w.faults()[name]})
				w.start(push.Config{Logger: logger, HookTimeout: 50 * time.Millisecond})
				w.enable(juliet)
				w.raise(message(juliet, "m1"))
				w.awaitSent(1)
			})
		})
	}
}
