package chats

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/core/snapshot"
)

// ration calls Ration at a second after noon, with an interval of a minute. It
// returns the second at which the interval ends, or zero.
func ration(a *Alerts, r Request, second int) int {
	until := a.Ration(r, time.Minute, at(second))
	if until == 0 {
		return 0
	}
	return int(until.Time().Sub(noon) / time.Second)
}

// alerted returns the Alerts of a device that was alerted at noon.
func alerted(requests ...Request) *Alerts {
	a := new(Alerts)
	for _, r := range requests {
		ration(a, r, 0)
	}
	a.MarkSent(noon)
	return a
}

var (
	fromRomeo = Request{Chat: romeo}
	fromNurse = Request{Chat: nurse}
)

// TestWorkedExample follows the package's comment.
func TestWorkedExample(t *testing.T) {
	var m Memory
	var a Alerts
	assert.False(t, m.HasWritten(romeo))
	m.NoteChat(romeo)
	assert.True(t, m.HasWritten(romeo))
	assert.Zero(t, ration(&a, fromRomeo, 10))
	a.MarkSent(at(11))
	assert.Equal(t, 71, ration(&a, fromRomeo, 20))
	a.Forget(romeo)
	assert.Zero(t, ration(&a, fromRomeo, 40))
}

func TestIntervalHoldsOnlyItsChat(t *testing.T) {
	a := alerted(fromRomeo)
	assert.Zero(t, ration(a, fromNurse, 10))
	a.MarkSent(at(10))
	assert.Equal(t, 60, ration(a, fromRomeo, 59))
	assert.Zero(t, ration(a, fromRomeo, 60))
	a.Forget(romeo)
	assert.Equal(t, 70, ration(a, fromNurse, 60))
	a.ForgetAll()
	assert.Zero(t, ration(a, fromNurse, 60))
}

func TestPriority(t *testing.T) {
	mention := Request{Chat: romeo, Priority: true}
	assert.Zero(t, ration(alerted(fromRomeo), mention, 10))
	assert.Equal(t, 60, ration(alerted(mention), mention, 10))
	assert.Equal(t, 60, ration(alerted(mention), fromRomeo, 10))
}

func TestOnlyWaitingStanzaBeginsNextInterval(t *testing.T) {
	for waits, want := range map[bool]int{false: 0, true: 120} {
		a := alerted(fromRomeo)
		require.Equal(t, 60, ration(a, Request{Chat: romeo, Waits: waits}, 10))
		a.MarkSent(at(60))
		assert.Equal(t, want, ration(a, fromRomeo, 70), "Waits is %v", waits)
	}
}

func TestIntervalBeginsAtRetry(t *testing.T) {
	a := alerted(fromNurse)
	ration(a, fromRomeo, 10)
	a.MarkSent(at(10))
	a.UndoSent(at(10))
	a.MarkSent(at(30))
	assert.Equal(t, 90, ration(a, fromRomeo, 40))
	assert.Equal(t, 60, ration(a, fromNurse, 40))
}

func TestWithdrawnAlertBeginsNoInterval(t *testing.T) {
	a := alerted(fromNurse)
	ration(a, fromRomeo, 10)
	a.ForgetUnsent()
	a.MarkSent(at(20))
	assert.Zero(t, ration(a, fromRomeo, 30))
	assert.Equal(t, 60, ration(a, fromNurse, 30))
}

func TestOldestAlertIsForgotten(t *testing.T) {
	requests := []Request{fromRomeo, fromNurse}
	for i := range maxAlerts - 1 {
		requests = append(requests, Request{Chat: nth(i)})
	}
	a := alerted(requests...)
	assert.Equal(t, 60, ration(a, fromNurse, 10))
	assert.Zero(t, ration(a, fromRomeo, 10))
}

func TestNilAlerts(t *testing.T) {
	var a *Alerts
	a.MarkSent(noon)
	a.UndoSent(noon)
	a.Forget(romeo)
	a.ForgetUnsent()
	a.ForgetAll()
	assert.True(t, a.IsEmpty())
}

func TestAlertsCode(t *testing.T) {
	a := alerted(Request{Chat: romeo, Priority: true})
	ration(a, fromNurse, 10) // unsent
	requireFull(t, "Alerts", reflect.ValueOf(*a))
	w := snapshot.NewWriter(nil)
	a.Code(w)
	r := snapshot.NewReader(w.Bytes())
	restored := new(Alerts)
	restored.Code(r)
	require.NoError(t, r.Err())
	assert.Equal(t, a, restored)
}
