package partition

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the logins of a phone that has enabled push only once.

var (
	phoneLogin  = push.SessionOpen{Session: julietsPhone, JID: julietsPhone.Account + "/phone"}
	phoneLogout = push.SessionClose{Session: julietsPhone}
)

// tryApps lets Juliet's apps with the given numbers enable push, one a second.
func (s *story) tryApps(numbers ...int) {
	noSession := push.SessionID{Account: phoneRef.Account}
	for _, n := range numbers {
		s.now = s.now.Add(time.Second)
		key := push.Key{Service: "apps.example.net", Node: fmt.Sprint(n)}
		s.happens(nodeA, push.PushEnable{Session: noSession, Key: key})
	}
	s.now = s.now.Add(time.Second)
}

// nodes returns the nodes of Juliet's registrations. The phone's node is empty.
func (s *story) nodes() (list []string) {
	for _, r := range s.Registrations(phoneRef.Account) {
		list = append(list, r.Node)
	}
	return list
}

// newCrowdedStory returns a story at the limit of registrations. The phone has
// the oldest one, and is logged out.
func newCrowdedStory(t *testing.T) *story {
	s := newStory(t)
	s.happens(nodeB, phoneLogout)
	s.tryApps(1, 2, 3, 4)
	return s
}

func TestLoginOutlastsAbandonedTokens(t *testing.T) {
	hibernation := push.HibernationStart{Session: julietsPhone}
	for name, then := range map[string]func(*story){
		"stays":      func(*story) {},
		"logs out":   func(s *story) { s.happens(nodeB, phoneLogout) },
		"hibernates": func(s *story) { s.happens(nodeB, hibernation) },
		"node dies":  func(s *story) { s.Down(nodeB, s.now, s.now, new(Out)) },
		"is announced as hibernated": func(s *story) {
			s.happens(nodeB, push.SessionRestored{Session: julietsPhone, Hibernated: true})
		},
		"is packed": func(s *story) {
			s.happens(nodeB, phoneLogout)
			s.skip(4 * 24 * time.Hour)
			require.Contains(s.t, s.packed, phoneRef.Account)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newCrowdedStory(t)
			s.happens(nodeB, phoneLogin)
			then(s)
			s.takeOver()
			s.tryApps(5, 6, 7, 8)
			assert.Equal(t, []string{"5", "6", "7", "8", ""}, s.nodes())
		})
	}
}

func TestOldLoginIsEvicted(t *testing.T) {
	s := newCrowdedStory(t)
	s.happens(nodeB, phoneLogin, phoneLogout)
	s.tryApps(5, 6, 7, 8, 9)
	assert.Equal(t, []string{"5", "6", "7", "8", "9"}, s.nodes())
	assert.Empty(t, s.account(phoneRef.Account, false).logins)
}

func TestFirstVersionIgnoresLogins(t *testing.T) {
	s := newCrowdedStory(t)
	s.version = First
	s.happens(nodeB, phoneLogin)
	s.tryApps(5)
	assert.Equal(t, []string{"1", "2", "3", "4", "5"}, s.nodes())
}

func TestNewDeviceDoesNotEvictItself(t *testing.T) {
	s := &story{State: New(&push.Policy{MaxRegistrations: 1}, nil), t: t, now: at(0)}
	s.happens(nodeB, phoneLogin, push.PushEnable{Session: julietsPhone, Key: phoneRef.Key})
	s.tryApps(1)
	assert.Equal(t, []string{"1"}, s.nodes())
}

// The phone is still logged in after the message, when its node is found dead.
func TestLoginDoesNotHideMessageOfDeadNode(t *testing.T) {
	s := newCrowdedStory(t)
	s.happens(nodeB, phoneLogin)
	s.happens(nodeA, fromRomeo("m1"))
	s.tryApps(5)
	require.False(t, s.IsReady(phoneRef))
	s.Down(nodeB, at(0), s.now, new(Out))
	assert.Equal(t, 1, s.alerts(time.Second))
}

func TestLoginDoesNotSurviveLateRemoval(t *testing.T) {
	s := newCrowdedStory(t)
	requested := s.now
	s.now = s.now.Add(time.Minute)
	s.happens(nodeB, phoneLogin)
	s.tryApps(5)
	require.Contains(t, s.nodes(), "")
	removal := push.AccountRemoved{Account: phoneRef.Account}
	s.happens(nodeA, Vetted{removal, &Vetoes{Requested: requested}})
	assert.Equal(t, []string{"5"}, s.nodes())
}

func TestNotingLoginsAllocatesNothing(t *testing.T) {
	s := newCrowdedStory(t)
	s.happens(nodeB, phoneLogin)
	a := s.account(phoneRef.Account, false)
	assert.Zero(t, testing.AllocsPerRun(10, func() { s.noteLogins(a) }))
	assert.Len(t, a.logins, 1)
}
