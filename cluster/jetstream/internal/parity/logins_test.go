package parity_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// visit lets a device of Juliet log in and out, and then lets two hours pass.
// The device enables push if enables is set.
func (w *world) visit(device string, enables bool) {
	w.Helper()
	s := push.SessionID{Account: juliet, ID: device}
	w.raise(push.SessionOpen{Session: s, JID: juliet + "/" + device})
	if enables {
		w.raise(push.PushEnable{Session: s, Service: phone.Service, Node: device})
	}
	w.raise(push.SessionClose{Session: s})
	w.decided()
	w.pass(2 * time.Hour)
}

// devices returns the nodes of Juliet's registrations.
func (w *world) devices() (nodes []string) {
	for _, r := range w.inspect(juliet).Registrations {
		nodes = append(nodes, r.Node)
	}
	return nodes
}

// Her phone enables push only once. She tries other apps, and never opens them
// again. The replay of a recording must keep the phone too.
func TestPhoneInUseIsNotEvicted(t *testing.T) {
	bothForHours(t, func(w *world) {
		dir := w.TempDir()
		recorder, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir})
		require.NoError(w, err)
		w.start(push.Config{Observer: recorder.Observer()})
		w.visit("phone", true)
		for i := range 8 {
			w.visit("phone", false)
			w.visit(fmt.Sprint("app", i), true)
		}
		w.raise(message(juliet, "1"))
		assert.Len(w, w.settle(), 5)
		assert.Equal(w, []string{"app4", "app5", "app6", "app7", "phone"}, w.devices())
		w.stop()
		require.NoError(w, recorder.Close())

		names, err := filepath.Glob(filepath.Join(dir, "push-*"))
		require.NoError(w, err)
		require.Len(w, names, 1)
		recording, err := os.ReadFile(names[0])
		require.NoError(w, err)
		var evicted []string
		replay := trace.NewReplay(func(l *trace.Line) {
			assert.NotEqual(w, "difference", l.Kind, l.Text)
			if l.Reason == push.ReasonLimit.String() {
				evicted = append(evicted, *l.Node)
			}
		})
		require.ErrorIs(w, replay.Run(trace.NewReader(bytes.NewReader(recording))), io.EOF)
		assert.Equal(w, []string{"app0", "app1", "app2", "app3"}, evicted)
	})
}

// The phone's only login precedes the change of its account's owner, or the
// restart of the Engine.
func TestLoginSurvivesFailover(t *testing.T) {
	bothForHours(t, func(w *world) {
		w.start(push.Config{})
		for _, device := range []string{"phone", "app0", "app1", "app2", "app3"} {
			w.visit(device, true)
		}
		w.visit("phone", false)
		if p, ok := w.subject.(pair); ok {
			require.NoError(w, p.owner.Close(w.limited()))
		} else {
			w.stop()
			w.start(push.Config{})
		}
		w.visit("app4", true)
		assert.Equal(w, []string{"app1", "app2", "app3", "app4", "phone"}, w.devices())
	})
}
