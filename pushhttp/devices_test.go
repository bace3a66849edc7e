package pushhttp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// The user's page says that alerts are held back only if they are.
func TestDoNotDisturbDependsOnApp(t *testing.T) {
	for _, c := range []struct {
		service    string
		allDevices bool
		connected  bool
		isHeld     bool
	}{
		{service: appServer, isHeld: true},
		{service: "p2.siacs.eu"},
		{service: "p2.siacs.eu", allDevices: true},
		{service: "p2.siacs.eu", allDevices: true, connected: true},
	} {
		policy := push.Policy{DoNotDisturbAllDevices: c.allDevices}
		onStage(t, push.Config{Policy: policy}, func(s *stage) {
			id := push.SessionID{Account: juliet, ID: "s1"}
			s.raise(push.SessionOpen{Session: id, JID: juliet + "/phone"},
				push.PushEnable{Session: id, Service: c.service, Node: "phone"},
				push.SessionPresence{Session: id, DoNotDisturb: true})
			if c.connected {
				s.raise(push.AckDelayed{Session: id, Stanzas: []push.Stanza{chat("m1", juliet)}})
			} else {
				s.raise(push.HibernationStart{Session: id},
					push.StanzaQueued{Session: id, Stanza: chat("m1", juliet)})
			}
			time.Sleep(time.Hour)
			page := s.says(userPage)
			assert.Equal(t, c.isHeld, !strings.Contains(page, "alert accepted"), c)
			assert.Equal(t, c.isHeld, strings.Contains(page, "holds back all"), c)
		})
	}
}

// The rooms that the user has left do not hide those that notify.
func TestRoomsOfSnikket(t *testing.T) {
	w := new(wishes.Wishes)
	for i := range maxAsked {
		room := fmt.Sprintf("left%x@example.net", i)
		w.Rooms = append(w.Rooms, wishes.Room{Room: room, Allow: wishes.RoomNever})
	}
	w.Rooms = append(w.Rooms, wishes.Room{Room: "open@example.net", Allow: wishes.RoomAlways})
	onStage(t, push.Config{}, func(s *stage) {
		s.raise(push.PushEnable{
			Session: push.SessionID{Account: juliet},
			Service: "push-ios.snikket.net", Node: "phone",
			Wishes: w,
		})
		s.shows(userPage,
			"messages from new rooms; known rooms: open@example.net, left0@example.net (never)")
	})
}

// The advice for a reinstalled app names the old device, whatever its name is.
func TestAdviceNamesOldDevice(t *testing.T) {
	for name, want := range map[string]string{
		"old phone":   "old phone",
		"%v*<b>":      "%v*<b>",
		"A. B. B. C":  "A. B. B. C",
		"\u202ephone": visible("\u202ephone"),
	} {
		onStage(t, push.Config{}, func(s *stage) {
			s.raise(push.PushEnable{
				Session: push.SessionID{Account: juliet},
				Key:     phone,
				Wishes:  &wishes.Wishes{Name: name},
			})
			s.replies.set(phone.Node, &push.ReplyError{Type: "cancel", Condition: "item-not-found"})
			for range 20 {
				s.write()
				time.Sleep(time.Hour)
			}
			s.enable(juliet, push.Key{Service: appServer, Node: "new"})
			s.shows(userPage, "just switch off the older one, “"+want+"”.")
		})
	}
}
