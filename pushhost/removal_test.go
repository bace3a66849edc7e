package pushhost_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

var removedKey = push.Key{Service: "push.example.net", Node: "phone"}

// forEachRemoval runs a test for each event that removes removedKey, with Raise
// and with Handle.
func forEachRemoval(t *testing.T, account string, test func(w *world, remove func())) {
	for _, ev := range []push.Event{
		push.AccountRemoved{Account: account},
		push.PushDisable{Session: push.SessionID{Account: account}, Key: removedKey},
		push.AffiliationNone{Account: account, Key: removedKey},
	} {
		t.Run(fmt.Sprint(ev.Name(), " ", account), func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				test(w, func() {
					w.Raise(ev)
					require.NoError(w, w.Wait(w.Context(), account))
				})
			})
			inWorld(t, push.Config{}, func(w *world) {
				test(w, func() {
					d, err := w.Handle(w.Context(), ev)
					require.NoError(w, err)
					require.NotEmpty(w, d.Changes)
				})
			})
		})
	}
}

// wantDevices checks the number of an account's registrations.
func (w *world) wantDevices(account string, n int) {
	w.Helper()
	status, err := w.engine.Inspect(w.Context(), account)
	require.NoError(w, err)
	require.Len(w, status.Registrations, n)
}

func TestRemovalInEachSpelling(t *testing.T) {
	for _, account := range []string{
		"Juliet@Example.com", juliet + "/laptop", juliet + ".", "juliet@xn--bcher-kva.example",
	} {
		forEachRemoval(t, account, func(w *world, remove func()) {
			s := w.Open(pushhost.Client{JID: bare(account) + "/phone"})
			s.FromClient(enable(removedKey.Node))
			s.Close()
			w.wantDevices(s.ID().Account, 1)
			remove()
			w.wantDevices(s.ID().Account, 0)
		})
	}
}

func TestRemovalInSpellingOfPushEnable(t *testing.T) {
	const account = "Juliet@example.com"
	forEachRemoval(t, account, func(w *world, remove func()) {
		enable := push.PushEnable{Session: push.SessionID{Account: account}, Key: removedKey}
		_, err := w.Handle(w.Context(), enable)
		require.NoError(w, err)
		w.wantDevices(account, 1)
		remove()
		w.wantDevices(account, 0)
	})
}

func TestDecisionHasRemovalsOfBothSpellings(t *testing.T) {
	const given = "Juliet@example.com"
	withoutStrict(t, func(w *world) {
		for _, account := range []string{given, juliet} {
			w.Raise(push.PushEnable{Session: push.SessionID{Account: account}, Key: removedKey})
		}
		d, err := w.Handle(w.Context(), push.AccountRemoved{Account: given})
		require.NoError(w, err)
		require.Len(w, d.Changes, 2)
	})
}

func TestRemovalIsRepeatedForEachSpelling(t *testing.T) {
	given := push.AccountRemoved{Account: "Juliet@example.com"}
	for _, refused := range []push.Event{given, push.AccountRemoved{Account: juliet}} {
		inCluster(t, func(w *world) {
			w.answerWith(func(_ context.Context, ev push.Event) error {
				if ev == refused {
					return context.DeadlineExceeded
				}
				return nil
			})
			w.Raise(given)
			require.Error(w, w.Wait(w.Context(), juliet))
			w.comeBack()
			require.Contains(w, w.takeEvents(), refused)
		})
	}
}

func TestRemovalGetsNoWarning(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		w.Raise(push.AccountRemoved{Account: "Juliet@example.com"})
		require.Empty(w, w.log.String())
	})
}

func TestRemovalThroughWrapperIsNoMisuse(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.startWrapped(func(e *push.Engine) pushhost.Engine {
			w.engine = e
			return asNode(e)
		})
		session := push.SessionID{Account: "Juliet@example.com"}
		w.Raise(push.PushEnable{Session: session, Key: removedKey})
		w.Raise(push.PushDisable{Session: session, Key: removedKey})
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Empty(w, w.engine.Misuses())
	})
}

func TestMisspelledRemovalPastHostIsMisuse(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		_, err := w.engine.Handle(w.Context(), push.AccountRemoved{Account: juliet + "/phone"})
		require.ErrorIs(w, err, push.ErrMisuse)
		require.Error(w, w.Close(w.Context()))
		w.start()
	})
}
