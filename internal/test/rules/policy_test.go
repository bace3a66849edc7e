package rules

import (
	"errors"
	"io"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// This file plays the scenarios on an Engine whose policy changes.

// eachOnEngine runs a test in virtual time for each scenario that an Engine can
// play.
func eachOnEngine(t *testing.T, test func(t *testing.T, text string)) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("plays each scenario")
	}
	eachScenario(t, func(t *testing.T, text string) {
		if !alone.MatchString(text) {
			synctest.Test(t, func(t *testing.T) { test(t, text) })
		}
	})
}

// A change that is undone at once must leave no trace in any scenario.
func TestRulesWithPolicyChanges(t *testing.T) {
	eachOnEngine(t, func(t *testing.T, text string) {
		s := newEngineServer(t, text)
		s.beforeEvent = func() error {
			p := s.engine.Policy()
			p.MaxRefusals++
			return errors.Join(s.engine.SetPolicy(p), s.engine.SetPolicy(s.policy))
		}
		require.Empty(t, s.play(text).difference(text))
	})
}

// unusualSettings has a value for each setting that needs no restart.
var unusualSettings = strings.Fields(`
	IncludeSender=yes IncludeBody=yes StandIn=Hello NoStandIn=yes Grace=3m ChatInterval=2m
	TellRead=yes IgnoreDoNotDisturb=yes DoNotDisturbAllDevices=yes SkipPlain=yes WakeForAll=yes
	AlertReactions=yes AskedCallsOnly=yes NoTextMentions=yes SkipEncryptedMentions=yes Delay=7s
	DelayImportant=yes MinInterval=9s RetryMin=1s RetryMax=9h ReplyTimeout=3s MaxErrors=1
	MaxErrorsUnproven=1 MaxRefusals=1 DisableAfter=1m RetryDisabled=1m AskAgain=off Causes=1
	Services=push.example.net:40s:loud`)

// A recording across random changes must replay without a difference.
func TestPolicyChangesRecorded(t *testing.T) {
	// A recording lacks what the Keeper has kept, and with another policy there
	// may be no publish to answer.
	leftOut := regexp.MustCompile(`(?m)^(\d\S*) +(restart|answer .*)$`)
	eachOnEngine(t, func(t *testing.T, text string) {
		text = leftOut.ReplaceAllString(text, "$1 later")
		file := new(double.Log)
		recorder, err := trace.NewRecorder(trace.RecorderConfig{
			Create: func(string) (io.WriteCloser, error) { return file, nil },
		})
		require.NoError(t, err)
		defer recorder.Close()
		s := newEngineServer(t, text, recorder.Observer())
		random := rand.New(rand.NewPCG(1, seedOf(text)))
		s.beforeEvent = func() error {
			p := s.policy
			for range random.IntN(8) {
				if err := p.Set(unusualSettings[random.IntN(len(unusualSettings))]); err != nil {
					return err
				}
			}
			return s.engine.SetPolicy(p)
		}
		s.play(text)
		require.NoError(t, recorder.Close())

		replay := trace.NewReplay(func(l *trace.Line) {
			require.NotEqual(t, "difference", l.Kind, "event %d, %s: %s", l.Event, l.Type, l.Text)
		})
		reader := trace.NewReader(strings.NewReader(file.String()))
		require.Equal(t, io.EOF, replay.Run(reader))
		require.Zero(t, replay.Incomparable())
		inside, atEnd := reader.Missing()
		require.Zero(t, inside+atEnd)
	})
}
