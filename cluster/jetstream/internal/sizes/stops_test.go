package sizes_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file contains the stories of planned stops.

// waysToStop contains what a server can do with a session before it stops. Each
// returns the value for Client.State, or nil if the session has ended.
var waysToStop = map[string]func(*pushhost.Session) []byte{
	"Disconnected and State": func(phone *pushhost.Session) []byte {
		phone.Disconnected()
		return phone.State()
	},
	"Disconnected and Move": func(phone *pushhost.Session) []byte {
		phone.Disconnected()
		return phone.Move()
	},
	"State": (*pushhost.Session).State,
	"Move":  (*pushhost.Session).Move,
	"Close": func(phone *pushhost.Session) []byte {
		phone.Close()
		return nil
	},
	"only Host.Close": func(*pushhost.Session) []byte { return nil },
}

// secondMessages contains what can happen just before a stop. Each returns the
// queue of the session.
var secondMessages = map[string]func(*site, *pushhost.Session) []pushhost.Element{
	"unacknowledged": func(s *site, phone *pushhost.Session) []pushhost.Element {
		m := s.receive(romeo, "2")
		phone.ToClient(m)
		return []pushhost.Element{m}
	},
	"on its way": func(s *site, _ *pushhost.Session) []pushhost.Element {
		s.receive(romeo, "2")
		return []pushhost.Element{}
	},
	"already rung": func(s *site, phone *pushhost.Session) []pushhost.Element {
		m := s.receive(romeo, "2")
		phone.ToClient(m)
		time.Sleep(40 * time.Second)
		return []pushhost.Element{m}
	},
}

// openPhone returns a phone that has just acknowledged a message.
func (s *site) openPhone() *pushhost.Session {
	phone := s.phone()
	phone.ToClient(s.receive(romeo, "1"))
	acknowledge(phone, 1)
	return phone
}

// stopWith restarts the process of a session, and continues the session unless
// it has ended. Otherwise its queue is stored offline, and the result is nil.
func (s *site) stopWith(state []byte, queue []pushhost.Element) *pushhost.Session {
	s.restart()
	if state == nil {
		for _, m := range queue {
			s.back.Offline(juliet, m)
		}
		return nil
	}
	return s.back.Open(pushhost.Client{JID: juliet + "/phone", State: state, Acked: 1, Queue: queue})
}

// The hooks are not the subject of these stories.
const anyQueries = 10

// The phone has all messages, and does not come back. The next message rings at
// once.
func TestStopIsSilent(t *testing.T) {
	for name, stop := range waysToStop {
		t.Run(name, func(t *testing.T) {
			compare(t, story{moreQueries: anyQueries, play: func(s *site) {
				phone := s.stopWith(stop(s.openPhone()), []pushhost.Element{})
				s.wantForGood(0)
				phone.ToClient(s.receive(romeo, "2"))
				s.want(1)
			}})
		})
	}
}

func TestStopRingsOnceForMissingMessage(t *testing.T) {
	testenv.Slow(t)
	for way, stop := range waysToStop {
		for fate, send := range secondMessages {
			t.Run(way+", "+fate, func(t *testing.T) {
				compare(t, story{moreQueries: anyQueries, play: func(s *site) {
					phone := s.openPhone()
					queue := send(s, phone)
					s.stopWith(stop(phone), queue)
					s.wantForGood(1)
					assert.Equal(s, 1, s.service.Published()[0].Count)
				}})
			})
		}
	}
}

// A message that is not archived has another ID on each node.
func TestStopAfterUnarchivedMessage(t *testing.T) {
	testenv.Slow(t)
	for name, stop := range waysToStop {
		t.Run(name, func(t *testing.T) {
			compare(t, story{moreQueries: anyQueries, play: func(s *site) {
				phone := s.phone()
				m := pushhost.XML(`<message type="chat" id="m1" from="` + romeo + `/a" to="` +
					juliet + `"><body>Hi</body></message>`)
				s.front.Message(juliet, "", m)
				phone.ToClient(m)
				s.settle(juliet)
				acknowledge(phone, 1)
				s.stopWith(stop(phone), []pushhost.Element{})
				s.wantForGood(0)
			}})
		})
	}
}

// The phone sleeps through two restarts within a minute of its last message.
func TestTwoStops(t *testing.T) {
	compare(t, story{moreQueries: anyQueries, play: func(s *site) {
		phone := s.openPhone()
		phone.Disconnected()
		for range 2 {
			phone = s.stopWith(phone.State(), []pushhost.Element{})
			s.want(0)
		}
		s.wantForGood(0)
	}})
}

// The client resumes a moved session at once, and answers after some seconds.
func TestMoveAndResume(t *testing.T) {
	compare(t, story{moreQueries: anyQueries, play: func(s *site) {
		phone := s.phone()
		m := s.receive(romeo, "1")
		phone.ToClient(m)
		phone = s.front.Open(pushhost.Client{
			JID: juliet + "/phone", State: phone.Move(), Queue: []pushhost.Element{m},
		})
		phone.Resumed(0)
		s.want(0)
		acknowledge(phone, 1)
		s.wantForGood(0)
	}})
}

// The client resumes on another node before its former node stops. That stop
// must not count for the session.
func TestStopAfterResumption(t *testing.T) {
	play(t, story{play: func(s *site) {
		phone := s.front.Open(pushhost.Client{JID: juliet + "/phone", State: s.openPhone().State()})
		phone.Resumed(1)
		s.want(0)
		s.restart()
		phone.ToClient(s.receive(romeo, "2"))
		s.want(0)
	}}, true)
}

// A phone in a room is woken before its session ends, although its server
// restarts. The minutes stand for the default of three days.
func TestRestartsDoNotPutOffWakeUp(t *testing.T) {
	policy := push.Policy{MaxResume: 4 * time.Minute, WakeBefore: 2 * time.Minute}
	compare(t, story{policy: policy, play: func(s *site) {
		phone := s.phone()
		joinRoom(phone, "Jul")
		phone.Disconnected()
		for range 3 {
			time.Sleep(time.Minute)
			phone = s.stopWith(phone.State(), nil)
		}
		time.Sleep(20 * time.Second)
		require.NotEmpty(s, s.service.Published())
	}})
}
