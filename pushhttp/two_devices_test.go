package pushhttp

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the pages of a user who has two devices, as after each
// reinstallation of an app.

// lostWith returns an error that disables a device, with a text.
func lostWith(text string) error {
	return &push.ReplyError{Type: errLost.Type, Condition: errLost.Condition, Text: text}
}

// A twin is one of two devices. Its name is its node.
type twin struct {
	push.Key
	state string // deviceOn, deviceDisabled or deviceGone
	said  string // the text of the error that disables it
}

// A twinAction happens to the first of two devices, or to both.
type twinAction struct {
	name  string
	needs []string // the states of the first device in which it is possible, or nil
	// prepare can be nil.
	prepare func(s *stage, d *twin)
	// do returns the address of the user's page.
	do func(s *stage, d *twin) string
	// alerts is set if the action adds a message for both devices.
	alerts bool
}

var twinActions = []twinAction{
	{name: "message", alerts: true, do: func(s *stage, _ *twin) string {
		s.write()
		return userPage
	}},
	{name: "call", alerts: true, do: func(s *stage, _ *twin) string {
		call := chat("call", juliet)
		call.Class = push.ClassUrgent
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: call})
		return userPage
	}},
	{name: "own message", do: func(s *stage, _ *twin) string {
		own := chat("own", "romeo@example.net")
		own.From = juliet + "/laptop"
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: own})
		return userPage
	}},
	{name: "history of a room", needs: []string{deviceOn}, do: func(s *stage, _ *twin) string {
		old := chat("old", juliet)
		old.History = true
		s.raise(push.RoomMessage{Account: juliet, Stanza: old})
		return userPage
	}},
	{
		name: "queued stanza", needs: []string{deviceOn},
		prepare: func(s *stage, d *twin) {
			s.raise(push.SessionOpen{Session: onPhone, JID: juliet + "/" + d.Node},
				push.PushEnable{Session: onPhone, Key: d.Key},
				push.HibernationStart{Session: onPhone})
			s.write() // the login has given a disabled device one more try
		},
		do: func(s *stage, _ *twin) string {
			s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("queued", juliet)})
			return userPage
		},
	},
	{name: "ping", needs: []string{deviceOn}, do: func(s *stage, d *twin) string {
		return s.pressFor(d, "ping")
	}},
	{
		name: "disable", needs: []string{deviceOn, deviceDisabled},
		do: func(s *stage, d *twin) string { return s.pressFor(d, "disable") },
	},
	{name: "revive", needs: []string{deviceDisabled}, do: func(s *stage, d *twin) string {
		return s.pressFor(d, "revive")
	}},
}

// pressFor sends the form of an action that names a device on Juliet's page.
func (s *stage) pressFor(d *twin, action string) (next string) {
	s.t.Helper()
	forms := regexp.MustCompile(`(?s)action="` + action + `">.*?</form>`)
	for _, form := range forms.FindAllString(s.get(userPage).Body.String(), -1) {
		if strings.Contains(form, d.Node) {
			return s.press(form, action)
		}
	}
	require.Fail(s.t, "the page has no such form", "%s of %s", action, d.Node)
	return ""
}

func TestPagesKeepTwoDevicesApart(t *testing.T) {
	states := []string{deviceOn, deviceDisabled, deviceGone}
	for _, action := range twinActions {
		for _, state := range states {
			if action.needs != nil && !slices.Contains(action.needs, state) {
				continue
			}
			for _, otherState := range states {
				for _, service := range []string{appServer, "push.example.org"} {
					first := twin{push.Key{Service: appServer, Node: "iphone"}, state, "bad token"}
					other := twin{push.Key{Service: service, Node: "android"}, otherState, "no app"}
					check := func(s *stage) { s.checkTwins(action, first, other) }
					name := fmt.Sprint(action.name, "/", state, "/", otherState, " at ", service)
					t.Run(name, func(t *testing.T) { onStage(t, push.Config{}, check) })
				}
			}
		}
	}
}

// checkTwins brings two devices into their states with the message m1. It then
// performs an action, and checks the pages of the user and of the messages.
func (s *stage) checkTwins(action twinAction, first, other twin) {
	twins := []*twin{&first, &other}
	missed := s.prepareTwins(twins)
	if action.prepare != nil {
		action.prepare(s, &first)
	}
	before := s.readTwins(userPage)
	address := action.do(s, &first)
	time.Sleep(time.Minute)
	after := s.readTwins(address)

	named := []*twin{&first}
	if action.name == "revive" && other.state == deviceDisabled && other.Service == first.Service {
		named = twins // they have one button
	}
	s.checkNotice(action.name, address, named, twins)
	s.checkQuotes(address, twins)
	s.checkQuotes(missed, twins)
	if action.alerts {
		s.checkAlert(after, twins)
		return
	}
	assert.Equal(s.t, before.troubles(), after.troubles(), "the messages with a problem")
	assert.Equal(s.t, mainMessage.FindString(before.Summary), mainMessage.FindString(after.Summary))
	if len(named) == 1 {
		assert.Equal(s.t, before.device(other.Node), after.device(other.Node))
	}
	if action.name == "ping" {
		assert.Contains(s.t, s.says(after.Messages[0].Story), "1 device was notified")
		assert.NotContains(s.t, s.says(after.Messages[0].Story), other.Node)
	}
}

// prepareTwins returns the address of the message that has disabled devices.
func (s *stage) prepareTwins(twins []*twin) (story string) {
	for _, d := range twins {
		s.enable(juliet, d.Key)
		if d.state == deviceDisabled {
			s.replies.set(d.Node, lostWith(d.said))
		}
	}
	story = s.write()
	for _, d := range twins {
		if d.state == deviceGone {
			s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: d.Key})
		}
	}
	return story
}

// twinPage is a part of a user's page.
type twinPage struct {
	Summary  string
	Devices  []twinDevice
	Messages []struct {
		Story   string
		Trouble bool
		Devices []twinAnswer
	}
}

type twinDevice struct {
	Name, State, Text string
	History           []struct{ Text string }
}

type twinAnswer struct {
	Name string
	Mark Mark
}

func (s *stage) readTwins(address string) (page twinPage) {
	synctest.Wait()
	s.data(address, &page)
	return page
}

func (p *twinPage) device(name string) twinDevice {
	return p.Devices[slices.IndexFunc(p.Devices, func(d twinDevice) bool { return d.Name == name })]
}

// troubles returns the addresses of the messages that had a problem.
func (p *twinPage) troubles() (stories []string) {
	for _, m := range p.Messages {
		if m.Trouble {
			stories = append(stories, m.Story)
		}
	}
	return stories
}

// checkNotice checks that the confirmation of a button, and the history, name
// the devices on which the operator has acted, and no others.
func (s *stage) checkNotice(action, address string, named, twins []*twin) {
	if address == userPage {
		return
	}
	var events struct {
		Events []struct {
			Kind  string
			Notes []note
		}
	}
	s.data(userPage+"&view=events", &events)
	var actedOn []string
	for _, e := range events.Events {
		if e.Kind == "action" {
			assert.Contains(s.t, e.Notes[0].Text, "night watch")
			actedOn = append(actedOn, e.Notes[0].Device)
		}
	}
	page := s.readTwins(address)
	for _, d := range twins {
		isNamed := slices.Contains(named, d)
		assert.Equal(s.t, isNamed, strings.Contains(s.notice(address), d.Node), d.Node)
		assert.Equal(s.t, isNamed, slices.Contains(actedOn, d.Node), d.Node)
		hasOperator := strings.Contains(fmt.Sprint(page.device(d.Node).History), "night watch")
		assert.Equal(s.t, isNamed && action != "ping", hasOperator, d.Node)
	}
}

// checkAlert checks the newest message in the list, and its page.
func (s *stage) checkAlert(page twinPage, twins []*twin) {
	var want []twinAnswer
	for _, d := range twins {
		switch d.state {
		case deviceOn:
			want = append(want, twinAnswer{d.Node, MarkAlerted})
		case deviceDisabled:
			want = append(want, twinAnswer{d.Node, MarkOff})
		}
	}
	if want == nil {
		want = []twinAnswer{{"", MarkNobody}}
	}
	var story struct{ Answers []twinAnswer }
	s.data(page.Messages[0].Story, &story)
	assert.ElementsMatch(s.t, want, page.Messages[0].Devices)
	assert.ElementsMatch(s.t, want, story.Answers)
}

var (
	// mainMessage matches the words that name the latest problem.
	mainMessage = regexp.MustCompile(`with the .*? at \S+`)
	anyQuote    = regexp.MustCompile(`<samp>(.*?)</samp>`)
	// startOfDevice matches the start of a paragraph, a card or a result.
	startOfDevice = regexp.MustCompile(`<span class="line"|<article |<li class="way|</?section`)
)

// checkQuotes checks that a page has the error's text of each disabled device,
// in a part that is about that device alone.
func (s *stage) checkQuotes(address string, twins []*twin) {
	quoted := make(map[string]string) // by device
	for _, part := range startOfDevice.Split(s.get(address).Body.String(), -1) {
		for _, quote := range anyQuote.FindAllStringSubmatch(part, -1) {
			isNamed := func(d *twin) bool { return strings.Contains(part, d.Node) }
			i := slices.IndexFunc(twins, isNamed)
			require.GreaterOrEqual(s.t, i, 0, "%s stands at no device", quote[1])
			assert.Equal(s.t, twins[i].said, quote[1], address)
			quoted[twins[i].Node] = quote[1]
		}
	}
	for _, d := range twins {
		if slices.Contains(s.disabled(juliet), d.Node) {
			assert.Equal(s.t, d.said, quoted[d.Node], address)
		}
	}
}

// An error without a text must not seem to have the other's. And two errors can
// have the same text.
func TestEachErrorTextStandsAtItsDevice(t *testing.T) {
	for _, texts := range [][2]string{{"bad token", ""}, {"", "bad token"}, {"gone", "gone"}} {
		onStage(t, push.Config{}, func(s *stage) {
			twins := []*twin{
				{push.Key{Service: appServer, Node: "iphone"}, deviceDisabled, texts[0]},
				{push.Key{Service: "push.example.org", Node: "android"}, deviceDisabled, texts[1]},
			}
			story := s.prepareTwins(twins)
			s.checkQuotes(userPage, twins)
			s.checkQuotes(story, twins)
		})
	}
}

// The pages know the devices only by their pseudonyms, and the event does not.
func TestWakeWithPseudonymsIsForOneDevice(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, "tablet", errLost)
		s.enable(juliet, phone)
		pages := s.with(Config{History: s.History, Pseudonyms: true})
		form := url.Values{"jid": {juliet}, "service": {appServer}, "node": {phone.Node}}
		w := pages.post("ping", form)
		require.Equal(s.t, http.StatusSeeOther, w.Code)
		time.Sleep(time.Minute)
		var page twinPage
		pages.data(w.Header().Get("Location"), &page)
		require.Len(s.t, page.Messages[0].Devices, 1)
		assert.Equal(s.t, MarkWoken, page.Messages[0].Devices[0].Mark)
	})
}

// callsOnly is a Vetoer that keeps messages from the token "calls".
type callsOnly struct{}

func (callsOnly) VetoStanza(r *push.Registration, st push.Stanza) string {
	if r.Node == "calls" && st.Class != push.ClassUrgent {
		return "only for calls"
	}
	return ""
}

func (callsOnly) VetoPublish(context.Context, *push.Notification) string { return "" }

// A phone has two tokens, and its session is bound to the one for calls. The
// other token would have been notified, so it has missed the message.
func TestDisabledSecondTokenMissesQueuedMessage(t *testing.T) {
	onStage(t, push.Config{Veto: callsOnly{}}, func(s *stage) {
		s.raise(push.SessionOpen{Session: onPhone, JID: juliet + "/phone"},
			push.PushEnable{Session: onPhone, Key: push.Key{Service: appServer, Node: "chats"}},
			push.PushEnable{Session: onPhone, Key: push.Key{Service: appServer, Node: "calls"}},
			push.HibernationStart{Session: onPhone})
		s.replies.set("chats", errLost)
		s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("refused", juliet)})
		time.Sleep(time.Minute)
		require.Equal(t, []string{"chats"}, s.disabled(juliet))

		s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("missed", juliet)})
		time.Sleep(time.Minute)
		missed := s.readTwins(userPage).Messages[0]
		assert.Contains(t, missed.Story, "missed")
		assert.Contains(t, missed.Devices, twinAnswer{"phone (chats)", MarkOff})
		assert.True(t, missed.Trouble)
	})
}

// enableSiskin lets Siskin log in, enable push for a node, and fall asleep.
func (s *stage) enableSiskin(resource, node string) {
	time.Sleep(time.Second)
	s.raise(push.SessionClose{Session: onPhone},
		push.SessionOpen{Session: onPhone, JID: juliet + "/" + resource},
		push.PushEnable{
			Session: onPhone, Key: push.Key{Service: appServer, Node: node},
			Wishes: &wishes.Wishes{Jingle: true},
		},
		push.HibernationStart{Session: onPhone})
}

// Siskin has the same resource on all iPhones, so a session can belong to
// either of two phones, and its queue notifies both. Later logins change the
// phones' client IDs, but not what they have missed.
func TestDisabledSecondIPhoneMissesQueuedMessage(t *testing.T) {
	for name, later := range map[string]func(s *stage){
		"both enable again": func(s *stage) {
			s.enableSiskin("iPhone", "first")
			s.enableSiskin("iPhone", "second")
		},
		"the first is renamed":  func(s *stage) { s.enableSiskin("old iPhone", "first") },
		"the second is renamed": func(s *stage) { s.enableSiskin("new iPhone", "second") },
	} {
		t.Run(name, func(t *testing.T) {
			onStage(t, push.Config{}, func(s *stage) {
				s.enableSiskin("iPhone", "first")
				s.enableSiskin("iPhone", "second")
				s.replies.set("first", errLost)
				s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("refused", juliet)})
				time.Sleep(time.Minute)
				require.Equal(t, []string{"first"}, s.disabled(juliet))

				s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("missed", juliet)})
				time.Sleep(time.Minute)
				before := s.readTwins(userPage)
				missed := before.Messages[0]
				assert.Contains(t, missed.Story, "missed")
				assert.Contains(t, missed.Devices, twinAnswer{"iPhone (first)", MarkOff})

				s.replies.set("first", nil)
				later(s)
				time.Sleep(time.Minute)
				after := s.readTwins(userPage)
				assert.Equal(t, before.troubles(), after.troubles())
			})
		})
	}
}

// Siskin on an iPad has another resource, so the queue of an iPhone would not
// have notified it.
func TestDisabledIPadMissesNothingInQueueOfIPhone(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.enableSiskin("iPad", "iPad")
		s.enableSiskin("iPhone", "iPhone")
		s.replies.set("iPad", errLost)
		s.write()
		require.Equal(t, []string{"iPad"}, s.disabled(juliet))
		before := s.readTwins(userPage)

		s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("queued", juliet+"/iPhone")})
		time.Sleep(time.Minute)
		after := s.readTwins(userPage)
		assert.Contains(t, after.Messages[0].Story, "queued")
		assert.Equal(t, before.troubles(), after.troubles())

		var hidden twinPage
		hiding := s.with(Config{History: s.History, Pseudonyms: true})
		address := hiding.get(userPage).Header().Get("Location")
		hiding.data(strings.TrimLeft(address, "./"), &hidden)
		assert.False(t, hidden.Messages[0].Trouble, "with pseudonyms")
	})
}

// The host has vetoed the message for the phone. That is no event of a tablet
// at another push service.
func TestVetoIsNoProblemOfDisabledDevice(t *testing.T) {
	onStage(t, push.Config{Veto: callsOnly{}}, func(s *stage) {
		s.raise(push.SessionOpen{Session: onPhone, JID: juliet + "/phone"},
			push.PushEnable{Session: onPhone, Key: push.Key{Service: appServer, Node: "calls"}},
			push.HibernationStart{Session: onPhone})
		s.lose("push.example.org", "tablet", errLost)
		s.raise(push.StanzaQueued{Session: onPhone, Stanza: chat("vetoed", juliet)})
		vetoed := s.readTwins(userPage).Messages[0]
		assert.Contains(t, vetoed.Story, "vetoed")
		assert.NotContains(t, vetoed.Devices, twinAnswer{"tablet", MarkOff})
	})
}

// The host passes on the address as the sender has written it.
func TestDisabledDeviceMissesMessageInAnySpelling(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		s.lose(appServer, phone.Node, errLost)
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: chat("missed", "Juliet@Example.com")})
		missed := s.readTwins(userPage).Messages[0]
		assert.Contains(t, missed.Story, "missed")
		assert.Equal(t, MarkOff, missed.Devices[0].Mark)
	})
}
