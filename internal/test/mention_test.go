package test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

func TestMentionsByText(t *testing.T) {
	juliet := [2]string{"", "juliet"}
	st := Stanza{Body: "hi Juliet!", Content: ContentText}
	assert.True(t, st.Mentions(&Self{Nicks: juliet}))
	assert.False(t, st.Mentions(&Self{Nicks: [2]string{"romeo"}}))
	assert.True(t, st.Mentions(&Self{Info: &ChatInfo{Nick: "juliet"}}))
	assert.True(t,
		st.Mentions(&Self{Info: &ChatInfo{Nick: "capulet", Nicks: []string{"", "juliet"}}}))
	assert.False(t, st.Mentions(&Self{Info: &ChatInfo{Nick: "capulet", Nicks: []string{""}}}))
	assert.False(t, st.Mentions(&Self{Nicks: juliet, NoText: true}))
	st.Content = ContentEncrypted
	assert.False(t, st.Mentions(&Self{Nicks: juliet}),
		"the fallback text of an encrypted message was used")
}

func TestMentionsByElement(t *testing.T) {
	reference := func(uri string) string {
		return `<reference xmlns="urn:xmpp:reference:0" type="mention" uri="` + uri + `"/>`
	}
	mention := func(attrs, inside string) string {
		return `<mention xmlns="urn:xmpp:mentions:0" ` + attrs + `>` + inside + `</mention>`
	}
	const active, noping = `<active/>`, `<noping/>`
	const channel = `mentions="urn:xmpp:mentions:0#channel"`
	const moderators = `mentions="urn:xmpp:mentions:0#moderators"`
	for _, c := range []struct {
		name, inside string
		user         Self
		mention      bool
		reply        bool
	}{
		{"no mention", ``, Self{}, false, false},
		{"account", reference("xmpp:juliet@example.com"), Self{}, true, false},
		{"account, not normalized", reference("XMPP:Juliet@EXAMPLE.com/b?message"), Self{}, true, false},
		{"account, URI with authority", reference("xmpp://romeo@example.net/juliet@example.com"), Self{}, true, false},
		{"another account", reference("xmpp:romeo@example.com"), Self{}, false, false},
		{"another scheme", reference("https://juliet@example.com"), Self{}, false, false},
		{"another scheme of the same length", reference("sips:juliet@example.com"), Self{}, false, false},
		{"with a fragment", reference("xmpp:juliet@example.com#x"), Self{}, true, false},
		{"no URI", reference("juliet@example.com"), Self{}, false, false},
		{"incomplete escape", reference("xmpp:juliet@example.com/%4"), Self{}, false, false},
		{"reference of type data", strings.Replace(reference("xmpp:juliet@example.com"), "mention", "data", 1), Self{}, false, false},
		{"occupant", reference("xmpp:verona@rooms.example.net/Juliet%20C"), Self{Nicks: [2]string{"", "Juliet C"}}, true, false},
		{"occupant without nickname", reference("xmpp:verona@rooms.example.net/"), Self{}, false, false},
		{"occupant of another room", reference("xmpp:mantua@rooms.example.net/juliet"), Self{Nicks: [2]string{"juliet"}}, false, false},
		{"room", reference("xmpp:verona@rooms.example.net"), Self{Nicks: [2]string{"juliet"}}, false, false},
		{"jid", mention(`jid="juliet@example.com"`, ``), Self{}, true, false},
		{"occupant-id", mention(`occupantid="o1"`, ``), Self{OccupantID: "o1"}, true, false},
		{"another's occupant-id", mention(`occupantid="o2"`, ``), Self{OccupantID: "o1"}, false, false},
		{"no occupant-id", mention(`occupantid=""`, ``), Self{}, false, false},
		{"uri", mention(`uri="xmpp:juliet@example.com"`, ``), Self{}, true, false},
		{"channel", mention(`mentions="urn:xmpp:mentions:0#channel"`, ``), Self{}, true, false},
		{"channel, empty URI", mention(channel+` uri="xmpp:?join"`, ``), Self{}, true, false},
		{"server", mention(`mentions="urn:xmpp:mentions:0#server"`, ``), Self{}, true, false},
		{"active occupants, user is active", mention(`mentions="urn:xmpp:mentions:0#channel"`, active), Self{Active: true}, true, false},
		{"active occupants, user is not active", mention(`mentions="urn:xmpp:mentions:0#channel"`, active), Self{}, false, false},
		{"noping", mention(`jid="juliet@example.com"`, noping), Self{}, false, false},
		{"noping, but named in the text", mention(`jid="juliet@example.com"`, noping), Self{Nicks: [2]string{"hi"}}, false, false},
		{"noping, and a second mention", mention(`jid="juliet@example.com"`, noping) + mention(`mentions="urn:xmpp:mentions:0#channel"`, ``), Self{}, true, false},
		{
			"noping for the user and a group, but named in the text",
			mention(`jid="juliet@example.com"`, noping) + mention(moderators, noping),
			Self{Nicks: [2]string{"hi"}}, false, false,
		},
		{"reply", `<reply xmlns="urn:xmpp:reply:0" to="juliet@example.com/b" id="m0"/>`, Self{}, false, true},
		{"reply to the occupant", `<reply xmlns="urn:xmpp:reply:0" to="verona@rooms.example.net/juliet" id="m0"/>`, Self{Nicks: [2]string{"juliet"}}, false, true},
		{"reply to another", `<reply xmlns="urn:xmpp:reply:0" to="verona@rooms.example.net/nurse" id="m0"/>`, Self{Nicks: [2]string{"juliet"}}, false, false},
		{"reply to nobody", `<reply xmlns="urn:xmpp:reply:0" id="m0"/>`, Self{}, false, false},
		{"reply to an invalid JID", `<reply xmlns="urn:xmpp:reply:0" to="@" id="m0"/>`, Self{}, false, false},
	} {
		st, err := ParseStanza("x",
			[]byte(
				`<message type="groupchat" from="verona@rooms.example.net/romeo"><body>hi</body>`+
					c.inside+`</message>`))
		require.NoError(t, err)
		c.user.Account = juliet
		assert.Equal(t, c.mention, st.Mentions(&c.user), c.name)
		assert.Equal(t, c.reply, st.RepliesTo(&c.user), c.name)
		assert.False(t, st.Mentions(nil) || st.RepliesTo(nil), c.name)
	}
}

// TestMentionWithoutText uses a host that does not pass texts. It is then
// unknown whether a text mentions the user, so such a message must notify,
// unless texts do not matter.
func TestMentionWithoutText(t *testing.T) {
	var w wishes.Wishes
	require.NoError(
		t, json.Unmarshal([]byte(`{"groupchat":true,"rooms":[{"room":"verona@rooms.example.net","allow":"mentioned","nick":"juliet"}]}`), &w))
	for _, c := range []struct {
		noText  bool
		body    string
		is      Content
		details *Details
		notify  bool
		detail  string
	}{
		{is: ContentText, notify: true, detail: "text not known"},
		{is: ContentCorrection, notify: true, detail: "text not known"},
		{is: ContentText, details: &Details{RoomID: "r1"}, notify: true, detail: "text not known"},
		{is: ContentFile},
		{is: ContentText, body: "hi"},
		{is: ContentText, noText: true},
	} {
		rs := registered("n1")
		rs[0].Wishes = &w
		a := NewAccount(juliet, &Policy{NoTextMentions: c.noText}, rs)
		var d Decision
		a.Handle(Groupchat{Account: juliet, Stanza: Stanza{
			ID: "m1", From: "verona@rooms.example.net/romeo", To: juliet, Kind: KindMessage,
			Type: MessageGroupchat, Class: ClassImportant, Content: c.is, Body: c.body,
			Details: c.details,
		}}, Facts{Now: newYear}, &d)
		assert.Equal(t, c.notify, d.Verdicts[0].Notify, "%+v: %v", c, d.Verdicts[0].Reason)
		assert.Equal(t, c.detail, d.Verdicts[0].Detail, "%+v", c)
	}
}

// listingNicks returns an account with a device for each nickname. Each device
// has listed its nickname in a room, and wants only the mentions in that room.
func listingNicks(nicks ...string) *Account {
	var rs []Registration
	for i, nick := range nicks {
		r := registered(fmt.Sprint("n", i))[0]
		r.Wishes = &wishes.Wishes{Groupchat: true, Rooms: []wishes.Room{
			{Room: "verona@rooms.example.net", Allow: wishes.RoomMentioned, Nick: nick},
		}}
		rs = append(rs, r)
	}
	return NewAccount(juliet, nil, rs)
}

// saidInVerona returns a text message in the room of listingNicks.
func saidInVerona(body string) Stanza {
	return Stanza{
		ID: "m1", From: "verona@rooms.example.net/romeo", To: juliet, Kind: KindMessage,
		Type: MessageGroupchat, Class: ClassImportant, Content: ContentText, Body: body,
	}
}

// TestMentionOfListedNicks gives each of four devices its own nickname. Each of
// them mentions the user on all devices, and so does the nickname that the host
// knows.
func TestMentionOfListedNicks(t *testing.T) {
	listed := []string{"juliet", "jule", "capulet", "lady"}
	notified := func(nick string, info *ChatInfo) int {
		st := saidInVerona("hello " + nick)
		st.Info = info
		var d Decision
		listingNicks(listed...).Handle(Groupchat{Account: juliet, Stanza: st},
			Facts{Now: newYear}, &d)
		return d.Reached()
	}
	info := &ChatInfo{Nick: "sun"}
	for _, nick := range listed {
		assert.Equal(t, 4, notified(nick, nil), nick)
		assert.Equal(t, 4, notified(nick, info), nick)
	}
	assert.Equal(t, 4, notified("sun", info))
	assert.Zero(t, notified("nurse", info))
	assert.Equal(t, &ChatInfo{Nick: "sun"}, info, "the host's ChatInfo was changed")
}

// TestMentionInCaption sends a file with a text to a room in which the user's
// nickname is not known. The text may mention the user, so it must notify.
func TestMentionInCaption(t *testing.T) {
	st := saidInVerona("look at this")
	st.Content = ContentFile
	var d Decision
	listingNicks("").Handle(Groupchat{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
	assert.True(t, d.Notifies())
	assert.Equal(t, "own nickname in the room not known", d.Verdicts[0].Detail)
}

// TestNoMentionAllocs checks that a room's message that mentions nobody
// allocates no memory if the user's devices share a nickname.
func TestNoMentionAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	a := listingNicks("juliet", "juliet", "juliet")
	var ev Event = Groupchat{Account: juliet, Stanza: saidInVerona("fine weather")}
	var d Decision
	assert.Zero(t, testing.AllocsPerRun(100, func() { a.Handle(ev, Facts{Now: newYear}, &d) }))
	assert.Equal(t, ReasonNotMentioned, d.Verdicts[0].Reason)
}
