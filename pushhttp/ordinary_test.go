package pushhttp

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestOrdinaryConversation shows the pages of a user who chats at a computer.
// A message is a problem only if no connection has received it.
func TestOrdinaryConversation(t *testing.T) {
	desk, pocket := push.SessionID{Account: juliet, ID: "desk"},
		push.SessionID{Account: juliet, ID: "pocket"}
	in, out := chat("m1", juliet), chat("m1", "romeo@example.net")
	out.From = juliet + "/desk"
	archived := push.ArchiveAdded{Account: juliet, Stanza: in}
	const nothing, none = "Nothing to do: the user is connected.", "No device has notifications switched on."
	for name, c := range map[string]struct {
		events  []push.Event
		mark    Mark
		summary string
	}{
		"received":   {[]push.Event{archived}, MarkShown, nothing},
		"sent":       {[]push.Event{push.ArchiveAdded{Account: juliet, Stanza: out}}, MarkOwn, nothing},
		"left later": {[]push.Event{archived, push.SessionClose{Session: desk}}, MarkShown, none},
		"in a room":  {[]push.Event{push.RoomMessage{Account: juliet, Joined: []string{desk.ID}, Stanza: in}}, MarkShown, nothing},
		"beside sleeper": {[]push.Event{push.SessionOpen{Session: pocket},
			push.HibernationStart{Session: pocket},
			archived, push.StanzaQueued{Session: pocket, Stanza: in}}, MarkShown, nothing},
		"confirmed late": {[]push.Event{archived,
			push.AckDelayed{Session: desk, Stanzas: []push.Stanza{in}},
			push.Acknowledged{Session: desk, IDs: []string{in.ID}}}, MarkShown, nothing},
		"sent, with a phone": {[]push.Event{push.PushEnable{
			Session: push.SessionID{Account: juliet}, Key: phone,
		},
			push.ArchiveAdded{Account: juliet, Stanza: out}}, MarkOwn, "Notifications are on for 1 device."},

		"not in the room": {[]push.Event{push.RoomMessage{Account: juliet, Stanza: in}}, MarkNobody, none},
		"came later":      {[]push.Event{push.SessionClose{Session: desk}, archived, push.SessionOpen{Session: pocket}}, MarkNobody, none},
		"asleep":          {[]push.Event{push.HibernationStart{Session: desk}, archived}, MarkNobody, none},
		"stored offline":  {[]push.Event{archived, push.Offline{Account: juliet, Stanza: in}}, MarkNobody, none},
		"not confirmed":   {[]push.Event{archived, push.AckDelayed{Session: desk, Stanzas: []push.Stanza{in}}}, MarkNobody, none},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, Config{}, nil)
				s.raise(push.SessionOpen{Session: desk, JID: juliet + "/desk"})
				s.raise(c.events...)
				var page struct {
					Summary  string
					Messages []struct{ Devices []struct{ Mark Mark } }
				}
				require.NoError(t,
					json.Unmarshal(s.get("account?jid="+juliet, asData).Body.Bytes(), &page))
				assert.Equal(t, c.mark, page.Messages[0].Devices[0].Mark)
				assert.Regexp(t, "^"+c.summary, page.Summary)
				assert.Equal(t, c.mark, s.Explain("m1")[0].Answers[0].Mark)
				account, story := s.get("account?jid="+juliet).Body.String(),
					s.get("story?stanza=m1&jid="+juliet).Body.String()
				if c.mark == MarkNobody {
					assert.Contains(t, account, `<b class="bad">No device has`)
					return
				}
				assert.NotRegexp(t, `<b class="bad">|mark (bad|wait)`, account+story)
				assert.Contains(t, story, "No device needed a notification")
			})
		})
	}
}

// TestConnectionEndsWithEngine checks that a connection from before a restart
// does not count as having received a message.
func TestConnectionEndsWithEngine(t *testing.T) {
	h := NewHistory(HistoryConfig{})
	o := h.Observer()
	for _, ev := range []push.Event{
		push.SessionOpen{Session: push.SessionID{Account: juliet, ID: "desk"}},
		push.ArchiveAdded{Account: juliet, Stanza: chat("m1", juliet)},
	} {
		o.Started(time.Now(), "example.com", push.Policy{})
		o.Decided(1, time.Now(), ev,
			&push.Decision{Account: juliet, Reason: push.ReasonNoRegistration}, 0)
	}
	assert.Equal(t, MarkNobody, h.Explain("m1")[0].Answers[0].Mark)
}
