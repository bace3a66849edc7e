package crowd

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhttp"
)

// TestFeatureCosts measures each interface but pushlink and store/sql, which
// have tests of the same name. A cluster has benchmarks.
func TestFeatureCosts(t *testing.T) {
	t.Run("hand", func(t *testing.T) { forCostSizes(t, measureEvents) })
	t.Run("pushhost", func(t *testing.T) { MeasureConfig(t, func(*testing.T, *push.Config) {}) })
	t.Run("inspector", func(t *testing.T) {
		MeasureConfig(t, func(_ *testing.T, cfg *push.Config) {
			cfg.Observer = pushhttp.NewHistory(pushhttp.HistoryConfig{}).Observer()
		})
	})
	t.Run("Router", func(t *testing.T) { MeasureCosts(t, viaRouter, Enable) })
	t.Run("Router2", func(t *testing.T) { MeasureCosts(t, viaRouter, EnablePush2) })
	t.Run("mellium", func(t *testing.T) { MeasureCosts(t, viaMellium, Enable) })
	t.Run("webpush", func(t *testing.T) { MeasureCosts(t, streams(1000).webPush, enableWebPush) })
	t.Run("ownapp", func(t *testing.T) { MeasureCosts(t, streams(1000).ownApp, Enable) })
}

// measureEvents is like MeasureConfig, for a server that raises events by hand.
func measureEvents(t *testing.T, n int) {
	p := &Phones{rings: make(map[int][]time.Time)}
	service := &plainService{phones: p}
	e, err := push.New(configOf(service))
	require.NoError(t, err)
	var d push.Decision
	raise := func(ev push.Event) { require.NoError(t, e.HandleTo(t.Context(), ev, &d)) }
	writeToEach := func(id, typ, from, content string) {
		for phone := range n {
			st, err := push.ParseStanza(id, fmt.Appendf(nil,
				`<message type=%q from=%q to=%q>%s</message>`, typ, from, User(phone), content))
			require.NoError(t, err)
			if typ == "groupchat" {
				raise(push.RoomMessage{Account: User(phone), Stanza: st})
			} else {
				raise(push.ArchiveAdded{Account: User(phone), Stanza: st})
			}
		}
	}
	logCost(t, "login", n, func() {
		for phone := range n {
			s := push.SessionID{Account: User(phone), ID: "s1"}
			raise(push.SessionOpen{Session: s})
			raise(push.PushEnable{Session: s, Service: Service, Node: Token(phone)})
			raise(push.HibernationStart{Session: s})
		}
	})
	logCost(t, "typing", n, func() { writeToEach("m1", "chat", romeo, typing) })
	p.logRings(t, "message", n, func() { writeToEach("m2", "chat", romeo, hello) })
	p.logRings(t, "room", n, func() { writeToEach("m3", "groupchat", Room+"/romeo", hello) })
	p.logRings(t, "call", n, func() { writeToEach("m4", "chat", romeo, call) })
	p.logRings(t, "outage", n, func() {
		service.isDown.Store(true)
		writeToEach("m5", "chat", romeo, hello)
		time.Sleep(10 * time.Minute)
		service.isDown.Store(false)
	})
	logCost(t, "stop", n, func() { require.NoError(t, e.Close(t.Context())) })
}
