package pushhost_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file restarts the server after a call that the phone has acknowledged.

func TestEndOfAcknowledgedCallAfterRestarts(t *testing.T) {
	for _, mode := range []push.KeepMode{push.KeepAll, push.KeepLate, push.KeepNone} {
		for _, rings := range []time.Duration{5 * time.Second, 70 * time.Second} {
			inHousehold(t, push.Config{Keep: mode}, asPlainApp, func(h *household) {
				h.romeoCalls()
				h.phone.ackAll()
				h.after(rings)
				for range 2 {
					h.restartWithoutClients()
					h.after(3 * time.Second)
				}
				h.romeoHangsUp()
				require.Equal(h, "plain+end", h.kinds(time.Second), "%v, %v", mode, rings)
			})
		}
	}
}

// After the restart, the server stores the desktop's copy of the call offline.
func TestAcknowledgedCallIsSilentAfterRestart(t *testing.T) {
	endings := map[string]func(h *household){
		"no end":   func(*household) {},
		"missed":   (*household).romeoHangsUp,
		"answered": func(h *household) { h.phone.get(h.toRomeo("1", callStep("proceed"))) },
	}
	for _, mode := range []push.KeepMode{push.KeepAll, push.KeepLate} {
		for name, end := range endings {
			inHousehold(t, push.Config{Keep: mode}, asPlainApp, func(h *household) {
				call := h.from("romeo", "call", callStep("propose"))
				h.phone.ackAll()
				end(h)
				h.phone.ackAll()
				h.after(15 * time.Minute)
				h.restartWithoutClients()
				h.Offline(juliet, call)
				require.Empty(h, h.kinds(time.Hour), "%v, %s", mode, name)
			})
		}
	}
}

// restartWithoutClients restarts the server, whose clients do not come back.
func (h *household) restartWithoutClients() {
	require.NoError(h, h.Close(h.Context()))
	h.start()
	h.phone = new(countingClient)
	h.desk = new(countingClient)
}
