package pushhttp

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/internal/base/detail"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests what a message's page says about why a device rang.

var onPhone = push.SessionID{Account: juliet, ID: "s1"}

// connect opens a session of Juliet's phone.
func (s *scene) connect() {
	s.raise(push.SessionOpen{Session: onPhone, JID: juliet + "/phone"},
		push.PushEnable{Session: onPhone, Key: phone})
}

// unfolded returns the text of the page of Juliet's message m1, up to its hints
// and its folded history.
func (s *scene) unfolded() string {
	synctest.Wait()
	page := s.get(pageURL("story", "jid", juliet, "stanza", "m1")).Body.String()
	page, _, found := strings.Cut(page, "</section>")
	require.True(s.t, found)
	return plain(page)
}

// slowly accepts each notification after the given time.
func slowly(d time.Duration) push.PublisherFunc {
	return func(context.Context, *push.Notification) error {
		time.Sleep(d)
		return nil
	}
}

func TestPageSaysOnceWhyDeviceRang(t *testing.T) {
	st := chat("m1", juliet)
	queue := []push.Stanza{st}
	archived := push.ArchiveAdded{Account: juliet, Stanza: st}
	call := archived
	call.Stanza.Class = push.ClassUrgent
	stories := map[push.Reason][2]push.Event{
		push.ReasonNoSession:      {push.SessionClose{Session: onPhone}, archived},
		push.ReasonUnacknowledged: {archived, push.AckDelayed{Session: onPhone, Stanzas: queue}},
		push.ReasonConnectionLost: {
			archived, push.HibernationStart{Session: onPhone, Stanzas: queue},
		},
		push.ReasonQueued: {
			push.HibernationStart{Session: onPhone},
			push.StanzaQueued{Session: onPhone, Stanza: st},
		},
		push.ReasonOffline: {
			push.SessionClose{Session: onPhone}, push.Offline{Account: juliet, Stanza: st},
		},
		push.ReasonCall: {push.SessionActive{Session: onPhone}, call},
	}
	services := map[string]push.PublisherFunc{
		"accepts": failWith(nil),
		"is slow": slowly(11 * time.Second),
		"is down": failWith(push.ErrNotReached),
		"refuses": failWith(errLost),
	}
	for reason, events := range stories {
		for name, publish := range services {
			for _, pause := range []time.Duration{0, 30 * time.Second} {
				synctest.Test(t, func(t *testing.T) {
					s := startOn(t, nil, publish)
					defer s.stop()
					s.connect()
					s.raise(events[0])
					time.Sleep(pause)
					s.raise(events[1])
					time.Sleep(20 * time.Second)
					text := s.unfolded()
					why := fill(wordOf(reason).text, "phone", "").String()
					assert.Equal(t, 1, strings.Count(text, why), "%v, %s: %s", reason, name, text)
					assert.NotContains(t, text, "already had")
				})
			}
		}
	}
}

// The user wants only mentions, but the server cannot read the line.
func TestPageSaysWhyUnreadableLineRang(t *testing.T) {
	for _, takes := range []time.Duration{0, 11 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := startOn(t, nil, slowly(takes))
			defer s.stop()
			const room = "ball@rooms.example.net"
			s.raise(push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone,
				Wishes: &wishes.Wishes{Groupchat: true, Rooms: []wishes.Room{
					{Room: room, Allow: wishes.RoomMentioned, Nick: "Juliet"},
				}}})
			line := chat("m1", juliet)
			line.From = room + "/Tybalt"
			line.Type = push.MessageGroupchat
			line.Content = push.ContentEncrypted
			s.raise(push.RoomMessage{Account: juliet, Stanza: line})
			time.Sleep(time.Minute)
			assert.Contains(t, s.unfolded(), detailText(detail.Encrypted.String()).String())
		})
	}
}

// A connected client acknowledges a call while the push service takes a second.
func TestPageSaysThatDeviceAlreadyHadMessage(t *testing.T) {
	story := func(by push.SessionID, after time.Duration) (text string) {
		synctest.Test(t, func(t *testing.T) {
			s := startOn(t, nil, slowly(time.Second))
			defer s.stop()
			s.connect()
			if by != onPhone {
				s.raise(push.SessionOpen{Session: by, JID: juliet + "/laptop"})
			}
			call := chat("m1", juliet)
			call.Class = push.ClassUrgent
			s.raise(push.ArchiveAdded{Account: juliet, Stanza: call})
			time.Sleep(after)
			s.raise(push.Acknowledged{Session: by, IDs: []string{"m1"}})
			time.Sleep(time.Minute)
			text = s.unfolded()
			require.Contains(t, text, "1 device was notified")
		})
		return text
	}
	const had = "phone already had the message"
	assert.Contains(t, story(onPhone, 0), had)
	assert.NotContains(t, story(onPhone, 2*time.Second), had)
	assert.NotContains(t, story(push.SessionID{Account: juliet, ID: "s2"}, 0), had)
}

const ofLostNode = "If a node is lost"

// If a node is lost, the cluster closes its sessions, and decides again about
// their latest messages.
func TestPageOfMessageThatWasLiveOnLostNode(t *testing.T) {
	for _, reply := range []error{nil, push.ErrNotReached} {
		for _, takeover := range []time.Duration{6 * time.Second, time.Minute} {
			synctest.Test(t, func(t *testing.T) {
				s := startOn(t, nil, failWith(reply))
				defer s.stop()
				node := s.with(Config{History: s.History, Cluster: fixedCluster{
					Node: "b",
					Losses: []cluster.Loss{
						{Node: "earlier", At: time.Now().Add(-time.Hour)},
						{Node: "killed", At: time.Now().Add(time.Second)},
						{Node: "later", At: time.Now().Add(takeover + time.Second)},
					},
				}})
				s.connect()
				message := push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)}
				s.raise(message)
				time.Sleep(takeover)
				s.raise(push.SessionClose{Session: onPhone}, message)
				time.Sleep(time.Minute)
				text := node.unfolded()
				assert.Equal(t, 1, strings.Count(text, "may have got it"), text)
				assert.Equal(t, 1, strings.Count(text, ofLostNode), text)
				assert.Contains(t, text, "node killed at 00:00:01")
				assert.NotRegexp(t, "node (earlier|later)|is not connected", text)
				assert.NotContains(t, s.unfolded(), ofLostNode, "without a cluster")
			})
		}
	}
}

// The host queues the message for a laptop a moment before it archives it.
func TestPageOfOrdinaryMessageBlamesNoNode(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		laptop := push.SessionID{Account: juliet, ID: "s2"}
		st := chat("m1", juliet)
		s.enable(juliet, phone)
		s.raise(push.SessionOpen{Session: laptop, JID: juliet + "/laptop"},
			push.HibernationStart{Session: laptop}, push.StanzaQueued{Session: laptop, Stanza: st})
		time.Sleep(time.Millisecond)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
		time.Sleep(time.Minute)
		text := s.with(Config{History: s.History, Cluster: fixedCluster{Node: "b"}}).unfolded()
		assert.Contains(s.t, text, "is not connected")
		assert.NotContains(s.t, text, ofLostNode)
	})
}

// The node knows of no loss, and decides three seconds after the log has
// accepted the message. If it has only just started, it may have crashed.
func TestSlowDecisionBlamesNodeOnlyAfterRestart(t *testing.T) {
	for uptime, blames := range map[time.Duration]bool{time.Second: true, time.Hour: false} {
		onStage(t, push.Config{}, func(s *stage) {
			s.enable(juliet, phone)
			time.Sleep(uptime)
			d := push.Decision{Account: juliet, Verdicts: []push.Verdict{
				{Key: phone, Notify: true, Reason: push.ReasonNoSession, Stanzas: []string{"m1"}},
			}}
			inside.Cluster.SetEventWaited(&d, 3*time.Second)
			ev := push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)}
			s.History.Observer().Decided(2, time.Now(), ev, &d, 0)
			text := s.with(Config{History: s.History, Cluster: fixedCluster{Node: "b"}}).unfolded()
			assert.Contains(s.t, text, "is not connected")
			assert.Equal(s.t, blames, strings.Contains(text, ofLostNode), text)
		})
	}
}

// The first try has failed, so the page also says why this server has tried.
func TestPageBeginsWithWhatFinallyHappened(t *testing.T) {
	read := push.Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m1"}
	for _, c := range []struct {
		reply error
		then  []push.Event
		want  Mark
	}{
		{errOverloaded, []push.Event{read}, MarkRead},
		{errOverloaded, nil, MarkWaiting},
		{errLost, nil, MarkFailed},
		{nil, nil, MarkAlerted},
	} {
		onStage(t, push.Config{}, func(s *stage) {
			s.login("phone", "token").Close()
			s.replies.set("token", c.reply)
			page := s.write()
			s.raise(c.then...)
			var story struct {
				Answers []struct{ Mark, Text, Why string }
			}
			s.data(page, &story)
			answer := story.Answers[0]
			require.EqualValues(s.t, c.want, answer.Mark)
			require.NotEmpty(s.t, answer.Why)
			_, explanation, _ := strings.Cut(s.get(page).Body.String(), `<div class="why">`)
			assert.Regexp(s.t, "^"+regexp.QuoteMeta(answer.Text[:40]), plain(explanation))
			assert.Contains(s.t, plain(explanation), answer.Why)
		})
	}
}

func TestPageSaysThatUserWasMentioned(t *testing.T) {
	always := []wishes.ChatSetting{{Notify: wishes.NotifyAlways}}
	for room, info := range map[string]*push.ChatInfo{
		"public":  {Nick: "Juliet", Public: push.FactYes}, // it notifies only of mentions
		"private": {Nick: "Juliet", Public: push.FactNo},
		"always":  {Nick: "Juliet", Public: push.FactYes, Settings: always},
		"unknown": nil,
	} {
		check := func(s *stage) {
			lines := map[string]push.Stanza{
				"plain": {Body: "Good night"},
				"name":  {Body: "Juliet, come in"},
				"reference": {
					Body: "Come in", Details: &push.Details{Mentions: []push.Mention{{JID: juliet}}},
				},
			}
			var queue []push.Stanza
			for _, id := range []string{"plain", "name", "reference"} {
				line := lines[id]
				line.ID = id
				line.From = "ball@rooms.example.net/Nurse"
				line.To = juliet + "/phone"
				line.Type = push.MessageGroupchat
				line.Class = push.ClassImportant
				line.Info = info
				queue = append(queue, line)
			}
			s.raise(push.SessionOpen{Session: onPhone, JID: juliet + "/phone"},
				push.PushEnable{Session: onPhone, Key: phone},
				push.HibernationStart{Session: onPhone, Stanzas: queue})
			time.Sleep(time.Minute)
			for id := range lines {
				want := id == "reference" || id == "name" && info != nil
				page := s.says(pageURL("story", "jid", juliet, "stanza", id))
				assert.Equal(s.t, want, strings.Contains(page, "was mentioned"), id)
			}
		}
		t.Run(room, func(t *testing.T) { onStage(t, push.Config{}, check) })
	}
}
