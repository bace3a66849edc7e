package pushhost_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// Each story begins with a connected phone and an archived message that the
// phone has not got.
func TestMessageThatNoSessionGets(t *testing.T) {
	type story func(w *world, s *pushhost.Session, m pushhost.XML)
	for name, c := range map[string]struct {
		play  story
		rings bool
	}{
		"session ends":       {func(_ *world, s *pushhost.Session, m pushhost.XML) { s.Close(); s.ToClient(m) }, true},
		"connection is lost": {func(_ *world, s *pushhost.Session, _ pushhost.XML) { s.Disconnected() }, true},
		"time passes":        {func(*world, *pushhost.Session, pushhost.XML) {}, true},
		"stored offline":     {func(w *world, _ *pushhost.Session, m pushhost.XML) { w.Offline(juliet, m) }, true},
		"server stops": {func(w *world, s *pushhost.Session, _ pushhost.XML) {
			s.State()
			require.NoError(w, w.Close(w.Context()))
		}, true},
		"delivered late": {func(_ *world, s *pushhost.Session, m pushhost.XML) {
			time.Sleep(20 * time.Second)
			s.ToClient(m)
			s.FromClient(ack(1))
		}, false},
		"fetched": {func(_ *world, s *pushhost.Session, _ pushhost.XML) {
			s.ToClient(el(`<message to="%s/phone"><result xmlns="urn:xmpp:mam:2" id="1"/></message>`, juliet))
			s.FromClient(ack(1))
			s.Close()
		}, false},
		"read elsewhere": {func(w *world, _ *pushhost.Session, _ pushhost.XML) {
			w.login("laptop").FromClient(el(`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="r1"/></message>`))
		}, false},
		"another chat is read": {func(w *world, _ *pushhost.Session, _ pushhost.XML) {
			w.Message(juliet, "2", el(`<message to="nurse@example.net"><body>Hi</body></message>`))
		}, true},
		"answered": {func(w *world, _ *pushhost.Session, _ pushhost.XML) {
			w.Message(juliet, "2", el(`<message to="romeo@example.net"><body>Hi</body></message>`))
		}, false},
		"retracted": {func(w *world, _ *pushhost.Session, _ pushhost.XML) {
			w.Message(juliet, "2", el(`<message from="romeo@example.net/b"><retract xmlns="urn:xmpp:message-retract:1" id="r1"/></message>`))
		}, false},
		"new session": {func(w *world, s *pushhost.Session, _ pushhost.XML) { w.login("phone"); s.Close() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				c.play(w, s, w.chat("1"))
				time.Sleep(30 * time.Second)
				w.want(map[bool][]string{true: {"phone"}}[c.rings]...)
				s.Close()
				w.want()
			})
		})
	}
}

// A server holds a room's messages back while the client is inactive.
func TestRoomMessageIsHeldBack(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		join(s, "juliet")
		w.Message(juliet, "", said("romeo", "1", "Hi"))
		time.Sleep(time.Hour)
		w.want()
		s.Close()
		w.want("phone")
	})
}

func TestWithoutStreamManagement(t *testing.T) {
	for name, c := range map[string]struct {
		after time.Duration
		sends string
		want  []string
	}{
		"write fails":     {after: time.Millisecond, want: []string{"phone"}},
		"write times out": {after: 15 * time.Minute, want: []string{"phone"}},
		"much later":      {after: time.Hour},
		"client answers":  {sends: `<iq type="result" id="1"/>`},
		"client logs out": {sends: `</stream:stream>`},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.Open(pushhost.Client{JID: juliet + "/phone"})
				s.FromClient(enable("phone"))
				w.chat("1", s)
				if time.Sleep(c.after); c.sends != "" {
					s.FromClient(pushhost.XML(c.sends))
				}
				w.want()
				s.Close()
				w.want(c.want...)
			})
		})
	}
}

// A sleeping session without presence gets no copy.
func TestResumedRightAfterTheNotification(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1")
		time.Sleep(2500 * time.Millisecond)
		s.Resumed(0)
		w.want("phone")
	})
}
